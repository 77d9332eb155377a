import {checkedInteger, checkFields} from "./check.js";
import {InvalidError} from "./errors.js";
import {decodeBytes, decodeText, encodeData, type Json} from "./wire.js";

/** Bytes, or text that is stored as UTF-8. Text with a lone surrogate is refused. */
export type Data = string | Uint8Array;

/** One filter or several, such as "a/b" or "a/**". */
export type Filters = string | readonly string[];

/** A message to publish. */
export interface Message {
  topic: string;
  payload?: Data;
  /** An object, or pairs if a key repeats. */
  headers?: Record<string, Data> | Iterable<readonly [Data, Data]>;
  /** Stores the message only if this is the topic's last seq. 0n means that the topic must not exist. */
  expectedLastSeq?: bigint;
  /** Stores the message only if no message after the seq `since` matches the filters. */
  unchanged?: {filters: Filters; since: bigint};
}

/** Says that a message is stored. */
export interface Ack {
  seq: bigint;
  /** An earlier attempt had already stored the message. */
  duplicate: boolean;
}

/** Messages with after < seq ≤ last that were removed before they could be delivered. */
export interface Gap {
  /** The topic, if the gap is certain. */
  filter: string;
  after: bigint;
  last: bigint;
  /** If false, the cluster has forgotten the topics, and you may have missed nothing. */
  certain: boolean;
  cause: "expired" | "replaced" | "deleted";
}

/** Says that topics were deleted, with all their messages before `seq`. */
export interface Deletion {
  seq: bigint;
  time: Date;
  filter: string;
  /** The deletion is an erasure: remove your own copies, too. */
  erased: boolean;
  /** If false, only some of the filter's topics may be deleted. Read them again to find out which. */
  exact: boolean;
  /** Where a new subscription continues after this event. It is before `seq` if more follows with that seq. */
  position: string;
}

/** A stored message. All its content is in plain fields, so you can log it, clone it, or keep it in reactive state. */
export class Delivery {
  /** The message's place in the stream, which all topics share. */
  readonly seq: bigint;
  readonly topic: string;
  /** The seq of the topic's previous message, or 0n. */
  readonly prev: bigint;
  /** When the cluster stored the message, to the millisecond. */
  readonly time: Date;
  /** The authenticated name of the publisher, if the cluster has recorded it. */
  readonly publisher?: string;
  /** All headers, in order. A key is a string unless it is binary. */
  readonly headers: [key: Data, value: Uint8Array][];
  readonly payload: Uint8Array;
  /**
   * Where a new subscription continues after this message. Save it together with the message's effect, to apply each
   * message exactly once. The messages of `get` and `load` have none.
   */
  readonly position?: string;

  /** @internal */
  constructor(fields: Omit<Delivery, "header" | "text" | "json">) {
    this.seq = fields.seq;
    this.topic = fields.topic;
    this.prev = fields.prev;
    this.time = fields.time;
    this.publisher = fields.publisher;
    this.headers = fields.headers;
    this.payload = fields.payload;
    this.position = fields.position;
  }

  /** Returns the first header with this key as text. It throws InvalidError if the value isn't UTF-8. */
  header(key: string): string | undefined {
    const found = this.headers.find(([candidate]) => candidate === key);
    return found && decodeText(found[1], "header");
  }

  /**
   * Returns the payload as text. It throws InvalidError if the payload isn't UTF-8. To show any payload, use
   * `new TextDecoder().decode(message.payload)`, which replaces invalid bytes.
   */
  text(): string {
    return decodeText(this.payload, "payload");
  }

  /** Parses the payload with JSON.parse. It doesn't check that the result is a T. */
  json<T = unknown>(): T {
    return JSON.parse(this.text());
  }
}

/** Converts a message that isn't part of a batch: one from `get` or `load`, or a dead letter. */
export function decodeMessage(json: Json): Delivery {
  return new Delivery({
    seq: BigInt(json.seq),
    topic: json.topic,
    prev: BigInt(json.prev ?? 0),
    time: new Date(json.time),
    publisher: json.publisher,
    headers: json.headers?.map(decodeHeader) ?? [],
    payload: decodeBytes(json.payload, json.payload_base64),
  });
}

function decodeHeader({key, key_base64, value, value_base64}: Json): [Data, Uint8Array] {
  return [key ?? decodeBytes(key, key_base64), decodeBytes(value, value_base64)];
}

/** Returns a copy that shares nothing with the message, so that changing one leaves the other as it is. */
export function copyMessage(message: Delivery): Delivery {
  const {seq, topic, prev, publisher, position} = message;
  const time = new Date(message.time.getTime());
  const headers = message.headers.map(([key, value]): [Data, Uint8Array] => [key.slice(), value.slice()]);
  return new Delivery({seq, topic, prev, time, publisher, headers, payload: message.payload.slice(), position});
}

/** Reports whether a value is a Delivery, or a copy of one. */
export function isDelivery(value: unknown): boolean {
  const {seq, prev} = Object(value);
  return typeof seq === "bigint" && typeof prev === "bigint";
}

const messageFields: (keyof Message)[] = ["topic", "payload", "headers", "expectedLastSeq", "unchanged"];

/** Returns a line of a batch. It is written by hand, because JSON.stringify can't write a bigint. */
export function encodeMessage(message: Message, moreFields = ""): string {
  // A Delivery can be published again, and so can a copy such as {...delivery, topic}.
  if (!isDelivery(message)) checkFields(message, messageFields);

  const {topic, payload, headers, expectedLastSeq, unchanged}: Message = message;
  let fields = `"topic":${JSON.stringify(topic ?? "")},${encodeData("payload", payload ?? "")}`;

  if (headers) {
    const isIterable = Symbol.iterator in Object(headers);
    const pairs: [Data, Data][] = isIterable ? [...(headers as Iterable<[Data, Data]>)] : Object.entries(headers);
    if (!pairs.every((pair) => Array.isArray(pair))) {
      throw new InvalidError("headers has the wrong type: pass an object, or a list of pairs");
    }
    const objects = pairs.map(([key, value]) => `{${encodeData("key", key)},${encodeData("value", value)}}`);
    fields += `,"headers":[${objects.join(",")}]`;
  }
  if (expectedLastSeq !== undefined) {
    fields += `,"expect":${checkedInteger("expectedLastSeq", expectedLastSeq)}`;
  }
  if (unchanged !== undefined) {
    checkFields(unchanged, ["filters", "since"]);
    fields += `,"unchanged":${JSON.stringify([unchanged.filters].flat())}`;
    fields += `,"since":${checkedInteger("since", unchanged.since)}`;
  }
  return `{${fields}${moreFields}}\n`;
}
