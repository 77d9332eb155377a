// The time limit of a whole call.

import {type Abortable, maxTimerMs, onAbort} from "./async.js";
import {checkFields, checkPositive} from "./check.js";
import {UnavailableError} from "./errors.js";

/** The names of the options that all calls have. */
export const callOptionNames = ["signal", "timeoutMs"] as const;

/** A call has reached its `timeoutMs`. A publish that was sent rejects with UncertainError instead. */
export class CallTimedOut extends UnavailableError {}

/** Runs a call with a signal that also ends it after `timeoutMs`. */
export function withTimeout<T>(options: Abortable, call: (signal?: AbortSignal) => Promise<T>): Promise<T> {
  const {signal, timeoutMs} = options;
  return timeoutMs === undefined ? call(signal) : runUntil(timeoutMs, signal, call);
}

async function runUntil<T>(ms: number, signal: AbortSignal | undefined, call: (signal: AbortSignal) => Promise<T>) {
  checkPositive({timeoutMs: ms});
  const ending = new AbortController();
  const stopListening = onAbort([signal], (reason) => ending.abort(reason));
  const expire = () => ending.abort(new CallTimedOut(`the call didn't end within ${ms} ms`));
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
  return options;
}
