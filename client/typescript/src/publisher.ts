import {abortable, type Abortable, backgroundTimer, onAbort, type Timer, unlessStalled} from "./async.js";
import {checkedInteger, checkFields, checkPositive} from "./check.js";
import type {Cluster} from "./cluster.js";
import {encodeAtomic, encodeBody, encodeMessage, TextError} from "./encode.js";
import {BatchError, BufferFullError, InvalidError, QuotaError, UnavailableError, UncertainError} from "./errors.js";
import {type ChoraleError, ClosedError, ConditionError} from "./errors.js";
import type {Message} from "./message.js";
import {endedAt, type Load, type Outcome, Producer} from "./producer.js";
import {CallTimedOut, checkedCallOptions, withTimeout} from "./timeout.js";
import type {Ack, Bytes} from "./values.js";

export interface PublisherOptions {
  /** Takes over the producer with this name. Its earlier publishers get FencedError. The default is a random name. */
  producer?: string | undefined;
  /**
   * The number of the first message. The default is the one after the producer's last. With a lower one, publish the
   * same messages in the same order as before: they aren't stored twice. An atomic batch has one number.
   */
  firstNumber?: bigint | undefined;
  /** While unacknowledged messages have this size, calls reject with BufferFullError. The default is 32 MiB. */
  maxBufferedBytes?: number | undefined;
}

/** A call that waits for the outcomes of its entries. */
interface Call {
  signal?: AbortSignal;
  outcomes: Outcome[];
  unsettled: number;
  /** How many of its entries may have reached a node. */
  sent: number;
  resolve(outcomes: Outcome[]): void;
}

/** A message or an atomic batch. */
interface Entry {
  bytes: Bytes;
  messages: number;
  call: Call;
  /** The place of its outcome in the call. */
  index: number;
}

/** The entries of one request. */
interface Batch {
  entries: Entry[];
  messages: number;
  bytes: number;
}

const maxBatchMessages = 10_000;
const maxBatchBytes = 1 << 20;

/**
 * Stores messages exactly once, in the order of the calls. You needn't wait for one call before the next: messages
 * that arrive while a request is in flight share the next request.
 *
 * If a call is aborted or times out, its unsent messages are dropped. The others may still be stored, but never after
 * those of a later call.
 *
 * A publisher with a producer name drops none that it has accepted, and ends when a message takes no number: if the
 * message is invalid or denied, the buffer is full, the signal was aborted before the call, or the client gives up.
 * Later calls reject with ClosedError. Otherwise the next message would take that number: if row 2 of 3 failed, `open`
 * would return 2 after a restart, and the program would publish row 3 again.
 */
export class Publisher {
  readonly #cluster: Cluster;
  readonly #producer: Producer;
  readonly #maxBufferedBytes: number;
  #bufferedBytes = 0;
  readonly #queue: Batch[] = []; // not yet in flight
  #lastTask: Promise<unknown> = Promise.resolve(); // never rejects
  #isClosed = false;
  #stopped?: ClosedError; // a named publisher has refused a message. It still sends those that it has accepted.
  #refusal?: Error; // of a named publisher's message since the last flush, unless its own condition has failed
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
  async publish(message: Message, options?: Abortable): Promise<Ack> {
    const bytes = this.#prepare(options, () => encodeMessage(message));
    return withTimeout(this.#cluster, options ?? {}, (signal) => this.storeAtomic(bytes, 1, signal));
  }

  /** Stores all messages with consecutive seqs, or none. The result has the seq of the first one. */
  async publishAtomic(messages: readonly Message[], options?: Abortable): Promise<Ack> {
    const bytes = this.#prepare(options, () => encodeAtomic(messages));
    return withTimeout(this.#cluster, options ?? {}, (signal) => this.storeAtomic(bytes, messages.length, signal));
  }

  /** @internal Stores the result of `encodeAtomic`, even if the client has begun to close since. */
  async storeAtomic(bytes: Bytes, messages: number, signal?: AbortSignal): Promise<Ack> {
    const [outcome] = await this.#submit([bytes], messages, signal);
    if (outcome instanceof Error) throw outcome;
    return outcome;
  }

  /** Publishes independent messages. If any of them fails, it rejects with a BatchError that has all outcomes. */
  async publishMany(messages: Iterable<Message>, options?: Abortable): Promise<Ack[]> {
    const items = this.#prepare(options, () => encodeEach(messages));
    const outcomes = await withTimeout(this.#cluster, options ?? {}, (signal) => this.#submit(items, 1, signal));

    const cause = outcomes.find((outcome): outcome is Error => outcome instanceof Error);
    if (!cause) return outcomes as Ack[];

    outcomes.forEach((error, i) => { // to the node, each message is the first of an atomic batch
      const isOwn = error instanceof Error && !(error instanceof ClosedError);
      if (isOwn) error.message = error.message.replace(/\bmessage 0\b/, `message ${i}`);
    });
    throw Object.assign(new BatchError(`not all messages were acknowledged: ${cause.message}`, {cause}), {outcomes});
  }

  /** Takes over the producer now, instead of at the first publish. It returns the last number of earlier publishers. */
  async open(options?: Abortable): Promise<bigint> {
    this.#checkOpen();
    return withTimeout(this.#cluster, checkedCallOptions(options), (signal) => {
      return abortable(this.#schedule(() => this.#producer.open(signal)), [signal]);
    });
  }

  /**
   * Waits until all earlier calls have their outcomes. With a producer name, it rejects if the publisher has ended, or
   * if a message has failed since the last flush, unless for its condition. Otherwise only the calls report errors.
   */
  async flush(options?: Abortable): Promise<void> {
    await withTimeout(this.#cluster, checkedCallOptions(options), (signal) => abortable(this.#lastTask, [signal]));

    const error = this.#producer.failure ?? this.#stopped ?? this.#refusal;
    this.#refusal = undefined;
    if (error) throw error;
  }

  /**
   * Refuses new calls, and stores the pending messages. After `closeTimeoutMs`, the remaining calls reject with
   * ClosedError, or with UncertainError if their messages were sent. Only those calls report their errors.
   */
  async close(): Promise<void> {
    const timeoutMs = this.#cluster.closeTimeoutMs;
    this.#isClosed = true;
    await unlessStalled(this.#lastTask, timeoutMs).catch(() => {});

    this.#ending.abort(new ClosedError(`the publisher was closed, and the publish didn't end within ${timeoutMs} ms`));
    await this.#lastTask;
  }

  /** Closes the publisher at the end of an `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #checkOpen(): void {
    this.#cluster.closed.throwIfAborted();
    if (this.#isClosed) throw new ClosedError("the publisher is closed");
    if (this.#stopped) throw this.#stopped;
  }

  /** Checks a call, and returns its encoded messages. */
  #prepare<T>(options: Abortable | undefined, encode: () => T): T {
    this.#checkOpen();
    try {
      checkedCallOptions(options);
      return encode();
    } catch (error) {
      throw this.#refuse(error);
    }
  }

  /** Stops a named publisher at a message that it doesn't accept, and returns that message's error. */
  #refuse<T>(error: T): T {
    if (this.#producer.isNamed) this.#stopped ??= endedAt(error);
    return error;
  }

  /** Queues an entry with this many messages for each item that isn't an error, and returns all outcomes. */
  #submit(items: (Bytes | Error)[], messages: number, signal?: AbortSignal): Promise<Outcome[]> {
    if (items.length === 0) return Promise.resolve([]);
    if (signal?.aborted) throw this.#refuse(signal.reason);
    if (this.#bufferedBytes >= this.#maxBufferedBytes) {
      const advice = "wait for earlier calls, or raise maxBufferedBytes";
      throw this.#refuse(new BufferFullError(`the publisher's buffer is full: ${advice}`));
    }

    const {promise: settled, resolve} = Promise.withResolvers<Outcome[]>();
    const call: Call = {signal, outcomes: new Array(items.length), unsettled: items.length, sent: 0, resolve};
    items.forEach((item, index) => {
      if (this.#stopped) report(call, index, this.#stopped);
      else if (item instanceof Error) report(call, index, this.#refuse(item));
      else this.#enqueue({bytes: item, messages, call, index});
    });
    if (!signal) return settled;

    return abortable(settled, [signal]).catch((cause) => {
      const mayBeStored = call.sent > 0 || this.#producer.isNamed;
      if (!(cause instanceof CallTimedOut && mayBeStored)) throw cause;
      throw new UncertainError(`the messages may or may not be stored: ${cause.message}`, {cause});
    });
  }

  #enqueue(entry: Entry): void {
    const {messages, bytes: {length: bytes}} = entry;
    this.#bufferedBytes += bytes;

    const last = this.#queue.at(-1);
    if (last && last.messages + messages <= maxBatchMessages && last.bytes + bytes <= maxBatchBytes) {
      last.entries.push(entry);
      last.messages += messages;
      last.bytes += bytes;
    } else {
      this.#queue.push({entries: [entry], messages, bytes});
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
      const entries = parts.shift()!;
      this.#dropAborted(entries);
      if (entries.length === 0) continue;

      try {
        const outcomes = await this.#send(entries);
        entries.forEach((entry, i) => {
          if (!(outcomes[i] instanceof Error)) this.#cluster.stats.published += entry.messages;
          this.#settle(entry, outcomes[i]);
        });
      } catch (thrown) {
        const error = thrown as ChoraleError;

        // A node refuses a whole request for one bad message. Halving finds it, and stores the others in order.
        const mayBeOneMessage = error instanceof InvalidError || error.code === "DENIED";
        if (mayBeOneMessage && entries.length > 1) {
          const half = entries.length >> 1;
          parts.unshift(entries.slice(0, half), entries.slice(half));
          continue;
        }
        this.#producer.endIfNamed(error);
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

  /**
   * Sends one request. If all its callers have left, it goes on for `closeTimeoutMs`, because giving up would cost the
   * next call its connection and a fence. After that, nothing keeps retrying for nobody.
   */
  #send(entries: Entry[]): Promise<Outcome[]> {
    const load = this.#newLoad(entries);
    const mustFinish = this.#producer.isNamed || entries.some(({call}) => !call.signal);
    if (mustFinish) return this.#producer.send(load);

    const signals = new Set(entries.map(({call}) => call.signal));
    const abandoned = new AbortController();
    let waiting = signals.size;
    let timer: Timer | undefined;
    const stopListening = onAbort([...signals], () => {
      if (--waiting === 0) timer = backgroundTimer(() => abandoned.abort(), this.#cluster.closeTimeoutMs);
    });
    return this.#producer.send(load, abandoned.signal).finally(() => {
      clearTimeout(timer);
      stopListening();
    });
  }

  /** Until an attempt may have taken effect, the load removes the aborted entries from the list. */
  #newLoad(entries: Entry[]): Load {
    const encode = () => ({body: encodeBody(entries.map(({bytes}) => bytes)), sizes: entries.map((e) => e.messages)});
    const count = (change: number) => entries.forEach(({call}) => (call.sent += change));
    let isTaken = false;

    const load: Load = {
      ...encode(),
      take: () => {
        if (isTaken) return;
        if (this.#dropAborted(entries)) Object.assign(load, encode());
        if (entries.length === 0) throw new Error("all callers have left");
        isTaken = true;
        count(1);
      },
      putBack: () => {
        if (isTaken) count(-1);
        isTaken = false;
      },
    };
    return load;
  }

  /** Removes the entries whose callers have left, and reports whether there were any. */
  #dropAborted(entries: Entry[]): boolean {
    if (this.#producer.isNamed) return false;

    const before = entries.length;
    for (const entry of entries.splice(0)) {
      if (entry.call.signal?.aborted) this.#settle(entry, entry.call.signal.reason);
      else entries.push(entry);
    }
    return entries.length < before;
  }

  #settle({bytes, call, index}: Entry, outcome: Outcome): void {
    this.#bufferedBytes -= bytes.length;
    const isLost = outcome instanceof Error && !(outcome instanceof ConditionError);
    if (isLost && this.#producer.isNamed) this.#refusal ??= outcome;
    report(call, index, outcome);
  }
}

function report(call: Call, index: number, outcome: Outcome): void {
  call.outcomes[index] = outcome;
  if (--call.unsettled === 0) call.resolve(call.outcomes);
}

function encodeEach(messages: Iterable<Message>): (Bytes | Error)[] {
  if (!messages?.[Symbol.iterator]) throw new InvalidError("messages has the wrong type: pass a list");
  return Array.from(messages, encodeOrRefuse);
}

function encodeOrRefuse(message: Message): Bytes | Error {
  try {
    return encodeMessage(message);
  } catch (error) {
    if (error instanceof TextError) return error;
    throw error;
  }
}
