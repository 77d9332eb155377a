import {abortable, type Signals, unlessStalled} from "./async.js";
import {DeniedError, InvalidError} from "./errors.js";
import type {Options} from "./options.js";

/** Holds the current token, and gets a new one from the application when a node has refused it. */
export class Tokens {
  /** It is empty if the client has no token, and undefined if `renew` must get one. */
  current?: string;
  readonly #source?: () => string | Promise<string>;
  #renewal?: Promise<string>;

  constructor(token: Options["token"]) {
    if (typeof token === "function") {
      this.#source = token;
    } else {
      this.current = token ? checked(token) : "";
    }
  }

  /** Calls the application's function. Concurrent requests share the call, unless it hangs. */
  async renew(timeoutMs: number, signals: Signals): Promise<string> {
    const renewal = (this.#renewal ??= this.#callSource());
    try {
      return await unlessStalled(abortable(renewal, signals), timeoutMs);
    } finally {
      if (this.#renewal === renewal) this.#renewal = undefined;
    }
  }

  /** Forgets a token that a node has refused, and reports whether there can be another one. */
  discard(token: string): boolean {
    if (!this.#source) return false;
    if (this.current === token) this.current = undefined; // otherwise another request has renewed it
    return true;
  }

  async #callSource(): Promise<string> {
    // An empty text may be a file that is being replaced, but another type is a mistake that no retry corrects.
    const token: unknown = await this.#source?.();
    if (typeof token !== "string") {
      throw new DeniedError(`the token function has returned the type ${typeof token}: return a string`);
    }

    this.current = checked(token);
    return this.current;
  }
}

function checked(token: unknown): string {
  if (typeof token === "string" && /^[!-~]+$/.test(token.trim())) return token.trim();
  throw new InvalidError("the token must be a string of printable ASCII characters, without spaces");
}
