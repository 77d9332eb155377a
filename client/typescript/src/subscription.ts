import {type Abortable, onAbort} from "./async.js";
import {Barrier} from "./barrier.js";
import type {Batch} from "./batch.js";
import {checkFields, checkFiltersSize} from "./check.js";
import type {Cluster} from "./cluster.js";
import {ClosedError, InvalidError} from "./errors.js";
import type {Deletion, Delivery, Filters} from "./message.js";
import {Reader, type Start, type Step} from "./reader.js";
import {Reporter} from "./reporter.js";
import {callOptionNames} from "./timeout.js";
import type {Gap} from "./values.js";
import {describe, type Json} from "./wire.js";

/** The iteration calls the callbacks in order with the messages, and awaits them. If one throws, so does the loop. */
export interface SubscribeOptions extends Abortable {
  /** Limits only how long `subscribe` takes to open the subscription. It then rejects with UnavailableError. */
  timeoutMs?: number | undefined;
  /** The default is "first". */
  start?: Start | undefined;
  /**
   * Ends the subscription at a seq or a time, which it includes. A Date includes its whole millisecond. "tip" ends the
   * subscription after all that was acknowledged before the call.
   */
  until?: "tip" | bigint | Date | undefined;
  /** Experimental. Selects the messages for which a condition in CEL is true, such as `json.total > 100`. */
  where?: string | undefined;
  /**
   * Experimental. What to do with a message that `where` can't judge, because a value has the wrong type or the payload
   * isn't JSON: leave it out ("skip"), or deliver it ("match"). By default, the loop throws InvalidError before it.
   */
  whereErrors?: "fail" | "skip" | "match" | undefined;
  /** Is called if `where` has failed for every message, as with a misspelled field. The default calls console.warn. */
  onWarning?: ((text: string) => unknown) | undefined;
  /** Identifies the subscription in the console. Its lag counts a message as handled once you ask for the next one. */
  name?: string | undefined;
  /** Is called once, after all messages that were acknowledged before the call. */
  onLive?: (() => unknown) | undefined;
  /** Gets each gap that retention has left. Without it, the loop throws ExpiredError at the first gap. */
  onExpired?: ((gap: Gap) => unknown) | undefined;
  /** Is called instead of `onExpired` for messages that newer ones have replaced. They are never an error. */
  onReplaced?: ((gap: Gap) => unknown) | undefined;
  /** Gets each deletion that overlaps the filters. With or without it, the loop leaves out the deleted messages. */
  onDeleted?: ((deletion: Deletion) => unknown) | undefined;
  /** Makes the loop throw ExpiredError instead of leaving out deleted messages. */
  stopAtDeleted?: boolean | undefined;
}

type Place = Pick<Step, "seq" | "position">;

const optionNames: (keyof SubscribeOptions)[] = [
  "start", "until", "where", "whereErrors", "name", "stopAtDeleted", ...callOptionNames,
  "onWarning", "onLive", "onExpired", "onReplaced", "onDeleted",
];

/**
 * Delivers each matching message once and in order, also if nodes fail. Read it with one `for await` loop. It receives
 * only as fast as that loop runs, and leaving the loop closes it.
 */
export interface Subscription extends AsyncIterable<Delivery> {
  /**
   * Where a new subscription continues after the messages that you have handled. A message counts as handled once the
   * loop asks for the next one. So a timer can save the position at any moment, and a restart never skips a message. To
   * save a state together with the message that you have just applied, or before `break`, use the message's own.
   *
   * It also moves past the messages of other topics, so save it while the loop waits, too. A position that retention
   * has passed can cause a false gap. It stays valid after an error.
   */
  readonly position: string;
  /** The seq of `position`. Use it as `since` in the condition `unchanged`, or inside the loop the message's seq. */
  readonly seq: bigint;
  /**
   * Resolves when you have handled every matching message that was acknowledged before the call. It is the read barrier
   * of a service that keeps its state in memory, and its readiness check. A message counts as handled once the loop
   * asks for the next one, so the loop must be running, and must not await this call. Calls can be concurrent.
   *
   * It waits through failovers, and never succeeds without a leader. It rejects with UnavailableError after
   * `timeoutMs`, ClosedError if the subscription is closed or has failed, InvalidError with `until`, and DeniedError
   * with a user token.
   */
  catchUp(options: Abortable & {timeoutMs: number}): Promise<void>;
  /** Closes the connection. The loop ends without an error, as it does if the client is closed. */
  close(): void;
  [Symbol.asyncIterator](): AsyncIterator<Delivery, void>;
}

/** Something that `using` closes at the end of its block. */
export interface Usable {
  [Symbol.dispose](): void;
}

/** @internal */
export class ResumingSubscription implements Subscription, Usable {
  readonly #closing = new AbortController();
  readonly #stopListening: () => void;
  readonly #steps: AsyncGenerator<Step[], void>;
  readonly #barrier: Barrier;

  // `open` sets these.
  #messages!: AsyncGenerator<Delivery, void>;
  #current!: Place; // after all that the application has handled
  #node!: URL; // of the current connection
  #reporter?: Reporter;

  #batch?: Batch; // the one that is being delivered
  #inHand!: Place; // after the message that the application has received last
  #pendingCalls = 0; // how many calls of `next` wait for #messages

  constructor(private readonly cluster: Cluster, filters: Filters, private readonly options: SubscribeOptions) {
    checkFields(options, optionNames);
    checkFiltersSize([filters].flat());
    this.#barrier = new Barrier(cluster);
    const query = {
      filter: filters,
      until: options.until,
      where: options.where || undefined,
      where_errors: options.whereErrors,
      name: options.name,
      report_live: options.onLive && true,
      report_handled: true,
      allow_gaps: options.onExpired && true,
      stop_at_deleted: options.stopAtDeleted,
    };
    this.#steps = new Reader(query, options.start).steps(cluster, {
      signal: this.#closing.signal,
      onConnected: (node) => (this.#node = node),
    });
    this.#stopListening = onAbort([cluster.closed, options.signal], (reason) => {
      this.#closing.abort(reason);
      queueMicrotask(() => this.close()); // also if no loop is running
    });
  }

  /** The signal applies only until the subscription is open. */
  async open(signal?: AbortSignal): Promise<this> {
    const stopListening = onAbort([signal], (reason) => this.#closing.abort(reason));
    try {
      const steps = (await this.#steps.next()).value as Step[];
      this.#moveTo(steps[0]);
      this.#barrier.stream = {node: this.#node, id: steps[0].opened?.subscription_id};
      this.#messages = this.#deliver(steps);
      return this;
    } catch (error) {
      this.close();
      throw error;
    } finally {
      stopListening();
    }
  }

  get position(): string {
    return this.#current.position;
  }

  get seq(): bigint {
    return this.#current.seq;
  }

  async catchUp(options: Abortable): Promise<void> {
    if (this.options.until !== undefined) {
      throw new InvalidError("a subscription with until can't catch up: read it to its end");
    }
    return this.#barrier.wait(options);
  }

  close(): void {
    this.#stopListening();
    this.#barrier.end("the subscription is closed");
    this.#closing.abort(new ClosedError("the subscription is closed"));
    this.#reporter?.stop();
    void this.#steps.return();
  }

  [Symbol.dispose](): void {
    this.close();
  }

  [Symbol.asyncIterator](): AsyncIterator<Delivery, void> {
    return {
      next: () => this.#next(),
      return: () => {
        this.close(); // the generator alone would first wait for a pending call of next
        return this.#messages.return();
      },
    };
  }

  /** Only the first message of a batch goes through the generator, because resuming a generator is slow. */
  #next(): Promise<IteratorResult<Delivery, void>> {
    const batch = this.#batch;
    if (batch?.hasMore() && this.#pendingCalls === 0 && !this.#closing.signal.aborted) {
      this.#finishMessage();
      return Promise.resolve({value: this.#takeMessage(batch), done: false});
    }

    this.#pendingCalls++;
    return this.#messages.next().finally(() => this.#pendingCalls--);
  }

  #takeMessage(batch: Batch): Delivery {
    const message = batch.take();
    this.#inHand = {seq: message.seq, position: message.position!}; // the application may change the message
    return message;
  }

  /** Moves the position past the last message. That waits for the next call, because a timer may save the position. */
  #finishMessage(): void {
    this.#moveTo(this.#inHand);
    this.#reporter?.handled(this.#inHand.seq);
  }

  #moveTo(place: Place): void {
    this.#current = place;
    this.#barrier.advance(place.seq);
  }

  #followStream(opened: Json): void {
    this.#barrier.stream = {node: this.#node, id: opened.subscription_id};
    this.#reporter?.stop();
    this.#reporter = opened.subscription_id ? new Reporter(this.cluster, this.#node, opened) : undefined;
  }

  async *#deliver(steps: Step[] | void): AsyncGenerator<Delivery, void> {
    const {signal} = this.#closing;
    const {onExpired, onReplaced = onExpired, onDeleted} = this.options;
    const {onWarning = (text: string) => this.cluster.notices.warn(text)} = this.options;
    let {onLive} = this.options;

    try {
      for (; steps; steps = (await this.#steps.next()).value) {
        for (const step of steps) {
          signal.throwIfAborted();
          if (step.opened) this.#followStream(step.opened);
          if (step.warning) await onWarning(step.warning);
          for (const gap of step.gaps) await (gap.cause === "replaced" ? onReplaced : onExpired)?.(gap);
          for (const deletion of step.deletions) await onDeleted?.(deletion);

          this.#batch = step.batch;
          while (step.batch?.hasMore()) {
            signal.throwIfAborted();
            yield this.#takeMessage(step.batch); // meanwhile, #next may take more of the batch
            this.#finishMessage();
          }

          this.#moveTo({seq: step.seq, position: step.position});
          if (step.live) {
            await onLive?.();
            onLive = undefined;
          }
        }
      }
      signal.throwIfAborted();
    } catch (error) {
      const wasClosed = signal.aborted && error instanceof ClosedError;
      if (wasClosed) return;
      this.#barrier.end(`the subscription has failed: ${describe(error)}`, {cause: error});
      throw error;
    } finally {
      this.close();
    }
  }
}
