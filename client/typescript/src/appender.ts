import {onAbort} from "./async.js";
import type {Cluster} from "./cluster.js";
import {encodeAtomic} from "./encode.js";
import {UnavailableError, UncertainError} from "./errors.js";
import type {Message} from "./message.js";
import {Publisher} from "./publisher.js";
import {CallTimedOut} from "./timeout.js";
import type {Ack, Bytes} from "./values.js";

const maxPublishers = 64; // each needs a connection, and a producer in the cluster

/** An append that waits for a publisher. */
type Waiter = PromiseWithResolvers<Publisher>;

/**
 * Lends a publisher to one append at a time. A shared publisher would keep the appends in order, so one that waits for
 * its subtree's quota would hold up all others.
 */
export class Appender {
  readonly #idle: Publisher[] = [];
  readonly #waiters = new Set<Waiter>(); // the oldest comes first
  #created = 0;

  constructor(private readonly cluster: Cluster) {}

  /** Stores all messages or none. */
  append(messages: readonly Message[], signal?: AbortSignal): Promise<Ack> {
    this.cluster.closed.throwIfAborted();
    const stored = this.#store(encodeAtomic(messages), messages.length, signal);
    this.cluster.addPending(stored);
    return stored;
  }

  async #store(bytes: Bytes, count: number, signal?: AbortSignal): Promise<Ack> {
    const publisher = await this.#borrow(signal);
    try {
      return await publisher.storeAtomic(bytes, count, signal);
    } catch (error) {
      // If the client has given up in an outage, each waiting append would take as long again.
      const cause = error instanceof UncertainError ? error.cause : error;
      const hasGivenUp = cause instanceof UnavailableError && !(cause instanceof CallTimedOut);
      if (hasGivenUp) this.#waiters.forEach((waiter) => this.#fail(waiter, cause));
      throw error;
    } finally {
      // The request of an aborted append may go on, and must not hold up the next one.
      if (signal?.aborted) void publisher.flush().then(() => this.#giveBack(publisher));
      else this.#giveBack(publisher);
    }
  }

  async #borrow(signal?: AbortSignal): Promise<Publisher> {
    const idle = this.#idle.pop();
    if (idle) return idle;

    if (this.#created < maxPublishers) {
      this.#created++;
      return new Publisher(this.cluster, {});
    }

    const waiter = Promise.withResolvers<Publisher>();
    this.#waiters.add(waiter);
    const stopListening = onAbort([signal], (reason) => this.#fail(waiter, reason));
    return waiter.promise.finally(stopListening);
  }

  #giveBack(publisher: Publisher): void {
    const [oldest] = this.#waiters;
    if (oldest) {
      this.#waiters.delete(oldest);
      oldest.resolve(publisher);
    } else {
      this.#idle.push(publisher);
    }
  }

  #fail(waiter: Waiter, error: unknown): void {
    this.#waiters.delete(waiter);
    waiter.reject(error);
  }
}
