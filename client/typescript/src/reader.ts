// Reads messages across failovers, for subscriptions and for the slots of a group. The nodes find gaps and send
// positions, so the client checks only that seqs increase, and that each connection continues the last one.

import type {Batch} from "./batch.js";
import {checkFields} from "./check.js";
import type {Cluster, Request} from "./cluster.js";
import {InvalidError, ViolationError} from "./errors.js";
import type {Deletion} from "./message.js";
import {shorten} from "./position.js";
import type {Gap} from "./values.js";
import {decodeGap, type Json, type Query} from "./wire.js";

/** Where a subscription or a new group starts. */
export type Start =
  | "first" // the oldest message that is kept
  | "tip" // only new messages
  | "latest" // the last message of each topic, and then new ones
  | {last: number} // this many of the newest messages, and then new ones
  | {afterSeq: bigint}
  | {time: Date | string} // a string in RFC 3339 can have microseconds, which a Date lacks
  | {position: string}; // from Subscription.position, with the same filters and the same `where`

export function encodeStart(start: Start | undefined): Query {
  if (typeof start !== "object") return {from: start};

  checkFields(start as Json, ["last", "afterSeq", "time", "position"]);
  const {last, afterSeq, time, position} = start as Json;
  if ((last ?? afterSeq ?? time ?? position) === undefined) {
    throw new InvalidError("start has no value: set last, afterSeq, time or position");
  }
  return {last, after: afterSeq, from: time, position: position && shorten(position)};
}

/** All that lies between two positions: first the gaps, then the deletions, and then the messages. */
export interface Step {
  gaps: Gap[];
  deletions: Deletion[];
  batch?: Batch;
  /** The event with which a connection begins. */
  opened?: Json;
  warning?: string;
  /** The reader has caught up. */
  live: boolean;
  seq: bigint;
  position: string;
}

type ReadOptions = Pick<Request, "signal" | "retryForever" | "onConnected">;

const eventsWithPosition = new Set(["opened", "batch", "deleted", "progress", "live", "end"]);

export class Reader {
  #last?: Step;
  #until?: bigint; // the end that the first node has chosen, if the read has one

  // Reports wait here for the next position. If they were passed on at once, a failover would repeat them.
  #gaps: Gap[] = [];
  #deletions: Deletion[] = [];

  constructor(private readonly query: Query, private readonly start: Start | undefined) {}

  /** Yields as many steps as have arrived. The very first step has only the position of the start. */
  async *steps(cluster: Cluster, options: ReadOptions): AsyncGenerator<Step[], void> {
    const moves = this.query.until === undefined;
    for await (const events of cluster.stream({...options, path: "messages", query: () => this.#nextQuery(), moves})) {
      const steps = [];
      for (const event of events) {
        const step = this.#take(event);
        if (step) steps.push(step);
        cluster.stats.received += step?.batch?.length ?? 0;
      }

      if (steps.length > 0) yield steps;
      if (events.at(-1)?.event === "end") return;
    }
  }

  #nextQuery(): Query {
    if (!this.#last) return {...this.query, ...encodeStart(this.start)};

    // "tip" or a time could mean another seq on the next node.
    const extend = this.query.until === "tip" && this.#until !== 0n;
    return {...this.query, position: this.#last.position, until: this.#until, extend: extend || undefined};
  }

  /** Takes an event, and returns the step that it completes. */
  #take(event: Json): Step | undefined {
    const kind: string = event.event;
    switch (kind) {
      case "opened":
        this.#gaps = [];
        this.#deletions = [];
        if (this.query.until !== undefined) this.#until ??= BigInt(event.until_seq);
        break;
      case "trimmed": // a read up to the tip continues until all its gaps are known
        if (this.query.until === "tip" && BigInt(event.until) > this.#until!) this.#until = BigInt(event.until);
        break;
      case "message": // ignoring it like an unknown event would skip it
        throw new ViolationError(`a node sent the message with seq ${event.seq} outside of a batch`);
      case "expired":
        this.#gaps.push(decodeGap(event));
        break;
      case "deleted":
        this.#deletions.push(decodeDeletion(event));
        break;
    }
    if (!eventsWithPosition.has(kind) || event.more) return undefined;

    const batch: Batch | undefined = event.batch;
    const seq = batch?.firstSeq ?? BigInt(kind === "opened" ? event.after_seq : event.seq);
    if (!this.#isInOrder(kind, seq)) {
      throw new ViolationError(`a node sent the event ${kind} with seq ${seq} after seq ${this.#last?.seq}`);
    }

    this.#last = {
      gaps: this.#gaps,
      deletions: this.#deletions,
      batch,
      opened: kind === "opened" ? event : undefined,
      warning: event.warning,
      live: kind === "live" || kind === "end",
      seq: batch?.lastSeq ?? seq,
      position: batch?.position ?? event.position,
    };
    this.#gaps = [];
    this.#deletions = [];
    return this.#last;
  }

  #isInOrder(kind: string, seq: bigint): boolean {
    if (!this.#last) return kind === "opened";

    switch (kind) {
      case "opened":
        return seq === this.#last.seq;
      case "batch":
      case "deleted":
        return seq > this.#last.seq;
      case "end":
        return seq >= this.#last.seq && this.#until !== undefined && seq >= this.#until;
      default:
        return seq >= this.#last.seq;
    }
  }
}

function decodeDeletion({seq, time, filter, erased = false, exact = false, position}: Json): Deletion {
  return {seq: BigInt(seq), time: new Date(time), filter, erased, exact, position};
}
