// A member of a consumer group. It joins without messages, and each lease subscribes to its own slot. Otherwise a
// request to renew or release a lease would wait behind the backlog.

import {onAbort, type Signals, unlessStalled} from "./async.js";
import type {Cluster} from "./cluster.js";
import {UncertainError} from "./errors.js";
import type {Group} from "./group.js";
import {Lease} from "./lease.js";
import {decodeMessage, type Filters} from "./message.js";
import {encodeStart} from "./reader.js";
import {type Json, type Query, randomId} from "./wire.js";

export class Member {
  readonly #id = randomId(8);
  readonly #leases = new Map<number, Lease>(); // by slot
  #hasJoined = false;

  readonly #stopping = new AbortController(); // finish the current messages, and commit
  readonly #leaving = new AbortController(); // end the join, which frees the slots
  readonly #errors: unknown[] = [];

  constructor(private readonly cluster: Cluster, private readonly group: Group, private readonly filters: Filters) {}

  get slots(): number[] {
    return [...this.#leases.keys()].sort((a, b) => a - b);
  }

  /** Works until one of the signals is aborted, or an error ends the member. */
  async run(signals: Signals): Promise<void> {
    const {timeoutMs = 10_000} = this.group.options;
    if (signals.some((signal) => signal?.aborted)) return;

    const stopListening = onAbort(signals, () => this.#stopping.abort());
    this.#stayJoined().catch((error) => this.#fail(error));
    await new Promise((resolve) => onAbort([this.#stopping.signal], resolve));
    stopListening();

    const leases = [...this.#leases.values()];
    for (const lease of leases) lease.finish();
    await unlessStalled(Promise.allSettled(leases.map(({done}) => done)), timeoutMs).catch(() => {
      this.#fail(new UncertainError("a handler or a commit didn't end in time: the next member may repeat messages"));
    });

    for (const lease of leases) lease.cancel();
    this.#leaving.abort();
    if (this.#errors.length > 0) throw this.#errors[0];
  }

  #fail(error: unknown): void {
    this.#errors.push(error);
    this.#stopping.abort();
  }

  async #stayJoined(): Promise<void> {
    const request = {path: "join/", query: () => this.#joinQuery(), body: "", signal: this.#leaving.signal};
    for await (const events of this.cluster.stream(request)) {
      this.#hasJoined = true;
      for (const event of events) this.#take(event);
    }
  }

  #joinQuery(): Query {
    const {name, options} = this.group;
    return {
      group: name,
      filter: this.filters,
      slots: options.slots,
      key_levels: options.keyLevels,
      ...encodeStart(options.start),
      member: options.member,
      member_id: this.#id,
      timeout: options.timeoutMs && `${options.timeoutMs}ms`,
      dead_letter: options.deadLetter,
      deletions: options.onDeleted && true,
      deliver: false,
      again: this.#hasJoined, // a failover must not create a deleted group again
      leases: Array.from(this.#leases, ([slot, lease]) => `${slot}:${lease.token}`).join(",") || undefined,
    };
  }

  #take(event: Json): void {
    const lease = this.#leases.get(event.slot);
    if (event.event === "leased") {
      lease?.cancel();
      if (!this.#stopping.signal.aborted) void this.#hold(new Lease(this.cluster, this.group, event));
      return;
    }
    if (lease?.token !== BigInt(event.lease ?? 0)) return;

    switch (event.event) {
      case "renew":
        return lease.renew();
      case "release":
        return lease.release();
      case "retry":
        return lease.retryLetter(BigInt(event.letter), decodeMessage(event.input));
      case "lost":
        return lease.cancel();
    }
  }

  /** Lists a lease until its work has ended. */
  async #hold(lease: Lease): Promise<void> {
    this.#leases.set(lease.slot, lease);
    await lease.done.catch((error) => this.#fail(error));
    if (this.#leases.get(lease.slot) === lease) this.#leases.delete(lease.slot);
  }
}
