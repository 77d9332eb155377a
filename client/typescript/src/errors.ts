// Each class spells out its name, because a minifier renames classes.

import type {Ack, Gap} from "./values.js";

/** The base of all errors of this package. A call that you abort rejects with the reason of its signal instead. */
export class ChoraleError extends Error {
  override name = "ChoraleError";
  /** The code from the HTTP API, such as "TOO_LARGE". It is empty unless a node has sent the error. */
  code = "";
}

/** A name, filter, message or option is invalid. A retry gives the same error. */
export class InvalidError extends ChoraleError {
  override name = "InvalidError";
}

/** The credentials don't allow the call. */
export class DeniedError extends ChoraleError {
  override name = "DeniedError";
}

/** No node could do what was asked in time. Nothing was stored. */
export class UnavailableError extends ChoraleError {
  override name = "UnavailableError";
}

/** A quota was still exceeded when the client stopped waiting. Nothing was stored. */
export class QuotaError extends ChoraleError {
  override name = "QuotaError";
  /** When to try again, or 0 if the quota doesn't limit a rate. */
  retryAfterMs = 0;
}

/** Messages were sent, but their outcome is unknown. They may or may not be stored. */
export class UncertainError extends ChoraleError {
  override name = "UncertainError";
}

/** A publisher has too many messages without an outcome. Nothing was stored. */
export class BufferFullError extends ChoraleError {
  override name = "BufferFullError";
}

/** The cluster expects another number from the producer, or has forgotten it. This ends a named publisher. */
export class ProducerError extends ChoraleError {
  override name = "ProducerError";
}

/** Another publisher has taken over the producer. */
export class FencedError extends ProducerError {
  override name = "FencedError";
}

/** A message differs from the one that an earlier publisher sent under the same number. */
export class NumberReusedError extends ProducerError {
  override name = "NumberReusedError";
}

/** The start is after the end of the stream, or the cluster has lost messages before it. */
export class OutOfRangeError extends ChoraleError {
  override name = "OutOfRangeError";
}

/** The position or the client belongs to another cluster than the node, as after a restore. */
export class OtherClusterError extends ChoraleError {
  override name = "OtherClusterError";
}

/** Messages were removed before they could be delivered. See the option `onExpired`. */
export class ExpiredError extends ChoraleError {
  override name = "ExpiredError";
  declare gap: Gap;
}

/** A node's events are out of order, or end early. The subscription's position stays valid. */
export class ViolationError extends ChoraleError {
  override name = "ViolationError";
}

/** The client or the publisher can't be used any more. If a message has ended it, that error is the cause. */
export class ClosedError extends ChoraleError {
  override name = "ClosedError";
}

/** The cluster has refused the request. The message says why. */
export class RefusedError extends ChoraleError {
  override name = "RefusedError";
}

/** The condition of a message has failed. Read again, and decide again. */
export class ConditionError extends RefusedError {
  override name = "ConditionError";
  /** The place of that message in its atomic batch. */
  index = 0;
  /** The version of the topic, or the seq of a message that violates `unchanged`. */
  lastSeq = 0n;
}

/** The condition `unchanged` has failed. */
export class ChangedError extends ConditionError {
  override name = "ChangedError";
}

/** The cluster can't check `unchanged`, because `since` is too old. */
export class TooOldError extends ChangedError {
  override name = "TooOldError";
}

/** The consumer group doesn't exist, or was deleted. */
export class NoGroupError extends RefusedError {
  override name = "NoGroupError";
}

/**
 * A handler throws this if the message itself is at fault. With `deadLetter`, it becomes a dead letter at once. The
 * error also counts as the `cause` of another one.
 */
export class PermanentError extends ChoraleError {
  override name = "PermanentError";
}

/** A handler throws this for a failure that will pass, such as a lost connection. It never causes a dead letter. */
export class TemporaryError extends ChoraleError {
  override name = "TemporaryError";
}

/** Some or all messages of `publishMany` have failed. */
export class BatchError extends ChoraleError {
  override name = "BatchError";
  /** The outcome of each message, in order. */
  outcomes: (Ack | Error)[] = [];
}
