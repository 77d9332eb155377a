import {abortable, type Abortable, onAbort, unlessStalled} from "./async.js";
import {checkedInteger, checkFields, checkPositive} from "./check.js";
import type {Cluster} from "./cluster.js";
import {BatchError, BufferFullError, InvalidError, QuotaError, UnavailableError, UncertainError} from "./errors.js";
import {type ChoraleError, ClosedError} from "./errors.js";
import {type Ack, encodeMessage, type Message} from "./message.js";
import {type Outcome, Producer} from "./producer.js";

export interface PublisherOptions {
  /** Takes over the producer with this name. Its earlier publishers get FencedError. The default is a random name. */
  producer?: string;
  /**
   * The number of the first message. The default is the one after the producer's last. With a lower one, publish the
   * same messages in the same order as before: they aren't stored twice. An atomic batch has one number.
   */
  firstNumber?: bigint;
  /**
   * While the messages without an outcome have this size, calls reject with BufferFullError. Each character of their
   * JSON counts as a byte. The default is 32 MiB.
   */
  maxBufferedBytes?: number;
}

/** A message or an atomic batch that waits for its outcome. */
interface Entry {
  lines: string;
  signal?: AbortSignal;
  settle(outcome: Outcome): void;
}

/** The entries of one request. An atomic request has only one. */
interface Batch {
  entries: Entry[];
  bytes: number;
  atomic: boolean;
}

const maxBatchEntries = 10_000;
const maxBatchBytes = 1 << 20;

/**
 * Stores messages exactly once, in the order of the calls. You needn't wait for one call before the next: messages
 * that arrive while a request is in flight share the next request.
 *
 * If you abort a call, its messages may still be stored, but never after those of a later call.
 */
export class Publisher {
  readonly #cluster: Cluster;
  readonly #producer: Producer;
  readonly #maxBufferedBytes: number;
  #bufferedBytes = 0;
  readonly #queue: Batch[] = []; // not yet in flight
  #lastTask: Promise<unknown> = Promise.resolve(); // never rejects
  #isClosed = false;
  readonly #ending = new AbortController(); // `close` no longer waits

  /** @internal */
  constructor(cluster: Cluster, options: PublisherOptions) {
    checkFields(options, ["producer", "firstNumber", "maxBufferedBytes"]);
    const {producer, firstNumber, maxBufferedBytes = 32 << 20} = options;
    checkPositive({maxBufferedBytes});

    const first = firstNumber === undefined ? undefined : checkedInteger("firstNumber", firstNumber, 1n);
    this.#cluster = cluster;
    this.#producer = new Producer(cluster, [cluster.ended, this.#ending.signal], producer, first);
    this.#maxBufferedBytes = maxBufferedBytes;
  }

  /** Publishes a message, and resolves when it is on the disks of a majority. */
  publish(message: Message, options?: Abortable): Promise<Ack> {
    return this.publishAtomic([message], options);
  }

  /** Stores all messages with consecutive seqs, or none. The result has the seq of the first one. */
  async publishAtomic(messages: readonly Message[], options?: Abortable): Promise<Ack> {
    this.#checkOpen();
    return this.storeAtomic(encodeAtomic(messages), messages.length, signalOf(options));
  }

  /** @internal Stores the result of `encodeAtomic`, even if the client has begun to close since. */
  async storeAtomic(lines: string, count: number, signal?: AbortSignal): Promise<Ack> {
    const [outcome] = await this.#submit([lines], count > 1, signal);
    if (outcome instanceof Error) throw outcome;
    return outcome;
  }

  /** Publishes independent messages. If any of them fails, it rejects with a BatchError that has all outcomes. */
  async publishMany(messages: Iterable<Message>, options?: Abortable): Promise<Ack[]> {
    this.#checkOpen();
    const signal = signalOf(options);
    if (!messages?.[Symbol.iterator]) throw new InvalidError("messages has the wrong type: pass a list");
    const lines = Array.from(messages, (message) => encodeMessage(message));
    const outcomes = lines.length > 0 ? await this.#submit(lines, false, signal) : [];

    const cause = outcomes.find((outcome): outcome is Error => outcome instanceof Error);
    if (!cause) return outcomes as Ack[];
    throw Object.assign(new BatchError(`not all messages were acknowledged: ${cause.message}`, {cause}), {outcomes});
  }

  /** Takes over the producer now, instead of at the first publish. It returns the last number of earlier publishers. */
  async open(options?: Abortable): Promise<bigint> {
    this.#checkOpen();
    const signal = signalOf(options);
    return abortable(this.#schedule(() => this.#producer.open(signal)), [signal]);
  }

  /** Waits until all earlier calls have their outcomes. Only those calls report their errors. */
  async flush(options?: Abortable): Promise<void> {
    await abortable(this.#lastTask, [signalOf(options)]);
  }

  /**
   * Refuses new calls, and stores the pending messages. After `closeTimeoutMs`, the remaining calls reject with
   * ClosedError, or with UncertainError if their messages were sent. Only those calls report their errors.
   */
  async close(): Promise<void> {
    const timeoutMs = this.#cluster.closeTimeoutMs;
    this.#isClosed = true;
    await unlessStalled(this.flush(), timeoutMs).catch(() => {});

    this.#ending.abort(new ClosedError(`the publisher was closed, and the publish didn't end within ${timeoutMs} ms`));
    await this.flush();
  }

  #checkOpen(): void {
    this.#cluster.closed.throwIfAborted();
    if (this.#isClosed) throw new ClosedError("the publisher is closed");
  }

  /** Queues an entry for each item, and returns their outcomes. */
  #submit(items: string[], atomic: boolean, signal?: AbortSignal): Promise<Outcome[]> {
    if (this.#bufferedBytes >= this.#maxBufferedBytes) {
      throw new BufferFullError("the publisher's buffer is full: wait for earlier calls, or raise maxBufferedBytes");
    }

    const settled = new Promise<Outcome[]>((resolve) => {
      const outcomes: Outcome[] = []; // entries are settled in order
      const settle = (outcome: Outcome) => {
        outcomes.push(outcome);
        if (outcomes.length === items.length) resolve(outcomes);
      };
      for (const lines of items) this.#enqueue({lines, signal, settle}, atomic);
    });
    return signal ? abortable(settled, [signal]) : settled;
  }

  #enqueue(entry: Entry, atomic: boolean): void {
    const bytes = entry.lines.length;
    this.#bufferedBytes += bytes;

    const last = this.#queue.at(-1);
    const fits = last && last.entries.length < maxBatchEntries && last.bytes + bytes <= maxBatchBytes;
    if (fits && !atomic && !last.atomic) {
      last.entries.push(entry);
      last.bytes += bytes;
    } else {
      this.#queue.push({entries: [entry], bytes, atomic});
      this.#schedule(() => this.#sendNext());
    }
  }

  /** Runs a task after all earlier ones. */
  #schedule<T>(task: () => Promise<T>): Promise<T> {
    const result = this.#lastTask.then(task);
    this.#lastTask = result.catch(() => {});
    this.#cluster.addPending(result);
    return result;
  }

  /** Sends the first batch of the queue. */
  async #sendNext(): Promise<void> {
    const batch = this.#queue.shift();
    if (!batch) return;

    const parts = [batch.entries];
    while (parts.length > 0) {
      const entries = this.#withoutAborted(parts.shift()!);
      if (entries.length === 0) continue;

      try {
        const outcomes = await this.#send(entries, batch.atomic);
        entries.forEach((entry, i) => this.#settle(entry, outcomes[i]));
      } catch (thrown) {
        const error = thrown as ChoraleError;

        // A node refuses a whole request for one bad message. Halving finds it, and stores the others in order.
        const mayBeOneMessage = error instanceof InvalidError || error.code === "DENIED";
        if (mayBeOneMessage && entries.length > 1) {
          const half = entries.length >> 1;
          parts.unshift(entries.slice(0, half), entries.slice(half));
          continue;
        }
        for (const entry of entries) this.#settle(entry, error);

        // If the client has given up waiting, each later request would wait as long again.
        const cause = error instanceof UncertainError ? error.cause : error;
        if (cause instanceof UnavailableError || cause instanceof QuotaError) {
          const unsent = [...parts.splice(0), ...this.#queue.splice(0).map(({entries}) => entries)];
          for (const entry of unsent.flat()) this.#settle(entry, cause);
        }
      }
    }
  }

  /** Sends one request. It gives up if all callers have aborted, so that nothing keeps retrying for nobody. */
  #send(entries: Entry[], atomic: boolean): Promise<Outcome[]> {
    const body = entries.map(({lines}) => lines).join("");
    const signals = new Set(entries.map(({signal}) => signal));
    if (signals.has(undefined)) return this.#producer.send(body, entries.length, atomic);

    const abandoned = new AbortController();
    let waiting = signals.size;
    const stopListening = onAbort([...signals], () => {
      if (--waiting === 0) abandoned.abort();
    });
    return this.#producer.send(body, entries.length, atomic, abandoned.signal).finally(stopListening);
  }

  #withoutAborted(entries: Entry[]): Entry[] {
    for (const entry of entries) {
      if (entry.signal?.aborted) this.#settle(entry, entry.signal.reason);
    }
    return entries.filter(({signal}) => !signal?.aborted);
  }

  #settle(entry: Entry, outcome: Outcome): void {
    this.#bufferedBytes -= entry.lines.length;
    entry.settle(outcome);
  }
}

/** Returns the lines of an atomic batch. */
export function encodeAtomic(messages: readonly Message[]): string {
  if (!messages?.length) throw new InvalidError("nothing to publish: pass a list with at least one message");
  return messages.map((message) => encodeMessage(message)).join("");
}

export function signalOf(options: Abortable = {}): AbortSignal | undefined {
  checkFields(options, ["signal"]);
  return options.signal;
}
