import type {Bytes, Data} from "./values.js";
import {decodeBytes, decodeText, type Json} from "./wire.js";

/** One filter or several, such as "a/b" or "a/**". */
export type Filters = string | readonly string[];

/** A message to publish. */
export interface Message {
  topic: string;
  payload?: Data | undefined;
  /** An object, or pairs if a key repeats. */
  headers?: Record<string, Data> | Iterable<readonly [Data, Data]> | undefined;
  /** Stores the message only if this is the topic's last seq. 0n means that the topic must not exist. */
  expectedLastSeq?: bigint | undefined;
  /** Stores the message only if no message after the seq `since` matches the filters. */
  unchanged?: {filters: Filters; since: bigint} | undefined;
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

/** The fields of a Delivery. A test needs only the topic. */
export interface DeliveryFields extends Partial<Pick<Delivery, "seq" | "prev" | "time">> {
  topic: string;
  publisher?: string | undefined;
  /** A function is called when the headers are first read. */
  headers?: Delivery["headers"] | (() => Delivery["headers"]) | undefined;
  payload?: string | Bytes | undefined;
  position?: string | undefined;
}

// Headers are decoded when they are first read. The getter is an own, enumerable property, so that a copy or a clone
// has the headers. It calls a function under a hidden key, because a private field can't be read through a Proxy.
const readHeaders = Symbol("headers");
const lazyHeaders: PropertyDescriptor & ThisType<{[readHeaders](): unknown}> = {
  enumerable: true,
  configurable: true,
  get() {
    return this[readHeaders]();
  },
  set(value) {
    Object.defineProperty(this, "headers", {value, writable: true});
  },
};

/** A stored message. You can log it, clone it, or keep it in reactive state. */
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
  declare readonly headers: [key: Data, value: Bytes][];
  readonly payload: Bytes;
  /**
   * Where a new subscription continues after this message. Save it together with the message's effect, to apply each
   * message exactly once. The messages of `get` and `load` have none.
   */
  readonly position?: string;

  /** Only tests need to create a message. */
  constructor(fields: DeliveryFields) {
    const {headers = [], payload = ""} = fields;
    this.seq = fields.seq ?? 1n;
    this.topic = fields.topic;
    this.prev = fields.prev ?? 0n;
    this.time = fields.time ?? new Date();
    this.publisher = fields.publisher;
    this.payload = typeof payload === "string" ? decodeBytes(payload) : payload;
    this.position = fields.position;

    if (typeof headers === "function") {
      let decoded: Delivery["headers"] | undefined;
      Object.defineProperty(this, readHeaders, {value: () => (decoded ??= headers())});
      Object.defineProperty(this, "headers", lazyHeaders);
    } else {
      this.headers = headers;
    }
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

  /** Lets JSON.stringify write the message, with its seqs as strings. */
  toJSON(): Record<string, unknown> {
    const fields = Object.entries(this).map(([key, value]) => [key, typeof value === "bigint" ? String(value) : value]);
    return Object.fromEntries(fields);
  }

  /** @internal Node.js would otherwise log the headers as [Getter/Setter]. */
  [Symbol.for("nodejs.util.inspect.custom")](): object {
    return {...this};
  }
}

/** Converts a message that isn't part of a batch: one from `get` or `load`, or a dead letter. */
export function decodeMessage(json: Json): Delivery {
  const {headers} = json;
  return new Delivery({
    seq: BigInt(json.seq),
    topic: json.topic,
    prev: BigInt(json.prev ?? 0),
    time: new Date(json.time),
    publisher: json.publisher,
    headers: headers && (() => headers.map(decodeHeader)),
    payload: decodeBytes(json.payload, json.payload_base64),
  });
}

function decodeHeader({key, key_base64, value, value_base64}: Json): [Data, Bytes] {
  return [key ?? decodeBytes(key, key_base64), decodeBytes(value, value_base64)];
}

/** Returns a copy that shares nothing with the message, so that changing one leaves the other as it is. */
export function copyMessage(message: Delivery): Delivery {
  const {seq, topic, prev, publisher, position} = message;
  const time = new Date(message.time.getTime());
  const copyHeaders = () => message.headers.map(([key, value]): [Data, Bytes] => [key.slice(), value.slice()]);
  const headers = readHeaders in message ? copyHeaders : copyHeaders();
  return new Delivery({seq, topic, prev, time, publisher, headers, payload: message.payload.slice(), position});
}

/** Reports whether a value is a Delivery, or a copy of one. */
export function isDelivery(value: unknown): boolean {
  const {seq, prev} = Object(value);
  return typeof seq === "bigint" && typeof prev === "bigint";
}
