// The types of consumer groups. member.ts and lease.ts do the work.

import type {Deletion, Delivery, Gap, Message} from "./message.js";
import type {Start} from "./reader.js";

/** A message that a member of a group must handle. */
export interface Input extends Delivery {
  readonly slot: number;
  /** A fencing token: each later owner of the topic has a higher one. */
  readonly lease: bigint;
  /** Counts from 1, and starts again with each lease. */
  readonly attempt: number;
  /** The ID of the dead letter, if this is its retry. The message is then out of order. */
  readonly letter?: bigint;
  /** It is aborted when the lease ends, as after a skip. The slot then continues without waiting for this call. */
  readonly signal: AbortSignal;
}

/** The messages that a handler derives from an input. They can't have conditions. */
export type Outputs = Message | readonly Message[] | undefined | void;

/** Handles one message of a slot at a time. Different slots call it concurrently. If it throws, it is called again. */
export type Handler = (input: Input) => Outputs | Promise<Outputs>;

/** A failed attempt to handle something, or to store its outputs. */
export interface Failure {
  error: unknown;
  seq: bigint;
  /** It is undefined for a gap or a deletion. */
  topic?: string;
  attempt: number;
}

export interface ConsumeOptions {
  /** Stops the member. It finishes its current messages and commits them, and `consume` then resolves. */
  signal?: AbortSignal;
  /** Into how many shares the topics are divided, from 1 (the default) to 256. */
  slots?: number;
  /** Topics that share this many first levels have the same slot. By default, the whole name counts. */
  keyLevels?: number;
  /** Where a new group or an added filter starts. The default is "first". */
  start?: Start;
  /** Identifies the member in the console. */
  member?: string;
  /**
   * When a paused member loses its slots, from 1,000 to 600,000. It is also the time to finish a message when the
   * member stops, or another one needs the slot. The default is 10,000.
   */
  timeoutMs?: number;
  /**
   * Lets a slot continue after a message has failed `attempts` times. The message is copied to
   * `deadLetter`/_dead/TOPIC. Without it, the message holds up its slot until it succeeds, or an operator skips it.
   */
  deadLetter?: string;
  /** The default is 3. The pause after a failure begins with 0.1 s, and doubles up to 10 s. */
  attempts?: number;
  /** Gets each failed attempt. The default calls console.warn. If it throws, `consume` rejects. */
  onFailure?: (failure: Failure) => unknown;
  /** Gets each gap, and is retried like a handler. Without it, a gap holds up its slot until it is skipped. */
  onExpired?: (gap: Gap) => unknown;
  /**
   * Gets each deletion, once per slot that may have such topics, and is retried like a handler. Remove only what came
   * from messages before its seq. Erasures wait for groups that have this option.
   */
  onDeleted?: (deletion: Deletion) => unknown;
}

export const consumeOptionNames: (keyof ConsumeOptions)[] = [
  "signal", "slots", "keyLevels", "start", "member", "timeoutMs", "deadLetter", "attempts",
  "onFailure", "onExpired", "onDeleted",
];

/** What a member and its leases share. */
export interface Group {
  name: string;
  handler: Handler;
  options: ConsumeOptions;
}
