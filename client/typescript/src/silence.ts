// Tells a silent node from a busy one. client/DESIGN.md has the rule and its reasons.
//
// If a node owes an answer and sends nothing, the client pings it. If the ping gets no answer while another node, the
// witness, does answer, the node is silent, and everything on it fails over. None of that belongs to a call, so it goes
// on after an abort.

import {backgroundTimer, Stalled} from "./async.js";
import type {Nodes} from "./nodes.js";

const confirmMs = 250; // how long a call waits for a ping before it passes over the node
const keepAliveMs = 1000;

interface Ping {
  began: number;
  ended: boolean;
  done: Promise<unknown>;
}

/** What the client knows about one node. The times are from `performance.now`. */
class State {
  heardAt = -Infinity;
  /** Since when the client expects something, and has heard nothing. */
  owesSince?: number;
  silent = false;
  watched = false;
  ping?: Ping;
  /** Each function ends one wait for the node. The value says when that wait began. */
  readonly waits = new Map<(error: Stalled) => void, number>();
  #extra = {ms: 0, until: 0};

  /** How much longer each step of the rule takes, because the node was slow to answer a ping. */
  get extraMs(): number {
    return performance.now() < this.#extra.until ? this.#extra.ms : 0;
  }

  extend(ms: number): void {
    if (ms >= this.extraMs) this.#extra = {ms, until: performance.now() + 5 * ms};
  }
}

export class Silence {
  /** From the last sign of life to the ping. */
  readonly #quietMs: number;
  /** From the ping to asking a witness, and from its answer to leaving the node. */
  readonly #stepMs: number;
  /** What a slow node can gain for each step. */
  readonly #maxExtraMs: number;
  /** The limit for a ping, and for a keep-alive that is due. */
  readonly deadMs: number;
  readonly streamTimeoutMs: number;
  /** The limit for an answer, because a ping says nothing about another connection. */
  readonly lostMs: number;

  readonly #states = new Map<URL, State>();
  #refusedAt = -Infinity;

  /** `sendPing` never rejects. Its answer must be passed to `hear`, like all others. */
  constructor(stallTimeoutMs: number, readonly nodes: Nodes, readonly sendPing: (node: URL) => Promise<unknown>) {
    this.#quietMs = stallTimeoutMs / 2;
    this.#stepMs = stallTimeoutMs / 4;
    this.#maxExtraMs = 3 * stallTimeoutMs;
    this.deadMs = 3 * stallTimeoutMs;
    this.streamTimeoutMs = keepAliveMs + this.deadMs;
    this.lostMs = 12 * stallTimeoutMs;
  }

  /** Waits for something that a node owes. It rejects with Stalled if the node turns out to be silent. */
  expect<T>(node: URL, part: Promise<T>): Promise<T> {
    const state = this.#state(node);
    state.owesSince ??= performance.now();
    if (!state.watched) void this.#watch(node);

    return new Promise((resolve, reject) => {
      const remove = () => state.waits.delete(reject);
      state.waits.set(reject, performance.now());
      part.then(remove, remove);
      part.then(resolve, reject);
    });
  }

  /** Notes a sign of life. */
  hear(node: URL): void {
    const state = this.#state(node);
    state.heardAt = performance.now();
    state.owesSince = state.waits.size > 0 ? state.heardAt : undefined;
    state.silent = false;
  }

  heardWithin(node: URL, ms: number): boolean {
    return performance.now() - this.#state(node).heardAt < ms;
  }

  /** Notes that a request has failed, so the node no longer owes its answer. */
  settle(node: URL): void {
    const state = this.#state(node);
    if (state.waits.size === 0) state.owesSince = undefined;
  }

  /** Notes that a node can't serve. The cause may be a silent leader, so the others must be confirmed. */
  refused(node: URL): void {
    this.#refusedAt = this.#state(node).heardAt;
  }

  /** Reports whether a node may be silent, so that a call must `confirm` it first. */
  isDoubtful(node: URL): boolean {
    const {silent, heardAt, ping} = this.#state(node);
    const now = performance.now();
    const afterRefusal = heardAt < this.#refusedAt;
    // One ping serves all refusals of an election. Otherwise a distant node would never count as confirmed.
    const confirmed = ping?.ended && now - ping.began < 4 * this.#quietMs;
    return silent || (afterRefusal && !confirmed);
  }

  /** Pings a node, and reports whether a call may go there. If the ping fails, the call finds out why just as fast. */
  async confirm(node: URL): Promise<boolean> {
    const ping = this.#ping(node);
    const leftMs = ping.began + confirmMs - performance.now();
    if (leftMs > 0) await Promise.race([ping.done, pause(leftMs)]);
    return ping.ended;
  }

  /** Reports whether a node that isn't confirmed has had enough time, and so counts as tried. */
  ignoresPing(node: URL): boolean {
    return performance.now() - this.#state(node).ping!.began >= this.#quietMs;
  }

  #state(node: URL): State {
    if (!this.#states.has(node)) this.#states.set(node, new State());
    return this.#states.get(node)!;
  }

  /** Returns the node's pending ping, or a new one. */
  #ping(node: URL): Ping {
    const state = this.#state(node);
    if (state.ping && !state.ping.ended) return state.ping;

    const done = this.sendPing(node).then(() => (ping.ended = true));
    const ping: Ping = {began: performance.now(), ended: false, done};
    state.ping = ping;
    return ping;
  }

  /** Runs while the node owes something. */
  async #watch(node: URL): Promise<void> {
    const state = this.#state(node);
    state.watched = true;

    while (state.owesSince !== undefined) {
      const since = state.owesSince;
      const stillOwes = () => state.owesSince === since;
      const untilPingMs = this.#pingAt(state, since) - performance.now();
      if (untilPingMs > 0) {
        await pause(Math.min(untilPingMs, this.#quietMs));
        continue;
      }

      const hasWitness = this.nodes.all.length > 1; // a lookup can add one during the wait
      if (!hasWitness) {
        await pause(this.#quietMs);
      } else if (await this.#isSilent(node, stillOwes)) {
        state.silent = true;
        this.nodes.failed(node);
        state.waits.forEach((_, end) => end(new Stalled("it is silent, while another node answers")));
        state.waits.clear();
      }
      if (stillOwes()) this.settle(node);
    }
    state.watched = false;
  }

  /** The longer the calls have been waiting for a node that answers, the rarer its pings are. */
  #pingAt(state: State, owesSince: number): number {
    const newestWait = [...state.waits.values()].at(-1) ?? owesSince;
    const queuedMs = Math.min(owesSince - newestWait, this.deadMs);
    return owesSince + Math.max(this.#quietMs, queuedMs) + state.extraMs;
  }

  /** Pings a node, and asks a witness if the answer is late. */
  async #isSilent(node: URL, stillOwes: () => boolean): Promise<boolean> {
    const state = this.#state(node);
    const stepMs = this.#stepMs + state.extraMs;
    void this.#timePing(node).then((tookMs) => state.extend(Math.min(2 * tookMs, this.#maxExtraMs)));
    await pause(stepMs);

    // One witness at a time, because in a crowd each new connection makes things worse.
    const witnesses = [...this.nodes.shared, ...this.nodes.spares].filter((other) => other !== node);
    witnesses.sort((a, b) => Number(this.#state(a).silent) - Number(this.#state(b).silent));
    const answers: Promise<number>[] = [];
    // The limit counts from the last witness, because one step of a slow node can be longer than `deadMs`.
    let giveUpAt = Infinity;
    while (stillOwes() && performance.now() < giveUpAt) {
      const witness = witnesses.shift();
      if (witness) answers.push(this.#timePing(witness));
      if (witness && witnesses.length === 0) giveUpAt = performance.now() + this.deadMs;

      const tookMs = await Promise.race([...answers, pause(Math.min(2 * stepMs, giveUpAt - performance.now()))]);
      if (typeof tookMs === "number") {
        if (stillOwes()) this.#ping(node); // an outage of the client's network may have outlasted the first ping
        await pause(Math.max(stepMs, tookMs)); // if the witness was slow, the node gets as long again
        await pause(1); // a program that has blocked its event loop must first read what has arrived
        return stillOwes();
      }
    }
    return false;
  }

  /** Resolves to the time that a node took to answer, or never. */
  #timePing(node: URL): Promise<number> {
    const began = performance.now();
    return new Promise((resolve) => {
      void this.#ping(node).done.then(() => this.#state(node).heardAt >= began && resolve(performance.now() - began));
    });
  }
}

function pause(ms: number): Promise<void> {
  return new Promise((resolve) => backgroundTimer(resolve, ms));
}
