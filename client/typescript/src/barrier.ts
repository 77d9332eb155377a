import {type Abortable, abortable, sleep} from "./async.js";
import type {Cluster} from "./cluster.js";
import {ClosedError, DeniedError, InvalidError} from "./errors.js";
import {CallTimedOut, checkedCallOptions, withTimeout} from "./timeout.js";

const retryMs = 50; // while the subscription has no node that can answer

/** The calls of `catchUp` on one subscription. */
export class Barrier {
  /** The current connection. It has no ID with a user token. */
  stream!: {node: URL; id: string | undefined};
  #handled = 0n;
  readonly #waiting = new Set<{seq: bigint; resolve: () => void}>();
  readonly #ending = new AbortController();

  constructor(private readonly cluster: Cluster) {}

  /** Notes a new position. */
  advance(handled: bigint): void {
    this.#handled = handled;
    if (this.#waiting.size === 0) return;
    for (const caller of this.#waiting) {
      if (caller.seq <= handled && this.#waiting.delete(caller)) caller.resolve();
    }
  }

  /** Rejects all calls, also future ones. Only the first reason counts. */
  end(text: string, options?: {cause: unknown}): void {
    this.#ending.abort(new ClosedError(text, options));
  }

  async wait(options: Abortable): Promise<void> {
    if (checkedCallOptions(options).timeoutMs === undefined) {
      throw new InvalidError("catchUp needs a time limit: pass one such as {timeoutMs: 2500}");
    }

    let seq: bigint | undefined;
    try {
      await withTimeout(this.cluster, options, async (signal) => {
        seq = await this.#askForEnd(signal);
        await this.#awaitHandled(seq, signal);
      });
    } catch (error) {
      if (error instanceof CallTimedOut && seq !== undefined) {
        error.message =
          `the program has handled the subscription up to seq ${this.#handled} of ${seq} within ` +
          `${options.timeoutMs} ms: it is behind, or its loop isn't running, or awaits this call`;
      }
      throw error;
    }
  }

  async #askForEnd(signal?: AbortSignal): Promise<bigint> {
    const endedBy = [this.#ending.signal];
    while (true) {
      this.#ending.signal.throwIfAborted();
      const {node, id} = this.stream;
      if (!id) throw new DeniedError("a subscription with a user token can't catch up: use onLive");

      const request = {path: "catch-up/" + encodeURIComponent(id), query: {}, signal, endedBy};
      const {lines, error} = await this.cluster.call(request, this.cluster.rankedFirst(node));
      if (!error) return BigInt(lines[0].seq as number | bigint);
      if (error.code !== "NO_STREAM") throw error;
      await sleep(retryMs, [signal, ...endedBy]);
    }
  }

  async #awaitHandled(seq: bigint, signal?: AbortSignal): Promise<void> {
    if (this.#handled >= seq) return;

    const caller = {seq, resolve: () => {}};
    this.#waiting.add(caller);
    const reached = new Promise<void>((resolve) => (caller.resolve = resolve));
    await abortable(reached, [signal, this.#ending.signal]).finally(() => this.#waiting.delete(caller));
  }
}
