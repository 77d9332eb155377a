// The little that the client needs from HTTP, and its implementation with fetch. node-transport.ts has the other one.

import type {Unpacker} from "./frames.js";
import type {Bytes} from "./values.js";

export type Body = string | Bytes;

export interface Transport {
  /** The scheme for an address that has none. */
  readonly scheme: "http" | "https";
  /** What to check if no node has ever answered. */
  readonly hint: string;
  /** Without it, the client doesn't ask for packed batches. */
  readonly unpacker?: Unpacker | undefined;
  /** Sets a function that gets a new node for each further IP address of a host. A browser hides these addresses. */
  reportSpares?(onSpare: (spare: URL) => void): void;
  /** Starts a request: a POST if it has a body, even an empty one, and otherwise a GET. */
  send(node: URL, path: string, headers: Record<string, string>, body?: Body): Exchange;
  /** Closes idle connections. */
  close(): void;
}

/** A request and its response. */
export interface Exchange {
  /** It is false only if the request certainly hasn't reached a node. */
  readonly connected: boolean;
  /** Waits for the start of the response. Call it once, right after `send`. */
  head(): Promise<Head>;
  /** Returns more chunks of the body, or undefined at its end. While nobody reads, the node gets backpressure. */
  read(): Uint8Array[] | undefined | Promise<Uint8Array[] | undefined>;
  /** Ends the exchange. A call that is waiting rejects. With `keepsConnection`, the answer may still arrive. */
  close(keepsConnection?: boolean): void;
}

export interface Head {
  status: number;
  /** Returns a header, given its name in lower case. */
  header(name: string): string | undefined;
}

export const fetchTransport: Transport = {
  get scheme() {
    return globalThis.location?.protocol === "https:" ? "https" : "http";
  },

  // A page can't tell these failures from a node that is down.
  hint: "that --http-origins lists this page's origin, and that the browser trusts the node's certificate",

  send(node, path, headers, body) {
    const controller = new AbortController();
    let reader: ReadableStreamDefaultReader<Uint8Array> | undefined;

    return {
      connected: true, // fetch doesn't tell
      async head() {
        const method = body === undefined ? "GET" : "POST";
        const {signal} = controller;
        const response = await fetch(node.origin + path, {method, headers, body, signal, redirect: "manual"});
        reader = response.body?.getReader();
        return {status: response.status, header: (name) => response.headers.get(name) ?? undefined};
      },
      async read() {
        const chunk = (await reader?.read())?.value;
        controller.signal.throwIfAborted();
        return chunk && [chunk];
      },
      close: () => controller.abort(),
    };
  },

  close() {},
};

/** Reports whether the program runs in a browser that may be using HTTP/1.1 for this node. */
export function mayLackConnections(node: URL): boolean {
  const isBrowser = "document" in globalThis || "importScripts" in globalThis;
  if (!isBrowser) return false;

  // A browser reveals the protocol only for finished requests to the page's own origin.
  const requests = performance.getEntries() as PerformanceResourceTiming[];
  const toNode = requests.filter(({name}) => name.startsWith(node.origin + "/"));
  return !toNode.some(({nextHopProtocol}) => nextHopProtocol === "h2" || nextHopProtocol === "h3");
}
