// HTTP/1.1 on the sockets of Node.js. DESIGN.md says why this uses neither fetch nor node:http.

import {Buffer} from "node:buffer";
import {readFileSync} from "node:fs";
import * as net from "node:net";
import * as tls from "node:tls";

import {InvalidError} from "./errors.js";
import {ResponseParser} from "./node-response.js";
import type {Exchange, Head, Transport} from "./transport.js";
import {describe} from "./wire.js";

const maxIdleConnections = 64;
const maxIdleMs = 30_000; // nodes close idle connections after a minute
const maxUnreadLength = 64 << 10;

export class NodeTransport implements Transport {
  readonly hint = "and that tlsCa is set if and only if the nodes use TLS";
  readonly #idle: Connection[] = [];
  #secureContext?: object;

  constructor(readonly scheme: "http" | "https", private readonly files: [ca?: string, cert?: string, key?: string]) {
    if (files.some(Boolean)) this.#loadFiles();
  }

  /** The path and the headers must be printable ASCII. Their sources check that, or escape them. */
  send(node: URL, path: string, headers: Record<string, string>, body?: string): Exchange {
    let request = `${body === undefined ? "GET" : "POST"} ${path} HTTP/1.1\r\nHost: ${node.host}\r\n`;
    for (const name of Object.keys(headers)) request += `${name}: ${headers[name]}\r\n`;
    request += body === undefined ? "\r\n" : `Content-Length: ${Buffer.byteLength(body)}\r\n\r\n${body}`;

    const connection = this.#takeIdle(node) ?? new Connection(node, this.#connect(node), this.#idle);
    return connection.start(request);
  }

  close(): void {
    for (const {socket} of this.#idle.splice(0)) socket.destroy();
  }

  #takeIdle(node: URL): Connection | undefined {
    for (let connection; (connection = this.#idle.pop()); ) {
      const isFresh = Date.now() - connection.idleSince < maxIdleMs;
      if (connection.node === node && connection.socket.writable && isFresh) return connection;
      connection.socket.destroy();
    }
    return undefined;
  }

  #connect({protocol, hostname, port}: URL): net.Socket {
    const host = hostname.startsWith("[") ? hostname.slice(1, -1) : hostname;
    if (protocol === "http:") return net.connect({host, port: Number(port || 80)});

    this.#loadFiles(); // so a renewal of the certificates needs no restart
    const servername = net.isIP(host) ? undefined : host;
    return tls.connect({host, port: Number(port || 443), servername, secureContext: this.#secureContext});
  }

  #loadFiles(): void {
    try {
      const [ca, cert, key] = this.files.map((file) => (file ? readFileSync(file, "utf8") : undefined));
      this.#secureContext = tls.createSecureContext({ca, cert, key});
    } catch (cause) {
      if (this.#secureContext) return; // a renewal has replaced only some of the files so far
      throw new InvalidError(`can't load tlsCa, tlsCert and tlsKey: ${describe(cause)}`, {cause});
    }
  }
}

/** A socket that carries one exchange at a time, and waits in a pool in between. */
class Connection {
  /** The node has accepted the connection, and the TLS handshake hasn't failed. */
  connected = false;
  idleSince = 0;
  exchange?: NodeExchange;
  #isReady = false;

  constructor(readonly node: URL, readonly socket: net.Socket, private readonly pool: Connection[]) {
    socket.setNoDelay();
    socket.on("connect", () => (this.connected = true));
    socket.on("data", (bytes) => (this.exchange ? this.exchange.receive(bytes) : socket.destroy()));
    socket.on("close", () => this.exchange?.receiveEnd());
    socket.on("error", (error) => {
      this.connected = this.#isReady;
      this.exchange?.fail(error.errors?.[0] ?? error); // a host with several IP addresses has an error for each
    });
  }

  start(request: string): Exchange {
    if (this.#isReady) {
      this.socket.ref();
      this.socket.write(request);
    } else {
      // The request has the token, so it waits until the node's certificate is verified.
      this.socket.on(this.node.protocol === "https:" ? "secureConnect" : "connect", () => {
        this.#isReady = true;
        this.socket.write(request);
      });
    }

    this.exchange = new NodeExchange(this);
    return this.exchange;
  }

  /** Ends the current exchange. */
  release(reusable: boolean): void {
    this.exchange = undefined;
    const isSent = this.socket.writableLength === 0; // a node can refuse a request before it has read the body
    if (reusable && isSent && this.pool.length < maxIdleConnections) {
      this.idleSince = Date.now();
      this.socket.unref(); // an idle connection doesn't keep the process alive
      this.pool.push(this);
    } else {
      this.socket.destroy();
    }
  }
}

/** It owns its connection until the response is complete, or has failed. */
class NodeExchange implements Exchange {
  readonly #response = new ResponseParser();
  #failure?: Error;
  #wake?: () => void;

  constructor(private readonly connection: Connection) {}

  get connected(): boolean {
    return this.connection.connected;
  }

  async head(): Promise<Head> {
    while (!this.#response.head) await this.#nextEvent();
    return this.#response.head;
  }

  read(): ReturnType<Exchange["read"]> {
    const {text, complete} = this.#response;
    if (!text && !complete) return this.#nextEvent().then(() => this.read());

    this.#response.text = "";
    if (!complete) this.connection.socket.resume();
    return text || undefined;
  }

  close(): void {
    if (this.connection.exchange === this) this.fail(new Error("the request was canceled"));
  }

  receive(bytes: Buffer): void {
    const response = this.#response;
    try {
      response.push(bytes);
    } catch (error) {
      return this.fail(error as Error);
    }

    if (response.complete) {
      this.connection.release(response.reusable);
    } else if (response.text.length > maxUnreadLength) {
      this.connection.socket.pause();
    }
    this.#wake?.();
  }

  receiveEnd(): void {
    this.#response.complete = this.#response.endsAtClose; // `read` then ignores the failure
    this.fail(new Error("the connection was closed"));
  }

  fail(error: Error): void {
    this.#failure = error;
    this.connection.release(false);
    this.#wake?.();
  }

  #nextEvent(): Promise<void> {
    return this.#failure ? Promise.reject(this.#failure) : new Promise((resolve) => (this.#wake = resolve));
  }
}
