// The text of a position, which has the form chorale1:FIELDS&sum=CHECKSUM.

import {crc32c} from "./crc.js";

const encoder = new TextEncoder();

/**
 * Replaces the filters in a position with their checksum, as a node does. The clients for Go and Python and the command
 * save positions with all their filters, which can be too long for a URL. A damaged position stays as it is, so that
 * the node refuses it.
 */
export function shorten(position: string): string {
  const [text, sum] = String(position).split("&sum=");
  const filters = new URLSearchParams(text).getAll("filter");
  if (filters.length === 0 || sum !== checksum(text)) return position;

  const short = `${text.replace(/&filter=[^&]*/g, "")}&filters=${checksum(filters.join("\n"))}`;
  return `${short}&sum=${checksum(short)}`;
}

/**
 * The positions of the messages in one batch. They differ only in the field seq and in the checksum, so a batch has
 * only its last position. The text before the seq is summed once, and all positions share it in memory.
 */
export class BatchPositions {
  readonly #start: string; // up to and including "&seq="
  readonly #startSum: number;
  readonly #laterFields: Uint8Array; // between the seq and "&sum="
  readonly #end: string; // those fields and "&sum="

  /** It throws if the text isn't a position. */
  constructor(last: string) {
    const parts = /^(.*&seq=)\d+((.*)&sum=)[0-9a-f]{8}$/.exec(last);
    if (!parts) throw new Error("its position lacks a seq or a checksum");

    const [, start, end, laterFields] = parts;
    this.#start = start;
    this.#startSum = crc32c.ofAscii(start);
    this.#laterFields = encoder.encode(laterFields);
    this.#end = end;
  }

  /** Returns the position after the message with this seq. */
  after(seq: number | bigint): string {
    const digits = String(seq);
    const sum = crc32c.ofBytes(this.#laterFields, crc32c.ofAscii(digits, this.#startSum));
    return this.#start + digits + this.#end + toHex(sum);
  }
}

function checksum(text: string): string {
  return toHex(crc32c.ofBytes(encoder.encode(text)));
}

/** Returns eight hexadecimal digits. It is several times as fast as toString(16), and runs for each message. */
function toHex(sum: number): string {
  const digit = (shift: number) => "0123456789abcdef".charCodeAt((sum >>> shift) & 15);
  return String.fromCharCode(digit(28), digit(24), digit(20), digit(16), digit(12), digit(8), digit(4), digit(0));
}
