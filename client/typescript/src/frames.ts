// The frames in which a node sends every stream. See "Subscribe in batches" in docs/reference/http.md.

import {Batch} from "./batch.js";
import {crc32} from "./crc.js";
import {decodeLines, describe, type Json} from "./wire.js";

export const framesType = "application/vnd.chorale.frames";

const headBytes = 16;
const maxBodyBytes = 32 << 20;
const eventKind = 1;
const batchKind = 2;

/**
 * Turns the body of one response into events. A batch becomes the event {event: "batch", batch: Batch}.
 * The decoder holds one incomplete frame at most, and the names of the topics.
 */
export class FrameDecoder {
  /** It is set at the first damaged frame. The decoder returns nothing from that frame or later ones. */
  damage?: Error;

  readonly #topics = new Map<number, string>(); // by ID; the node has it cleared before it gets large
  readonly #head = new Uint8Array(headBytes);
  readonly #headFields = new DataView(this.#head.buffer);
  #part = this.#head; // the head or the body that is arriving
  #filled = 0; // how many of its bytes have arrived

  /** Takes the next bytes, which can end anywhere, and returns the events of the frames that they complete. */
  decode(bytes: Uint8Array): Json[] {
    const events = [];
    let offset = 0;

    try {
      while (!this.damage) {
        const piece = bytes.subarray(offset, offset + this.#part.length - this.#filled);
        this.#part.set(piece, this.#filled);
        this.#filled += piece.length;
        offset += piece.length;
        if (this.#filled < this.#part.length) break;

        this.#filled = 0;
        if (this.#part === this.#head) {
          this.#part = new Uint8Array(this.#checkHead());
        } else {
          events.push(this.#decodeBody(this.#part));
          this.#part = this.#head;
        }
      }
    } catch (cause) {
      this.damage = new Error(`a frame of the stream is damaged: ${describe(cause)}`, {cause});
    }
    return events;
  }

  /** Returns the length of the body. Without the check, a damaged length would make the client wait for a timeout. */
  #checkHead(): number {
    const {length, kind, headSum} = this.#parseHead();
    if (crc32.ofBytes(this.#head.subarray(0, 12)) !== headSum) throw new Error("its head has a wrong checksum");
    if (kind !== eventKind && kind !== batchKind) throw new Error(`it has the unknown kind ${kind}`);
    if (length > maxBodyBytes) throw new Error(`it has ${length} bytes, but the limit is 32 MiB`);
    return length;
  }

  #decodeBody(body: Uint8Array): Json {
    const {kind, bodySum} = this.#parseHead();
    if (crc32.ofBytes(body) !== bodySum) throw new Error("its body has a wrong checksum");
    if (kind === batchKind) return {event: "batch", batch: new Batch(body, this.#topics)};

    const [event, ...others] = decodeLines(body);
    if (typeof event?.event !== "string" || others.length > 0) throw new Error("its body isn't one event");
    return event;
  }

  #parseHead() {
    const field = (offset: number) => this.#headFields.getInt32(offset, true);
    return {length: field(0) >>> 0, kind: field(4), bodySum: field(8), headSum: field(12)};
  }
}
