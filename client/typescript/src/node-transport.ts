// The transport for Node.js. It uses node:http, because fetch can't be given a CA there.

import {Buffer} from "node:buffer";
import {lookup, type LookupAddress} from "node:dns";
import {readFileSync} from "node:fs";
import {Agent, type ClientRequest, type IncomingMessage, request} from "node:http";
import {Agent as HttpsAgent} from "node:https";
import type {LookupFunction} from "node:net";
import {createSecureContext, type TLSSocket} from "node:tls";

import {backgroundTimer} from "./async.js";
import {InvalidError} from "./errors.js";
import {nodeUnpacker} from "./node-unpacker.js";
import type {Body, Exchange, Head, Transport} from "./transport.js";
import {describe} from "./wire.js";

export class NodeTransport implements Transport {
  readonly hint = "and that tlsCa is set if and only if the nodes use TLS";
  readonly unpacker = nodeUnpacker;
  readonly #tls: TlsContext;
  /** Each node has its own pool of connections, because a spare has the same URL as its given node. */
  readonly #agents = new Map<URL, Agent>();
  #onSpare?: (spare: URL) => void;

  constructor(readonly scheme: "http" | "https", files: TlsFiles) {
    this.#tls = new TlsContext(files);
  }

  reportSpares(onSpare: (spare: URL) => void): void {
    this.#onSpare = onSpare;
  }

  send(node: URL, path: string, headers: Record<string, string>, body?: Body): Exchange {
    const {protocol, hostname, port} = node;
    const agent = this.#agents.get(node) ?? this.#addAgent(node, {ips: [], spares: 0}, 0);
    const host = hostname.startsWith("[") ? hostname.slice(1, -1) : hostname;
    const method = body === undefined ? "GET" : "POST";

    // Node.js writes a list of headers directly, while it would first copy and index an object.
    const list = ["Host", node.host];
    for (const name of Object.keys(headers)) list.push(name, headers[name]);
    if (body !== undefined) list.push("Content-Length", String(Buffer.byteLength(body)));

    return new NodeExchange(request({agent, protocol, host, port, method, path, headers: list}), body);
  }

  close(): void {
    for (const agent of this.#agents.values()) agent.destroy();
  }

  /** Adds the pool of a node. Its connections try the host's IP address with the index `first`, and then the others. */
  #addAgent(node: URL, name: HostName, first: number): Agent {
    const lookUp: LookupFunction = (host, options, done) => {
      lookup(host, {...options, all: true}, (error, found) => {
        if (error) return done(error, []);

        this.#resolved(node, name, found);
        done(null, name.ips.map((_, i) => name.ips[(first + i) % name.ips.length]));
      });
    };

    const options = {...agentOptions, lookup: lookUp};
    const agent = node.protocol === "https:" ? new TlsAgent(options, this.#tls) : new Agent(options);
    this.#agents.set(node, agent);
    return agent;
  }

  /** Records the result of a lookup, and adds the spares that are missing. */
  #resolved(node: URL, name: HostName, found: LookupAddress[]): void {
    // Known addresses keep their order, because many DNS servers rotate their answers.
    const known = name.ips.filter((ip) => found.some(({address}) => address === ip.address));
    name.ips = [...new Map([...known, ...found].map((ip) => [ip.address, ip])).values()];

    while (name.spares < name.ips.length - 1) {
      const spare = new URL(node);
      this.#addAgent(spare, name, ++name.spares);
      this.#onSpare?.(spare);
    }
  }
}

/** What a given node and its spares share. client/names.go explains the spares. */
interface HostName {
  ips: LookupAddress[];
  spares: number;
}

const agentOptions = {
  autoSelectFamily: true, // whatever the process's default is: the lookup returns a list of addresses
  keepAlive: true, // an idle connection doesn't keep the process alive
  maxFreeSockets: Infinity, // the next burst of calls needs as many again
  noDelay: true,
  timeout: 30_000, // for idle connections, which nodes close after a minute
};

type TlsFiles = [ca?: string, cert?: string, key?: string];

class TlsAgent extends HttpsAgent {
  constructor(options: object, private readonly tls: TlsContext) {
    super({
      ...options,
      maxCachedSessions: 0, // a resumed session would keep the old client certificate
      rejectUnauthorized: true, // whatever the environment says: NodeExchange relies on it
    });
  }

  override createConnection(options: object) {
    return super.createConnection({...options, secureContext: this.tls.current()} as object);
  }
}

/** Reads the TLS files for each new connection, so that a renewal needs no restart. */
class TlsContext {
  #context?: object;

  constructor(private readonly files: TlsFiles) {
    if (files.some(Boolean)) this.#load();
  }

  current(): object | undefined {
    this.#load();
    return this.#context;
  }

  #load(): void {
    try {
      const [ca, cert, key] = this.files.map((file) => (file ? readFileSync(file, "utf8") : undefined));
      this.#context = createSecureContext({ca, cert, key});
    } catch (cause) {
      if (this.#context) return; // a renewal has replaced only some of the files so far

      // The cause quotes the name of the file, which would be a private key here.
      const isPem = this.files.some((file) => String(file).includes("-----BEGIN"));
      if (isPem) throw new InvalidError("tlsCa, tlsCert or tlsKey has PEM text: pass the name of its file");
      throw new InvalidError(`can't load tlsCa, tlsCert and tlsKey: ${describe(cause)}`, {cause});
    }
  }
}

const maxUnreadBytes = 64 << 10;
const drainMs = 2000; // how long the connection of a canceled call may wait for its answer

class NodeExchange implements Exchange {
  connected: boolean;

  // Events change these fields, and then wake the call that waits for them.
  #response?: IncomingMessage;
  #unread: Uint8Array[] = [];
  #unreadBytes = 0;
  #ended = false;
  #isClosed = false;
  #failure?: Error;
  #wake = () => {};

  constructor(private readonly request: ClientRequest, body?: Body) {
    this.connected = request.reusedSocket;
    if (!this.connected) request.on("socket", (socket) => socket.once("connect", () => (this.connected = true)));

    request.on("response", (response) => this.#receive(response));
    request.on("error", (error: Error & {errors?: Error[]}) => {
      const handshakeFailed = (request.socket as TLSSocket | null)?.authorized === false;
      if (handshakeFailed) this.connected = false;
      this.#fail(error.errors?.[0] ?? error); // a host with several IP addresses has an error for each
    });
    request.end(body);
  }

  async head(): Promise<Head> {
    while (!this.#response) await this.#nextEvent();
    const {statusCode, headers} = this.#response;
    return {status: statusCode!, header: (name) => headers[name] as string | undefined};
  }

  read(): ReturnType<Exchange["read"]> {
    if (this.#unreadBytes === 0) return this.#ended ? undefined : this.#nextEvent().then(() => this.read());

    this.#unreadBytes = 0;
    this.#response?.resume();
    return this.#unread.splice(0);
  }

  close(keepsConnection = false): void {
    const reusable = this.#ended;
    if (reusable || this.#isClosed) return;
    this.#isClosed = true;

    if (keepsConnection) this.#drain();
    else this.request.destroy();
    this.#fail(new Error("the request was canceled"));
  }

  /** Lets the answer arrive in the background. Otherwise, calls with too little time to connect would always fail. */
  #drain(): void {
    const {request} = this;
    if (request.socket) request.socket.unref();
    else request.once("socket", (socket) => socket.unref());
    this.#response?.resume();
    backgroundTimer(() => this.#ended || request.destroy(), drainMs);
  }

  #receive(response: IncomingMessage): void {
    response.on("data", (chunk) => {
      if (this.#isClosed) return;
      this.#unread.push(chunk);
      this.#unreadBytes += chunk.length;
      if (this.#unreadBytes > maxUnreadBytes) response.pause();
      this.#wake();
    });
    response.on("end", () => {
      this.#ended = true;
      this.#wake();
    });
    response.on("error", (cause) => this.#fail(new Error("the connection broke", {cause})));

    this.#response = response;
    this.#wake();
  }

  #fail(error: Error): void {
    this.#failure ??= error;
    this.#wake();
  }

  #nextEvent(): Promise<void> {
    if (this.#failure) return Promise.reject(this.#failure);
    return new Promise((resolve) => (this.#wake = resolve));
  }
}
