// The types of consumer groups. member.ts and lease.ts do the work.

import type {Deletion, Delivery, Message} from "./message.js";
import type {Pause} from "./pause.js";
import type {Start} from "./reader.js";
import type {Gap} from "./values.js";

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
  /** Stops the member. It finishes its current messages and commits them, and `run` then resolves. */
  signal?: AbortSignal | undefined;
  /** Into how many shares the topics are divided, from 1 (the default) to 256. */
  slots?: number | undefined;
  /** Topics that share this many first levels have the same slot. By default, the whole name counts. */
  keyLevels?: number | undefined;
  /** Where a new group or an added filter starts. The default is "first". */
  start?: Start | undefined;
  /** Identifies the member in the console. */
  member?: string | undefined;
  /**
   * When a silent member loses its slots, from 1,000 to 600,000. It is also the time to finish a message when the
   * member stops, or another one needs the slot. The default is 10,000.
   */
  timeoutMs?: number | undefined;
  /**
   * Lets a slot continue after a PermanentError, or after a message has failed `attempts` times and for
   * `deadLetterAfterMs`. The message is copied to `deadLetter`/_dead/TOPIC. Without this option, the message holds up
   * its slot until it succeeds, or an operator skips it.
   */
  deadLetter?: string | undefined;
  /** The default is 3. The pause after a failure begins with 0.1 s, and doubles up to 10 s. */
  attempts?: number | undefined;
  /**
   * How long a message must have been failing before it becomes a dead letter, so that an outage makes none. The
   * default is 300,000, or 0 if `attempts` is 1 or 2.
   */
  deadLetterAfterMs?: number | undefined;
  /** Gets each failed attempt. The default calls console.warn. If it throws, `run` rejects. */
  onFailure?: ((failure: Failure) => unknown) | undefined;
  /** Gets each gap, and is retried like a handler. Without it, a gap holds up its slot until it is skipped. */
  onExpired?: ((gap: Gap) => unknown) | undefined;
  /**
   * Gets each deletion, once per slot that may have such topics, and is retried like a handler. Remove only what came
   * from messages before its seq. Erasures wait for groups that have this option.
   */
  onDeleted?: ((deletion: Deletion) => unknown) | undefined;
}

export const consumeOptionNames: (keyof ConsumeOptions)[] = [
  "signal", "slots", "keyLevels", "start", "member", "timeoutMs", "deadLetter", "attempts", "deadLetterAfterMs",
  "onFailure", "onExpired", "onDeleted",
];

/** Counters that only grow. */
export interface ConsumerStats {
  /** The messages for which the handler has succeeded. */
  handled: number;
  /** The failed attempts, which `onFailure` gets. */
  failures: number;
  /** The dead letters that were stored. */
  deadLetters: number;
}

/** The messages that a group hasn't handled yet. */
export interface Lag {
  messages: number;
  /** The age of the oldest one. */
  ageMs: number;
  /** How long the position hasn't moved while there were such messages. */
  stalledMs: number;
  /** If false, `messages` or `ageMs` is an estimate. */
  exact: boolean;
}

/** What a member and its leases share. */
export interface Group {
  name: string;
  handler: Handler;
  options: ConsumeOptions;
  pause: Pause;
  stats: ConsumerStats;
}
