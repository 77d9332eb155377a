import {onAbort, type Signals, unlessStalled} from "./async.js";
import type {ChoraleError} from "./errors.js";
import {FrameDecoder, framesType, type Unpacker} from "./frames.js";
import type {Exchange, Head} from "./transport.js";
import {concat, decodeError, decodeLines, decodeLossily, type Json} from "./wire.js";

/** Waits for a part of an answer, and tells Silence about it. */
export type Watch = <T>(part: Promise<T>) => Promise<T>;

/** The answer of one node to one request. Only the time in which a method waits for the node counts as silence. */
export class Answer {
  // `receive` sets these.
  head!: Head;
  /** The lines of JSON, or the first events of a stream. */
  lines: Json[] = [];
  error?: ChoraleError;

  #frames?: FrameDecoder; // only a stream has it
  #stopListening = () => {};

  constructor(
    readonly node: URL,
    readonly token: string,
    readonly exchange: Exchange,
    private readonly watch: Watch,
    private readonly unpacker?: Unpacker,
  ) {}

  /** Reads the whole answer, or the first events of a stream. The signals apply until `close`. */
  async receive(isStream: boolean, isRead: boolean, timeoutMs: number, signals: Signals): Promise<void> {
    // A canceled write must not reach a node later, and a stream wouldn't end.
    this.#stopListening = onAbort(signals, () => this.exchange.close(isRead && !isStream));
    this.head = await unlessStalled(this.watch(this.exchange.head()), timeoutMs);

    const {status} = this.head;
    const ok = status >= 200 && status < 300;
    if (ok && isStream) {
      const type = this.head.header("content-type") ?? "no content type";
      if (!type.startsWith(framesType)) {
        throw new Error(`the answer has ${type} instead of ${framesType}: check that no proxy answers for the node`);
      }
      this.lines = await this.nextEvents(timeoutMs);
      return;
    }

    const chunks = [];
    for (let more; (more = await this.#read(timeoutMs));) chunks.push(...more);
    this.close();

    if (ok) {
      this.lines = decodeLines(concat(chunks));
    } else {
      const problem = parseProblem(status, concat(chunks));

      // A proxy can answer like this while its nodes are down. A browser gives a redirect the status 0.
      const missedNodes = problem.code === "" && (status < 400 || status === 404);
      if (missedNodes) throw new Error(problem.message);
      this.error = decodeError(problem, status);
    }
  }

  /**
   * Returns at least one more event of a stream. A stream ends with an event, so the end of the body is a failure. So
   * is a damaged frame, but the events before it are returned first.
   */
  async nextEvents(timeoutMs: number): Promise<Json[]> {
    const frames = (this.#frames ??= new FrameDecoder(this.unpacker));
    while (!frames.damage) {
      // A packed batch can keep the application busy for long. Heartbeats and its timers must run meanwhile.
      if (frames.hasMore()) await this.unpacker?.nextTurn();
      const chunks = frames.hasMore() ? [] : await this.#read(timeoutMs);
      if (!chunks) throw new Error("the stream has ended early");

      const events = frames.decode(...chunks);
      if (events.length > 0) return events;
    }
    throw frames.damage;
  }

  close(): void {
    this.#stopListening();
    this.exchange.close();
  }

  #read(timeoutMs: number): ReturnType<Exchange["read"]> {
    const chunks = this.exchange.read();
    if (!chunks || Array.isArray(chunks)) return chunks; // what has arrived needs no timer
    return unlessStalled(this.watch(chunks), timeoutMs);
  }
}

/** Parses the body of an error. One from a proxy, which is often HTML, gets an empty code. */
function parseProblem(status: number, bytes: Uint8Array): Json {
  const body = decodeLossily(bytes);
  if (body.startsWith('{"code":')) return decodeLines(bytes)[0];

  const text = body.slice(0, 4096).replace(/(<[^>]*>|\s)+/g, " ").trim();
  return {code: "", message: `HTTP ${status}: ${text.slice(0, 200)}`};
}
