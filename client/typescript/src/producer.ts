// Numbers, instances and fencing; see raftfsm/DESIGN.md.

import type {Signals} from "./async.js";
import type {Cluster, Request} from "./cluster.js";
import {ClosedError, InvalidError, ProducerError, UncertainError} from "./errors.js";
import type {Ack, Bytes} from "./values.js";
import {decodeError, describe, type Json, randomId} from "./wire.js";

export type Outcome = Ack | Error;

/** The atomic batches of one request. */
export interface Load {
  body: Bytes;
  /** The number of messages in each batch. */
  sizes: readonly number[];
  /** Is called just before an attempt. It can change the load, unless that is still taken, or throw to end the call. */
  take(): void;
  /** Is called if no attempt so far has taken effect. */
  putBack(): void;
}

/**
 * Numbers requests, so that the cluster recognizes a retry. It allows one call at a time.
 *
 * A request without an answer may still be stored later. Say that the client gives up on number 7. It can't use 7 or
 * 8 for the next message, because either may be wrong. So it opens a higher instance of the producer. The cluster then
 * refuses the old request, and says which number was the last.
 */
export class Producer {
  #name: string;
  #instance = 0n;
  #nextNumber: bigint;
  #isOpen: boolean; // if false, #instance must be opened before the next request
  #inherited?: bigint; // the last number of earlier publishers
  #failure?: Error; // that has ended the producer

  constructor(
    private readonly cluster: Cluster,
    private readonly endedBy: Signals,
    private readonly givenName?: string,
    private readonly firstNumber?: bigint,
  ) {
    if (givenName !== undefined && !/^[!-~]{1,255}$/.test(givenName)) {
      throw new InvalidError("a producer's name must have 1 to 255 printable ASCII characters, and no spaces");
    }
    if (firstNumber !== undefined && !givenName) throw new InvalidError("firstNumber needs a producer: name one");

    this.#name = givenName ?? randomId(16);
    this.#nextNumber = firstNumber ?? 1n;
    this.#isOpen = !givenName; // a random name has no earlier instances
    this.#inherited = givenName ? undefined : 0n;
  }

  /** Fences earlier instances if necessary, and returns the last number of earlier publishers. */
  async open(signal?: AbortSignal): Promise<bigint> {
    if (this.#failure) throw this.#failure;
    if (!this.#isOpen) await this.#openInstance(signal);
    return this.#inherited!;
  }

  get isNamed(): boolean {
    return this.givenName !== undefined;
  }

  /** The error that has ended the producer, if any. */
  get failure(): Error | undefined {
    return this.#failure;
  }

  /** Ends a named producer, because a message that it was given has taken no number, or may have taken none. */
  endIfNamed(cause: unknown): void {
    if (this.isNamed) this.#failure ??= cause instanceof ProducerError ? cause : endedAt(cause);
  }

  /** Returns an outcome for each atomic batch. If it throws anything but UncertainError, nothing was stored. */
  async send(load: Load, signal?: AbortSignal): Promise<Outcome[]> {
    await this.open(signal);
    const number = this.#nextNumber;
    const headers = {
      "Chorale-Producer": this.#name,
      "Chorale-Instance": String(this.#instance),
      "Chorale-Number": String(number),
    };
    const {endedBy} = this;
    const isComplete = ({outcomes}: Json) => {
      return outcomes?.reduce((sum: number, {count}: Json) => sum + count, 0) === load.sizes.length;
    };
    const request: Request = {path: "messages", query: {}, headers, body: load.body, signal, endedBy, isComplete};
    request.onNoEffect = load.putBack;
    request.onAttempt = () => {
      load.take();
      request.body = load.body;
    };

    let answer;
    try {
      answer = await this.cluster.call(request);
    } catch (error) {
      throw request.uncertain ? this.#giveUp(error) : error;
    }

    const {head, lines, error} = answer;
    const nextNumber = head.header("chorale-next-number");
    if (nextNumber && !error) {
      this.#nextNumber = BigInt(nextNumber);
      return decodeOutcomes(lines[0].outcomes, load.sizes);
    }
    if (!error) throw this.#giveUp(new Error("the answer lacks Chorale-Next-Number: let your proxy pass this header"));

    // The refusal says nothing about an earlier attempt: the token may have lost a right in between.
    if (request.uncertain && (error instanceof ProducerError || !(await this.#provesUnused(number)))) {
      throw this.#giveUp(error);
    }
    if (!(error instanceof ProducerError) || this.isNamed) throw error;

    this.#startOver();
    const wasIdleTooLong = error.code === "PRODUCER_UNKNOWN" && number > 1n;
    if (wasIdleTooLong) return this.send(load, signal);
    throw error;
  }

  /** Opens #instance, and returns the producer's last number. */
  async #openInstance(signal?: AbortSignal): Promise<bigint> {
    const name = this.#name;
    if (this.#instance === 0n) {
      // The random step separates publishers that start together, and exceeds the steps of 1 that #fence takes.
      const current = await this.cluster.ask({path: "producers/", query: {name}, signal, endedBy: this.endedBy});
      const step = 2 ** 10 + Math.floor(Math.random() * (2 ** 20 - 2 ** 10));
      this.#instance = BigInt(current.instance) + BigInt(step);
    }

    const query = {name, instance: this.#instance};
    const opened = await this.cluster.ask({path: "producers/", query, body: "", signal, endedBy: this.endedBy});
    const lastNumber = BigInt(opened.last_number);
    this.#isOpen = true;
    this.#inherited ??= lastNumber;
    if (this.firstNumber === undefined) this.#nextNumber = lastNumber + 1n;
    return lastNumber;
  }

  /** Makes the next request open a higher instance first. */
  #fence(): void {
    if (this.#isOpen) this.#instance++;
    this.#isOpen = false;
  }

  /** Reports whether no attempt has used this number, and none can use it any more. */
  async #provesUnused(number: bigint): Promise<boolean> {
    this.#fence();
    const lastNumber = await this.#openInstance().catch(() => undefined);
    return lastNumber === number - 1n;
  }

  /** Gives up on a request whose outcome is unknown, and returns the error for its callers. */
  #giveUp(cause: unknown): Error {
    this.#fence();
    return new UncertainError(`the messages may or may not be stored: ${describe(cause)}`, {cause});
  }

  #startOver(): void {
    this.#name = randomId(16);
    this.#instance = 0n;
    this.#nextNumber = 1n;
  }
}

/** Returns the error for the calls that follow a message without a number. */
export function endedAt(cause: unknown): ClosedError {
  const what = `the publisher has ended at an earlier message, whose number no other may take: ${describe(cause)}`;
  return new ClosedError(`${what}. Create a new publisher, and continue after the result of its open()`, {cause});
}

/** Each run of an answer covers several atomic batches, whose messages have consecutive seqs if they are stored. */
function decodeOutcomes(runs: Json[], sizes: readonly number[]): Outcome[] {
  const outcomes: Outcome[] = [];
  for (const run of runs) {
    const end = outcomes.length + run.count;
    const duplicate = run.duplicate ?? false;
    let seq = BigInt(run.seq ?? 0);

    while (outcomes.length < end) {
      const size = sizes[outcomes.length];
      outcomes.push(run.code ? decodeError(run) : {seq, duplicate});
      seq += size === 1 ? 1n : BigInt(size);
    }
  }
  return outcomes;
}
