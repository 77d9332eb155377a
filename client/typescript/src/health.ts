// The state of a client's connection.

import {backgroundTimer, type Timer} from "./async.js";
import type {Nodes} from "./nodes.js";

/** "connected" means that a node is ready, and "connecting" that the client doesn't know yet. */
export type State = "connecting" | "connected" | "disconnected" | "closed";

const pauseMs = 1000;

/**
 * Asks the nodes whether one of them is ready, so that the state is also true for an idle client. It starts only when
 * the application shows interest, because a crowd of browsers must not pay for it.
 */
export class Health {
  /** A call has succeeded, and no node has failed since. That decides the state until the first check has ended. */
  wasServed = false;

  readonly #nodes: Nodes;
  readonly #isReady: (node: URL) => Promise<boolean>;
  readonly #onState?: (state: State) => unknown;

  #state: State = "connecting";
  #hasStarted = false;
  #lastReady?: URL;
  #timer?: Timer;

  /** `isReady` never rejects. */
  constructor(nodes: Nodes, isReady: (node: URL) => Promise<boolean>, onState?: (state: State) => unknown) {
    this.#nodes = nodes;
    this.#isReady = isReady;
    this.#onState = onState;
    if (onState) this.#start();
  }

  get state(): State {
    this.#start();
    return this.#state === "connecting" && this.wasServed ? "connected" : this.#state;
  }

  close(): void {
    this.#set("closed");
    clearTimeout(this.#timer);
  }

  #start(): void {
    if (this.#hasStarted || this.#state === "closed") return;
    this.#hasStarted = true;
    queueMicrotask(() => void this.#check()); // after `dial` has returned, because a token function may use the client
  }

  async #check(): Promise<void> {
    this.#lastReady = await this.#findReady();
    if (this.#state === "closed") return;

    this.#set(this.#lastReady ? "connected" : "disconnected");
    this.#timer = backgroundTimer(() => void this.#check(), pauseMs);
  }

  async #findReady(): Promise<URL | undefined> {
    const {shared, spares} = this.#nodes;
    const first = this.#lastReady ?? shared[0];
    if (await this.#isReady(first)) return first;

    for (const node of [...shared, ...spares]) {
      if (node !== first && (await this.#isReady(node))) return node;
    }
    return undefined;
  }

  #set(state: State): void {
    if (state === this.#state) return;
    this.#state = state;

    Promise.resolve(state)
      .then(this.#onState)
      .catch((error: unknown) => console.warn("chorale:", "onState has failed:", error));
  }
}
