// The plain types that errors, the wire format and messages all need. This file imports nothing.

/** Bytes, or text that is stored as UTF-8. Text with a lone surrogate is refused. */
export type Data = string | Uint8Array;

/**
 * A Uint8Array whose buffer isn't shared between threads, as Blob and Web Crypto require. It means
 * Uint8Array<ArrayBuffer>, which compilers before TypeScript 5.7 can't read.
 */
export type Bytes = ReturnType<Uint8Array["slice"]>;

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
