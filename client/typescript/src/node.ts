// The entry point for Node.js. It uses node:http, because fetch is slower there, and can't be given a CA.

import {webcrypto} from "node:crypto";
import {readFileSync} from "node:fs";
import {Agent, type ClientRequest, type IncomingMessage, request} from "node:http";
import {Agent as HttpsAgent} from "node:https";
import {createSecureContext} from "node:tls";

import {Client} from "./client.js";
import {InvalidError} from "./errors.js";
import type {Options} from "./options.js";
import type {Exchange, Head, Transport} from "./transport.js";
import {describe} from "./wire.js";

export * from "./index.js";

/** Like `dial` in index.ts, but with TLS files, and with defaults from the environment. */
export function dial(addresses: string | readonly string[], options: Options = {}): Client {
  globalThis.crypto ??= webcrypto; // Node.js 18 lacks the global

  const {env} = process;
  const {tlsCa = env.CHORALE_TLS_CA, tlsCert = env.CHORALE_TLS_CERT, tlsKey = env.CHORALE_TLS_KEY} = options;
  if (Boolean(tlsCert) !== Boolean(tlsKey)) throw new InvalidError("only one of tlsCert and tlsKey is set: set both");

  const plain = new Agent(agentOptions);
  const secure = new TlsAgent([tlsCa === "system" ? undefined : tlsCa, tlsCert, tlsKey]);
  const transport: Transport = {
    scheme: tlsCa || tlsCert ? "https" : "http",
    hint: "and that tlsCa is set if and only if the nodes use TLS",
    send({protocol, hostname, port}, path, headers, body) {
      const agent = protocol === "https:" ? secure : plain;
      const host = hostname.startsWith("[") ? hostname.slice(1, -1) : hostname;
      const method = body === undefined ? "GET" : "POST";
      return new NodeExchange(request({agent, protocol, host, port, method, path, headers}), body);
    },
    close() {
      plain.destroy();
      secure.destroy();
    },
  };

  // Nodes prefer a token to a certificate, so one from the environment must not override the caller's choice.
  const token = options.token ?? (options.tlsCert ? undefined : environmentToken());
  return new Client(addresses, {...options, token}, transport);
}

function environmentToken(): Options["token"] {
  const {CHORALE_TOKEN: token, CHORALE_TOKEN_FILE: file} = process.env;
  return token || (file && (() => readFileSync(file, "utf8")));
}

const agentOptions = {
  keepAlive: true, // an idle connection doesn't keep the process alive
  noDelay: true,
  timeout: 30_000, // for idle connections, which nodes close after a minute
  maxCachedSessions: 0, // a resumed TLS session would keep the old client certificate
};

type TlsFiles = [ca?: string, cert?: string, key?: string];

/** Reads the TLS files for each new connection, so that a renewal needs no restart. */
class TlsAgent extends HttpsAgent {
  #context?: object;

  constructor(private readonly files: TlsFiles) {
    super(agentOptions);
    if (files.some(Boolean)) this.#load();
  }

  override createConnection(options: object) {
    this.#load();
    return super.createConnection({...options, secureContext: this.#context});
  }

  #load(): void {
    try {
      const [ca, cert, key] = this.files.map((file) => (file ? readFileSync(file, "utf8") : undefined));
      this.#context = createSecureContext({ca, cert, key});
    } catch (cause) {
      if (this.#context) return; // a renewal has replaced only some of the files so far
      throw new InvalidError(`can't load tlsCa, tlsCert and tlsKey: ${describe(cause)}`, {cause});
    }
  }
}

const maxUnreadLength = 64 << 10;

class NodeExchange implements Exchange {
  connected: boolean;

  // Events change these fields, and then wake the call that waits for them.
  #response?: IncomingMessage;
  #unread = "";
  #ended = false;
  #failure?: Error;
  #wake = () => {};

  constructor(private readonly request: ClientRequest, body?: string) {
    this.connected = request.reusedSocket;
    if (!this.connected) request.on("socket", (socket) => socket.once("connect", () => (this.connected = true)));

    request.on("response", (response) => this.#receive(response));
    request.on("error", (error) => {
      const handshakeFailed = request.socket?.authorized === false;
      if (handshakeFailed) this.connected = false;
      this.#fail(error.errors?.[0] ?? error); // a host with several IP addresses has an error for each
    });
    request.end(body);
  }

  async head(): Promise<Head> {
    while (!this.#response) await this.#nextEvent();
    const {statusCode, headers} = this.#response;
    return {status: statusCode, header: (name) => headers[name]};
  }

  async read(): Promise<string | undefined> {
    while (!this.#unread && !this.#ended) await this.#nextEvent();
    const text = this.#unread;
    this.#unread = "";
    this.#response?.resume();
    return text || undefined;
  }

  close(): void {
    const reusable = this.#ended;
    if (reusable) return;
    this.request.destroy();
    this.#fail(new Error("the request was canceled"));
  }

  #receive(response: IncomingMessage): void {
    response.setEncoding("utf8");
    response.on("data", (text) => {
      this.#unread += text;
      if (this.#unread.length > maxUnreadLength) response.pause();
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
    if (this.#failure) throw this.#failure;
    return new Promise((resolve) => (this.#wake = resolve));
  }
}
