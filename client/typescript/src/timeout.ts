// The time limit of a whole call.

import {type Abortable, maxTimerMs, onAbort} from "./async.js";
import {checkFields, checkPositive} from "./check.js";
import type {Cluster} from "./cluster.js";
import {UnavailableError} from "./errors.js";

/** The names of the options that all calls have. */
export const callOptionNames = ["signal", "timeoutMs"] as const;

/** A call has reached its `timeoutMs`. A publish that was sent rejects with UncertainError instead. */
export class CallTimedOut extends UnavailableError {}

type Call<T> = (signal?: AbortSignal) => Promise<T>;

/** Runs a call with a signal that also ends it after `timeoutMs`. */
export function withTimeout<T>(cluster: Cluster, options: Abortable, call: Call<T>): Promise<T> {
  const {signal, timeoutMs} = options;
  return timeoutMs === undefined ? call(signal) : runUntil(cluster, timeoutMs, signal, call);
}

async function runUntil<T>(cluster: Cluster, ms: number, signal: AbortSignal | undefined, call: Call<T>) {
  checkPositive({timeoutMs: ms});
  const ending = new AbortController();
  const stopListening = onAbort([signal], (reason) => ending.abort(reason));
  const expire = () => {
    const {cause} = cluster.notices;
    const why = cause ? `: ${cause.message}` : "";
    ending.abort(new CallTimedOut(`the call didn't end within ${ms} ms${why}`));
  };
  const timer = ms <= maxTimerMs ? setTimeout(expire, ms) : undefined;

  try {
    return await call(ending.signal);
  } finally {
    clearTimeout(timer);
    stopListening();
  }
}

/** Checks the options of a call that has no others. */
export function checkedCallOptions(options: Abortable = {}): Abortable {
  checkFields(options, callOptionNames);
  checkPositive({timeoutMs: options.timeoutMs});
  return options;
}
