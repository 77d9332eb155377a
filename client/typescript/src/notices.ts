import type {Timer} from "./async.js";
import type {Options, Wait} from "./options.js";

const briefWaitMs = 3000; // a shorter wait, such as for an election, isn't logged
const logIntervalMs = 60_000;
const maxWarningsPerInterval = 5;

/** Tells the application why a client waits. Without a callback it logs, but rarely, however many calls wait. */
export class Notices {
  readonly #waits = new Map<object, Wait>(); // by request
  #reported?: Wait;
  #logTimer?: Timer; // runs only while a request waits
  #waitLoggedAt = -Infinity;

  readonly #warnings = new Set<string>(); // those that were logged since #warningsSince
  #warningsSince = -Infinity;

  constructor(private readonly onWait: Options["onWait"]) {}

  /** Records why a request waits, or that it no longer does. */
  setWait(request: object, wait: Wait | undefined): void {
    if (wait) {
      this.#waits.set(request, wait);
    } else if (!this.#waits.delete(request)) {
      return;
    }

    if (this.onWait) {
      this.#reportChange(this.onWait);
    } else if (this.#waits.size === 0) {
      clearTimeout(this.#logTimer);
      this.#logTimer = undefined;
    } else if (this.#logTimer === undefined) {
      this.#logLater();
    }
  }

  /** Returns why the client waits at the moment, if it knows. */
  get cause(): Error | undefined {
    return this.#worstWait()?.error;
  }

  /** Logs a node's warning, unless it or too many others were logged recently. */
  warn(text: string): void {
    if (performance.now() - this.#warningsSince >= logIntervalMs) {
      this.#warnings.clear();
      this.#warningsSince = performance.now();
    }
    if (this.#warnings.has(text) || this.#warnings.size >= maxWarningsPerInterval) return;

    this.#warnings.add(text);
    console.warn("chorale:", text);
  }

  #reportChange(onWait: (wait: Wait | undefined) => void): void {
    const worst = this.#worstWait();
    const isSame = worst?.reason === this.#reported?.reason && worst?.error.message === this.#reported?.error.message;
    if (isSame) return;

    this.#reported = worst;
    queueMicrotask(() => onWait(worst)); // its exception must not become the outcome of a call
  }

  #logLater(): void {
    const delayMs = Math.max(briefWaitMs, this.#waitLoggedAt + logIntervalMs - performance.now());
    this.#logTimer = setTimeout(() => {
      const {reason, error} = this.#worstWait()!;
      console.warn("chorale:", `waiting (${reason}): ${error.message}`);
      this.#waitLoggedAt = performance.now();
      this.#logLater();
    }, delayMs);
  }

  #worstWait(): Wait | undefined {
    const waits = [...this.#waits.values()];
    return waits.find(({reason}) => reason !== "quota") ?? waits.at(0);
  }
}
