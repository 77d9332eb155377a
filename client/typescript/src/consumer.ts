import type {Abortable} from "./async.js";
import {checkFields, checkFunction, checkPositive} from "./check.js";
import type {Cluster} from "./cluster.js";
import {InvalidError, RefusedError} from "./errors.js";
import {consumeOptionNames, type ConsumeOptions, type ConsumerStats, type Handler, type Lag} from "./group.js";
import {Member} from "./member.js";
import type {Filters} from "./message.js";
import {Pause} from "./pause.js";
import {checkedCallOptions, withTimeout} from "./timeout.js";

/** The part of a node's answer that `lag` reads. */
interface GroupAnswer {
  lag_error?: string;
  lag?: {
    messages: Record<"estimate" | "low" | "high", number | string>;
    age_seconds: number;
    age_estimated?: boolean;
    stalled_seconds: number;
  };
}

/** A member of a consumer group. Create it with `Client.consumer`. All methods also work before and after `run`. */
export class Consumer {
  readonly #cluster: Cluster;
  readonly #name: string;
  readonly #filters: Filters;
  readonly #options: ConsumeOptions;

  readonly #pause = new Pause();
  readonly #stats: ConsumerStats = {handled: 0, failures: 0, deadLetters: 0};
  readonly #stopping = new AbortController();
  #member?: Member; // only while it runs

  /** @internal */
  constructor(cluster: Cluster, name: string, filters: Filters, options: ConsumeOptions) {
    checkOptions(options);
    this.#cluster = cluster;
    this.#name = name;
    this.#filters = filters;
    this.#options = options;
  }

  /**
   * Joins the group, which it creates if necessary, and works until it is stopped. The messages that the handler
   * returns are stored exactly once. Its other effects can be repeated.
   */
  async run(handler: Handler): Promise<void> {
    checkFunction("handler", handler); // or each message would fail, and become a dead letter
    if (this.#member) throw new InvalidError("the consumer is running already: create one for each call of run");

    const group = {name: this.#name, handler, options: this.#options, pause: this.#pause, stats: this.#stats};
    this.#member = new Member(this.#cluster, group, this.#filters);
    try {
      await this.#member.run([this.#stopping.signal, this.#options.signal]);
    } finally {
      this.#member = undefined;
    }
  }

  /** Stops the consumer for good. `run` finishes the current messages, commits them, and ends within `timeoutMs`. */
  stop(): void {
    this.#stopping.abort();
  }

  /** Starts no further call of the handler until `resume`. Running calls finish, and the member keeps its slots. */
  pause(): void {
    this.#pause.begin();
  }

  resume(): void {
    this.#pause.end();
  }

  get paused(): boolean {
    return this.#pause.ended !== undefined;
  }

  /** The sorted numbers of the slots that this member holds. */
  get slots(): number[] {
    return this.#member?.slots ?? [];
  }

  get stats(): ConsumerStats {
    return {...this.#stats};
  }

  /**
   * Asks the cluster how far the whole group is behind. It rejects with NoGroupError before the group exists, and with
   * RefusedError if the node can't measure the lag, for example because a quota is used up.
   */
  async lag(options?: Abortable): Promise<Lag> {
    const request = {path: "groups/", query: {group: this.#name}};
    const answer = await withTimeout(this.#cluster, checkedCallOptions(options), (signal) => {
      return this.#cluster.ask({...request, signal});
    });

    const {lag, lag_error} = answer as GroupAnswer;
    if (!lag) throw new RefusedError(`the node can't measure the lag: ${lag_error ?? ""}`);

    const {messages, age_seconds, age_estimated, stalled_seconds} = lag;
    return {
      messages: Number(messages.estimate),
      ageMs: 1000 * age_seconds,
      stalledMs: 1000 * stalled_seconds,
      exact: messages.low === messages.high && !age_estimated,
    };
  }
}

function checkOptions(options: ConsumeOptions): void {
  checkFields(options, consumeOptionNames);
  const {attempts, deadLetter, deadLetterAfterMs, timeoutMs} = options;
  checkPositive({attempts, timeoutMs});
  if (deadLetterAfterMs !== 0) checkPositive({deadLetterAfterMs});

  for (const name of ["attempts", "deadLetterAfterMs"] as const) {
    if (options[name] !== undefined && !deadLetter) {
      throw new InvalidError(`${name} has no effect without deadLetter: set both, or neither`);
    }
  }
}
