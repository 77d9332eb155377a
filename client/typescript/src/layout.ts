// The two forms in which a frame has its messages. See "Message" and "Packed batch" in docs/reference/formats.md.

import {Input} from "./input.js";

// The numbers of a message, as indexes of 32-bit words. A 64-bit number has two words, the lower one first.
export const seqField = 0;
export const prevField = 2;
export const timeField = 4;
export const topicField = 6;
export const offsetField = 7; // of the body in Layout.bytes
export const lengthField = 8; // of the body

export const recordHeadBytes = 40;
const columnsBytes = 36; // for each message
const maxContentBytes = 32 << 20;

/** Says where the numbers and the body of each message are. The caller checks them. */
export interface Layout {
  readonly count: number;
  readonly bytes: Uint8Array;
  /** Returns an unsigned word of the message with the index i. */
  word(i: number, field: number): number;
}

/** Padded records, one after the other. */
export class Records implements Layout {
  readonly count: number;
  readonly #view: DataView;
  readonly #starts: number[] = [];

  constructor(readonly bytes: Uint8Array) {
    const input = new Input(bytes);
    this.#view = input.view;
    while (!input.isAtEnd()) {
      const start = input.offset;
      const size = input.uint32();
      input.skip(recordHeadBytes - 4);
      input.skip(size - recordHeadBytes);
      input.skip(-size & 7); // the padding to a multiple of 8
      this.#starts.push(start);
    }
    this.count = this.#starts.length;
  }

  /** A record begins with its size and its topic. The seq, prev and the time follow. */
  word(i: number, field: number): number {
    const start = this.#starts[i];
    switch (field) {
      case offsetField:
        return start + recordHeadBytes;
      case lengthField:
        return this.#view.getUint32(start, true) - recordHeadBytes;
      case topicField:
        return this.#view.getUint32(start + 4, true);
      default:
        return this.#view.getUint32(start + 8 + 4 * field, true);
    }
  }
}

/** Returns the content of a zstd frame. It throws if the frame is damaged, or has more than `limit` bytes. */
export type Decompress = (frame: Uint8Array, limit: number) => Uint8Array;

/** The content of a packed batch: columns that are split by byte, and then the bodies. */
export class Packed implements Layout {
  readonly count: number;
  readonly bytes: Uint8Array;

  constructor(batch: Uint8Array, decompress: Decompress) {
    const input = new Input(batch);
    this.count = input.uint32();
    const size = input.uint32();
    if (size > maxContentBytes) throw new Error("its content is larger than 32 MiB");

    this.bytes = decompress(input.bytes(input.uint32()), size);
    if (this.bytes.length !== size) throw new Error("its content has a wrong size");

    // Bodies that overlap could make the messages far larger than the content.
    let total = columnsBytes * this.count;
    for (let i = 0; i < this.count && total <= size; i++) total += this.word(i, lengthField);
    if (total > size) throw new Error("its messages are larger than its content");
  }

  word(i: number, field: number): number {
    const {bytes, count} = this;
    const at = 4 * field * count + i;
    return (bytes[at] | (bytes[at + count] << 8) | (bytes[at + 2 * count] << 16) | (bytes[at + 3 * count] << 24)) >>> 0;
  }
}
