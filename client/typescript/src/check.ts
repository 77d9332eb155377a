// Checks of arguments, for callers without a compiler. They cover the mistakes that a node can't see: for example, a
// misspelled condition would never be sent, and the message would be stored without it.

import {InvalidError} from "./errors.js";

/** Throws InvalidError unless `object` has only the known fields. To leave one out, it must be undefined, not null. */
export function checkFields<T extends object>(object: T, known: readonly (keyof T & string)[]): void {
  const isObject = Object.prototype.toString.call(object) === "[object Object]"; // and no list, promise or signal
  if (!isObject) throw new InvalidError(`an argument has the wrong type: pass an object with ${known.join(", ")}`);

  for (const name of Object.keys(object) as (keyof T & string)[]) {
    if (!known.includes(name)) throw new InvalidError(`unknown field ${name}: use ${known.join(", ")}`);

    const value: unknown = object[name];
    if (value === undefined) continue;
    if (value === null) throw new InvalidError(`${name} is null: pass a value, or undefined`);
    if (name.startsWith("on")) checkFunction(name, value);
    if (name === "signal" && !(value as AbortSignal).addEventListener) {
      throw new InvalidError("signal has the wrong type: pass an AbortSignal, such as controller.signal");
    }
  }
}

export function checkFunction(name: string, value: unknown): void {
  if (typeof value !== "function") throw new InvalidError(`${name} has the wrong type: pass a function`);
}

/** Throws InvalidError unless each of the options is undefined, or a number above 0. */
export function checkPositive(options: Record<string, number | undefined>): void {
  for (const [name, value] of Object.entries(options)) {
    const isValid = value === undefined || (typeof value === "number" && value > 0);
    if (!isValid) throw new InvalidError(`${name} is the ${typeof value} ${value}: pass a number above 0`);
  }
}

/** Returns a seq or a producer's number. BigInt alone would accept a rounded number, and turn "" and false into 0n. */
export function checkedInteger(name: string, value: bigint, min = 0n): bigint {
  const isExact = typeof value === "number" ? Number.isSafeInteger(value) : /^\d+$/.test(String(value));
  if (!isExact || BigInt(value) < min) throw new InvalidError(`${name} is invalid: pass a bigint of at least ${min}`);
  return BigInt(value);
}

/** Refuses filters that are too large for a subscription. All clients have these limits. */
export function checkFiltersSize(filters: readonly string[]): void {
  const size = new TextEncoder().encode(filters.join("")).length;
  if (filters.length > 10_000 || size > 1 << 20) {
    throw new InvalidError(`there are ${filters.length} filters with ${size} bytes, but a subscription can have ` +
      "at most 10,000 filters with 1 MiB in total: use wildcards, or several subscriptions");
  }
}
