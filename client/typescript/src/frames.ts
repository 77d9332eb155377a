// The frames in which a node sends every stream. See "Subscribe in batches" in docs/reference/http.md.

import {type Batch, Messages} from "./batch.js";
import {crc32} from "./crc.js";
import {type Decompress, Packed, Records} from "./layout.js";
import {decodeLines, describe, type Json} from "./wire.js";

export const framesType = "application/vnd.chorale.frames";

const headBytes = 16;
const maxBodyBytes = 32 << 20;
const eventKind = 1;
const batchKind = 2;
const packedKind = 4;

/** What a runtime must have for packed batches. Browsers lack it. */
export interface Unpacker {
  decompress: Decompress;
  /** Is like `crc32.ofBytes`, but faster. */
  checksum(bytes: Uint8Array): number;
  /** Lets the event loop run timers and I/O. */
  nextTurn(): Promise<void>;
}

/** Returns the header Accept of a stream. */
export function acceptedFrames(unpacker: Unpacker | undefined): string {
  return unpacker ? framesType + "; packed=zstd" : framesType;
}

/**
 * Turns the body of one response into events. A batch becomes the event {event: "batch", batch: Batch}.
 *
 * A few bytes can unpack to megabytes. So the decoder returns a packed batch in parts, one per call, and keeps later
 * bytes as they are until it has returned the last part.
 */
export class FrameDecoder {
  /** It is set at the first damaged frame. The decoder returns nothing from that frame or later ones. */
  damage?: Error;

  readonly #topics = new Map<number, string>(); // by ID; the node has it cleared before it gets large
  readonly #head = new Uint8Array(headBytes);
  readonly #headFields = new DataView(this.#head.buffer);
  #part = this.#head; // the head or the body that is arriving
  #filled = 0; // how many of its bytes have arrived
  readonly #unread: Uint8Array[] = [];
  #batches: Batch[] = []; // the remaining parts of a packed batch

  constructor(private readonly unpacker?: Unpacker) {}

  /** Reports whether `decode` has work left without new bytes. */
  hasMore(): boolean {
    return this.#batches.length > 0 || this.#unread.length > 0;
  }

  /** Takes the next bytes, which can end anywhere, and returns the events of the frames that they complete. */
  decode(...chunks: Uint8Array[]): Json[] {
    this.#unread.push(...chunks);
    const events: Json[] = [];
    while (this.#unread.length > 0 && this.#batches.length === 0) this.#decodeChunk(this.#unread.shift()!, events);

    const batch = this.#batches.shift();
    if (batch) events.push({event: "batch", batch});
    return events;
  }

  #decodeChunk(bytes: Uint8Array, events: Json[]): void {
    let offset = 0;

    try {
      while (!this.damage) {
        if (this.#batches.length > 0) {
          this.#unread.unshift(bytes.subarray(offset));
          break;
        }

        const piece = bytes.subarray(offset, offset + this.#part.length - this.#filled);
        this.#part.set(piece, this.#filled);
        this.#filled += piece.length;
        offset += piece.length;
        if (this.#filled < this.#part.length) break;

        this.#filled = 0;
        if (this.#part === this.#head) {
          this.#part = new Uint8Array(this.#checkHead());
        } else {
          this.#decodeBody(this.#part, events);
          this.#part = this.#head;
        }
      }
    } catch (cause) {
      this.damage = new Error(`a frame of the stream is damaged: ${describe(cause)}`, {cause});
    }
  }

  /** Returns the length of the body. Without the check, a damaged length would make the client wait for a timeout. */
  #checkHead(): number {
    const {length, kind, headSum} = this.#parseHead();
    if (crc32.ofBytes(this.#head.subarray(0, 12)) !== headSum) throw new Error("its head has a wrong checksum");
    const isKnown = kind === eventKind || kind === batchKind || (kind === packedKind && this.unpacker);
    if (!isKnown) throw new Error(`it has the unknown kind ${kind}`);
    if (length > maxBodyBytes) throw new Error(`it has ${length} bytes, but the limit is 32 MiB`);
    return length;
  }

  #decodeBody(body: Uint8Array, events: Json[]): void {
    const {kind, bodySum} = this.#parseHead();
    const sum = this.unpacker?.checksum(body) ?? crc32.ofBytes(body);
    if (sum !== bodySum) throw new Error("its body has a wrong checksum");

    if (kind === packedKind) {
      this.#batches = new Messages(body, this.#topics, (bytes) => new Packed(bytes, this.unpacker!.decompress)).parts();
    } else if (kind === batchKind) {
      events.push({event: "batch", batch: new Messages(body, this.#topics, (bytes) => new Records(bytes)).whole()});
    } else {
      const [event, ...others] = decodeLines(body);
      if (typeof event?.event !== "string" || others.length > 0) throw new Error("its body isn't one event");
      events.push(event);
    }
  }

  #parseHead() {
    const field = (offset: number) => this.#headFields.getInt32(offset, true);
    return {length: field(0) >>> 0, kind: field(4), bodySum: field(8), headSum: field(12)};
  }
}
