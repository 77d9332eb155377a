// Decides when a failing message becomes a dead letter. A count of attempts can't tell a bad message from a database
// that is away, because both fail each time. So the handler says which it is, or time does.

import {PermanentError, TemporaryError, UnavailableError, UncertainError} from "./errors.js";
import type {Group} from "./group.js";

export const defaultAttempts = 3;
const defaultDeadLetterAfterMs = 300_000; // it outlasts the restart or the failover of a database
const maxCauses = 100; // a chain of causes can be a cycle

// The errors that say whether the message is to blame. The last two mean that the handler's call has met an outage.
const marks = [PermanentError, TemporaryError, UnavailableError, UncertainError];

/** The failed attempts of one message that may become a dead letter. */
export class Streak {
  readonly #group: Group;
  readonly #isLetter: boolean;
  #since?: number; // the first failure, or the first after the last pause or temporary error

  /** `isLetter` says that the message is the retry of a dead letter. */
  constructor(group: Group, isLetter: boolean) {
    this.#group = group;
    this.#isLetter = isLetter;
  }

  /** Notes a failed attempt, and reports whether the message becomes a dead letter. */
  givesUp(error: unknown, attempt: number): boolean {
    const {options, pause} = this.#group;
    const now = performance.now();
    if (this.#since === undefined || pause.happenedSince(this.#since)) this.#since = now;

    const mark = findMark(error);
    if (mark instanceof PermanentError) return true;
    if (mark) {
      this.#since = undefined; // or the first other error after a long outage would make a dead letter
      return false;
    }

    // Fewer attempts than by default ask to give up quickly. A letter is out of order already, and holds up others.
    const {attempts = defaultAttempts} = options;
    const {deadLetterAfterMs = attempts < defaultAttempts ? 0 : defaultDeadLetterAfterMs} = options;
    return attempt >= attempts && (this.#isLetter || now - this.#since >= deadLetterAfterMs);
  }
}

/** Returns the outermost mark among an error and its causes. */
function findMark(error: unknown): Error | undefined {
  try {
    for (let i = 0; error && i < maxCauses; i++) {
      const isForgotten = (error as UncertainError).code === "OUTCOME_FORGOTTEN"; // that is an answer, and stays
      if (!isForgotten && marks.some((mark) => error instanceof mark)) return error as Error;
      error = (error as Error).cause;
    }
  } catch {
    // A getter or a proxy has thrown, so the chain ends here.
  }
  return undefined;
}
