import {onAbort, type Signals, unlessStalled} from "./async.js";
import type {ChoraleError} from "./errors.js";
import type {Exchange, Head} from "./transport.js";
import {decodeError, type Json, parseLines} from "./wire.js";

/** Waits for a part of an answer, and tells Silence about it. */
export type Watch = <T>(part: Promise<T>) => Promise<T>;

/** The answer of one node to one request. Only the time in which a method waits for the node counts as silence. */
export class Answer {
  // `receive` sets these.
  head!: Head;
  lines: Json[] = [];
  error?: ChoraleError;

  #partialLine = "";
  #stopListening = () => {};

  constructor(readonly node: URL, readonly token: string, readonly exchange: Exchange, private readonly watch: Watch) {}

  /** Reads the whole answer, or the first lines of a stream. The signals apply until `close`. */
  async receive(isStream: boolean, timeoutMs: number, signals: Signals): Promise<void> {
    this.#stopListening = onAbort(signals, () => this.close());
    this.head = await unlessStalled(this.watch(this.exchange.head()), timeoutMs);

    const {status} = this.head;
    const ok = status >= 200 && status < 300;
    if (ok && isStream) {
      this.lines = await this.nextLines(timeoutMs);
      return;
    }

    let body = "";
    for (let text; (text = await this.#read(timeoutMs)) !== undefined;) {
      body += text;
    }
    this.close();

    if (ok) {
      this.lines = parseLines(body.trimEnd());
    } else {
      this.error = decodeError(parseProblem(status, body), status);
    }
  }

  /** Returns at least one more line of a stream. A stream ends with an event, so the end of the body is a failure. */
  async nextLines(timeoutMs: number): Promise<Json[]> {
    while (true) {
      const text = await this.#read(timeoutMs);
      if (text === undefined) throw new Error("the stream has ended early");

      const end = text.lastIndexOf("\n");
      if (end >= 0) {
        const complete = this.#partialLine + text.slice(0, end);
        this.#partialLine = text.slice(end + 1);
        return parseLines(complete);
      }
      this.#partialLine += text;
    }
  }

  close(): void {
    this.#stopListening();
    this.exchange.close();
  }

  #read(timeoutMs: number): ReturnType<Exchange["read"]> {
    const text = this.exchange.read();
    if (typeof text !== "object") return text; // what has arrived needs no timer
    return unlessStalled(this.watch(text), timeoutMs);
  }
}

/** Parses the body of an error. One from a proxy, which is often HTML, gets an empty code. */
function parseProblem(status: number, body: string): Json {
  if (body.startsWith('{"code":')) return parseLines(body.trimEnd())[0];

  const text = body.slice(0, 4096).replace(/(<[^>]*>|\s)+/g, " ").trim();
  return {code: "", message: `HTTP ${status}: ${text.slice(0, 200)}`};
}
