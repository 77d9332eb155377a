// Cancellation and timers.

/** The options that all calls have. */
export interface Abortable {
  /** Ends the call, which then rejects with the signal's reason. */
  signal?: AbortSignal | undefined;
  /**
   * Limits the whole call, with its retries. It then rejects with UnavailableError, or with UncertainError if its
   * messages may be stored. By default, only the client's `giveUpAfterMs` applies.
   */
  timeoutMs?: number | undefined;
}

// `using` needs these symbols. Older compilers and settings of `lib` lack them.
declare global {
  interface SymbolConstructor {
    readonly dispose: unique symbol;
    readonly asyncDispose: unique symbol;
  }
}

/** It is a number in browsers, and an object in Node.js. */
export type Timer = ReturnType<typeof setTimeout>;

/** Signals of which any one ends an operation. */
export type Signals = readonly (AbortSignal | undefined)[];

// All operations on a signal share one listener, because Node.js warns of a leak at the eleventh.
const callbacks = new WeakMap<AbortSignal, Set<(reason: unknown) => void>>();

function dispatch(this: AbortSignal): void {
  callbacks.get(this)?.forEach((callback) => callback(this.reason));
}

/** Calls back for each signal that is or gets aborted. It returns a function that stops listening. */
export function onAbort(signals: Signals, callback: (reason: unknown) => void): () => void {
  for (const signal of signals) {
    if (signal?.aborted) {
      callback(signal.reason);
    } else if (signal) {
      const all = callbacks.get(signal) ?? new Set();
      if (all.size === 0) signal.addEventListener("abort", dispatch);
      callbacks.set(signal, all.add(callback));
    }
  }

  return () => {
    for (const signal of signals) {
      const remaining = signal && callbacks.get(signal);
      remaining?.delete(callback);
      if (remaining?.size === 0) signal?.removeEventListener("abort", dispatch);
    }
  };
}

export function throwIfAborted(signals: Signals): void {
  for (const signal of signals) {
    if (signal?.aborted) throw signal.reason;
  }
}

/** Waits for a promise, but rejects as soon as a signal is aborted. The promise's work continues. */
export function abortable<T>(promise: Promise<T>, signals: Signals): Promise<T> {
  let stopListening: () => void;
  return new Promise<T>((resolve, reject) => {
    stopListening = onAbort(signals, reject);
    promise.then(resolve, reject);
  }).finally(() => stopListening());
}

export function sleep(ms: number, signals: Signals = []): Promise<void> {
  let timer: Timer;
  const elapsed = new Promise<void>((resolve) => (timer = setTimeout(resolve, ms)));
  return abortable(elapsed, signals).finally(() => clearTimeout(timer));
}

// Node.js can run one timer after another without reading its sockets in between. Browsers have no setImmediate.
const afterPendingEvents: (callback: () => void) => void = Reflect.get(globalThis, "setImmediate") ?? setTimeout;

const timeSliceMs = 50;
let timeSlice: {began: number; ended: Promise<void>} | undefined;

/**
 * Returns a promise if the callers have kept the event loop busy for too long. Wait for it, and then ask again.
 *
 * Handlers that never wait would keep commits and renewals from running. All slots share one time slice: if each of
 * 256 slots had its own 50 ms, the rest of the program would wait for 13 s.
 */
export function yieldIfBusy(): Promise<void> | undefined {
  timeSlice ??= {
    began: performance.now(),
    ended: new Promise<void>((resolve) => afterPendingEvents(resolve)).then(() => (timeSlice = undefined)),
  };
  return performance.now() - timeSlice.began > timeSliceMs ? timeSlice.ended : undefined;
}

/** Something has been silent for too long. */
export class Stalled extends Error {}

/** A wait has reached its time limit. */
export class TimedOut extends Stalled {}

export const maxTimerMs = 2 ** 31 - 1; // a longer timer fires at once

/** Starts a timer that doesn't keep the process alive. */
export function backgroundTimer(callback: () => void, ms: number): Timer {
  const timer = setTimeout(callback, Math.min(Math.max(ms, 0), maxTimerMs));
  Object(timer).unref?.(); // only Node.js has it
  return timer;
}

/**
 * Waits for a promise, but rejects with TimedOut after `ms`.
 *
 * If the program blocks the event loop, or the computer sleeps, a timer can fire before an answer that has long
 * arrived is read. So the last tenth of the time has a second timer, and the answer is read between the two.
 */
export function unlessStalled<T>(promise: Promise<T>, ms: number): Promise<T> {
  let timer: Timer;
  return new Promise<T>((resolve, reject) => {
    const fail = () => reject(new TimedOut(`no answer for ${Math.round(ms)} ms`));
    timer = setTimeout(() => (timer = setTimeout(fail, 0.1 * ms)), Math.min(0.9 * ms, maxTimerMs));
    promise.then(resolve, reject);
  }).finally(() => clearTimeout(timer));
}

/** The pauses between retries. They grow slowly enough to notice the end of an election soon, and have jitter. */
export class Backoff {
  #longestMs = 50;

  nextMs(): number {
    const ms = this.#longestMs * (0.5 + Math.random() / 2);
    this.#longestMs = Math.min(1.25 * this.#longestMs, 2000);
    return ms;
  }
}
