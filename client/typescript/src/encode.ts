// The binary body in which publishes and commits carry their messages; see docs/reference/http.md.

import {checkedInteger, checkFields} from "./check.js";
import {InvalidError} from "./errors.js";
import {isDelivery, type Message} from "./message.js";
import type {Bytes, Data} from "./values.js";
import {concat} from "./wire.js";

export const messagesType = "application/vnd.chorale.messages";

const magic = Uint8Array.of(0x89, 0x43, 0x48, 0x4d);
const flags = {continuesBatch: 1, expect: 2, unchanged: 4, input: 8, failure: 16};
const headBytes = 12; // the flags, and the lengths of the topic and the body
const messageFields: (keyof Message)[] = ["topic", "payload", "headers", "expectedLastSeq", "unchanged"];

/** The input of a group from which a message was derived. */
export interface Origin {
  seq: bigint;
  topic: string;
  /** Why the member gives up. It makes the message a dead letter. */
  failure?: string;
}

/** A text has no UTF-8. As with a message that a node refuses, the other messages of `publishMany` are still stored. */
export class TextError extends InvalidError {
  override code = "INVALID";
}

/** Returns the body of a request with these results of `encodeMessage` and `encodeAtomic`. */
export function encodeBody(messages: readonly Bytes[]): Bytes {
  return concat([magic, ...messages]);
}

/** Returns messages that a node stores all together, or not at all. */
export function encodeAtomic(messages: readonly Message[]): Bytes {
  if (!(Object(messages) as Message[]).length) {
    throw new InvalidError("nothing to publish: pass a list with at least one message");
  }

  const encoded = messages.map((message) => encodeMessage(message));
  for (const later of encoded.slice(1)) later[0] |= flags.continuesBatch;
  return concat(encoded);
}

/** Returns the bytes of a message. They share their buffer with other messages. */
export function encodeMessage(message: Message, origin?: Origin): Bytes {
  // A Delivery can be published again, and so can a copy such as {...delivery, topic}.
  if (!isDelivery(message)) checkFields(message, messageFields);

  // All is read before anything is written, because a getter or an iterator of the application may publish, too.
  const {topic, payload, headers, expectedLastSeq, unchanged} = message;
  const pairs = headers ? toPairs(headers) : [];
  const expected = expectedLastSeq === undefined ? undefined : checkedSeq("expectedLastSeq", expectedLastSeq);
  if (unchanged !== undefined) checkFields(unchanged, ["filters", "since"]);
  const condition = unchanged && {filters: [unchanged.filters].flat(), since: checkedSeq("since", unchanged.since)};

  output.begin(headBytes);
  output.text("topic", topic);
  const bodyStart = output.length;
  writeHeaders(pairs);
  output.data("payload", payload ?? "");
  output.setUint32(4, bodyStart - headBytes);
  output.setUint32(8, output.length - bodyStart);

  let present = 0;
  if (expected !== undefined) {
    present |= flags.expect;
    output.uint64(expected);
  }
  if (condition) {
    present |= flags.unchanged;
    output.uint64(condition.since);
    output.uint32(condition.filters.length);
    for (const filter of condition.filters) writeSizedText("filter", filter);
  }
  if (origin) {
    present |= flags.input;
    output.uint64(origin.seq);
    writeSizedText("topic", origin.topic);
  }
  if (origin?.failure) {
    present |= flags.failure;
    writeSizedText("reason", origin.failure);
  }
  output.setUint32(0, present);
  return output.end();
}

type Pair = readonly [Data, Data];

function toPairs(headers: NonNullable<Message["headers"]>): Pair[] {
  const isIterable = Symbol.iterator in Object(headers);
  if (!isIterable) return Object.entries(headers as Record<string, Data>);

  return Array.from(headers as Iterable<Pair>, (pair): Pair => {
    if (Array.isArray(pair)) return [pair[0], pair[1]];
    throw new InvalidError("headers has the wrong type: pass an object, or a list of pairs");
  });
}

function checkedSeq(name: string, value: bigint): bigint {
  const seq = checkedInteger(name, value);
  if (BigInt.asUintN(64, seq) !== seq) throw new InvalidError(`${name} has more than 64 bits: pass a seq`);
  return seq;
}

function writeHeaders(pairs: Pair[]): void {
  const all = output.beginSized();
  for (const [key, value] of pairs) {
    writeSizedData("key", key);
    writeSizedData("value", value);
  }
  output.endSized(all);
}

function writeSizedData(name: string, data: Data): void {
  const start = output.beginSized();
  output.data(name, data);
  output.endSized(start);
}

function writeSizedText(name: string, text: string): void {
  output.uint32(0);
  const start = output.length;
  output.text(name, text);
  output.setUint32(start - 4, output.length - start);
}

const encoder = new TextEncoder();
const slabBytes = 32 << 10;
const maxShortText = 64; // up to here, a loop is faster than a call of the encoder

/**
 * Writes one message at a time. Messages follow each other in a slab, because a buffer for each one would cost more
 * than its encoding. Offsets count from the start of the message.
 */
class Output {
  length = 0;
  #slab = new Uint8Array(0);
  #view = new DataView(this.#slab.buffer);
  #start = 0;

  /** Starts a message with room for its head. It drops a message that wasn't ended. */
  begin(headBytes: number): void {
    this.length = 0;
    this.#extend(headBytes);
  }

  end(): Bytes {
    const message = this.#slab.subarray(this.#start, this.#start + this.length);
    this.#start += this.length;
    this.length = 0;
    if (this.#slab.length > slabBytes) this.#moveTo(slabBytes); // an idle client must not keep a large one
    return message;
  }

  setUint32(offset: number, value: number): void {
    this.#view.setUint32(this.#start + offset, value, true);
  }

  uint32(value: number): void {
    const at = this.#extend(4);
    this.#view.setUint32(at, value, true);
  }

  uint64(value: bigint): void {
    const at = this.#extend(8);
    this.#view.setBigUint64(at, value, true);
  }

  /** `name` says what the data is, for the error. */
  data(name: string, data: unknown): void {
    if (typeof data === "string") {
      this.text(name, data);
    } else if (ArrayBuffer.isView(data)) {
      const bytes = data instanceof Uint8Array ? data : new Uint8Array(data.buffer, data.byteOffset, data.byteLength);
      const at = this.#extend(bytes.length);
      this.#slab.set(bytes, at);
    } else {
      throw new InvalidError(`a ${name} must be a string or a Uint8Array: use JSON.stringify for other values`);
    }
  }

  text(name: string, text: unknown): void {
    if (typeof text !== "string") throw new InvalidError(`a ${name} is missing, or has the wrong type: pass a string`);

    const maxBytes = 3 * text.length;
    const at = this.#extend(maxBytes);
    const slab = this.#slab;
    let written = 0;
    if (text.length <= maxShortText) {
      for (let code; written < text.length && (code = text.charCodeAt(written)) < 128;) slab[at + written++] = code;
    }
    if (written < text.length) written = encoder.encodeInto(text, slab.subarray(at)).written;
    this.length -= maxBytes - written;

    // The encoder would silently replace it.
    if (written > text.length && !text.isWellFormed()) {
      throw new TextError(`a ${name} has a lone surrogate, which UTF-8 can't encode: pass valid text`);
    }
  }

  /** Starts a field whose length precedes it as a uvarint. Pass the result to `endSized`. */
  beginSized(): number {
    this.#extend(1);
    return this.length;
  }

  endSized(start: number): void {
    let size = this.length - start;
    let moreBytes = 0;
    for (let rest = size >>> 7; rest > 0; rest >>>= 7) moreBytes++;
    this.#extend(moreBytes);

    const field = this.#start + start;
    if (moreBytes > 0) this.#slab.copyWithin(field + moreBytes, field, field + size);
    let at = field - 1;
    for (; size >= 128; size >>>= 7) this.#slab[at++] = 128 | (size & 127);
    this.#slab[at] = size;
  }

  /** Makes the message longer, and returns where the new bytes are in the slab, which may be a new one. */
  #extend(bytes: number): number {
    const needed = this.length + bytes;
    if (this.#start + needed > this.#slab.length) this.#moveTo(Math.max(slabBytes, needed + this.length));
    this.length = needed;
    return this.#start + needed - bytes;
  }

  #moveTo(size: number): void {
    const slab = new Uint8Array(size);
    slab.set(this.#slab.subarray(this.#start, this.#start + this.length));
    this.#slab = slab;
    this.#view = new DataView(slab.buffer);
    this.#start = 0;
  }
}

const output = new Output();
