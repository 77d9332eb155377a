import {Buffer} from "node:buffer";
import {StringDecoder} from "node:string_decoder";

import type {Head} from "./transport.js";

/** A part of the parser. It yields whenever it needs more bytes. */
type Parsing<T> = Generator<void, T>;

const noBytes = Buffer.alloc(0);
const maxHeadBytes = 64 << 10;

/** Parses one response of HTTP/1.1 (RFC 9112) as its bytes arrive. */
export class ResponseParser {
  head?: Head;
  /** The body so far. The caller removes what it has read. */
  text = "";
  complete = false;
  /** The response is complete, and its connection can take another request. */
  reusable = false;
  /** The body has no length, so it ends with the connection. */
  endsAtClose = false;

  #bytes = noBytes; // not yet parsed
  readonly #decoder = new StringDecoder();
  readonly #parsing = this.#response();

  /** Parses more bytes. It throws if they aren't HTTP. */
  push(bytes: Buffer): void {
    this.#bytes = this.#bytes.length > 0 ? Buffer.concat([this.#bytes, bytes]) : bytes;
    this.#parsing.next();
  }

  *#response(): Parsing<void> {
    let head;
    do {
      head = parseHead(yield* this.#upTo("\r\n\r\n"));
    } while (head.status < 200); // an interim response of a proxy
    this.head = head;

    const length = head.header("content-length");
    if (head.header("transfer-encoding")) {
      yield* this.#chunks();
    } else if (length) {
      yield* this.#content(parseLength(length, 10));
    } else {
      this.endsAtClose = true;
      yield* this.#content(Infinity);
    }

    this.complete = true;
    this.reusable = head.keepAlive && this.#bytes.length === 0;
  }

  *#chunks(): Parsing<void> {
    for (;;) {
      const length = parseLength(yield* this.#upTo("\r\n"), 16);
      if (length === 0) break;
      yield* this.#content(length);
      if ((yield* this.#upTo("\r\n")) !== "") throw malformed();
    }

    let trailer;
    do {
      trailer = yield* this.#upTo("\r\n");
    } while (trailer !== "");
  }

  /** Adds this many bytes to the body. */
  *#content(length: number): Parsing<void> {
    while (length > 0) {
      if (this.#bytes.length === 0) yield;
      const count = Math.min(length, this.#bytes.length);
      this.text += this.#decoder.write(this.#bytes.subarray(0, count));
      this.#bytes = this.#bytes.subarray(count);
      length -= count;
    }
  }

  /** Returns the text before the next delimiter, and consumes both. */
  *#upTo(delimiter: string): Parsing<string> {
    let end;
    while ((end = this.#bytes.indexOf(delimiter)) < 0) {
      if (this.#bytes.length > maxHeadBytes) throw malformed();
      yield;
    }

    const text = this.#bytes.toString("latin1", 0, end);
    this.#bytes = this.#bytes.subarray(end + delimiter.length);
    return text;
  }
}

function parseHead(text: string): Head & {keepAlive: boolean} {
  const statusLine = /^HTTP\/(1\.[01]) (\d{3})/.exec(text);
  if (!statusLine) throw malformed();

  const lowerCase = text.toLowerCase() + "\r\n";
  const header = (name: string) => {
    const prefix = `\r\n${name}:`;
    const start = lowerCase.indexOf(prefix);
    return start < 0 ? undefined : text.slice(start + prefix.length, lowerCase.indexOf("\r\n", start + 1)).trim();
  };

  const keepAlive = statusLine[1] === "1.1" && !/close/i.test(header("connection") ?? "");
  return {status: Number(statusLine[2]), header, keepAlive};
}

function parseLength(text: string, radix: number): number {
  const length = parseInt(text, radix);
  if (!(length >= 0)) throw malformed();
  return length;
}

function malformed(): Error {
  return new Error("the answer isn't valid HTTP/1.1");
}
