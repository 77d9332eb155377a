import type {Bytes} from "./values.js";

/** Reads fields one after the other. It throws if a field goes beyond the end. */
export class Input {
  readonly view: DataView;
  offset = 0;
  #end: number;

  constructor(readonly all: Uint8Array) {
    this.#end = all.length;
    this.view = new DataView(all.buffer, all.byteOffset, all.length);
  }

  /** Continues at another place, and reads no more than `length` bytes there. */
  select(offset: number, length: number): void {
    if (offset + length > this.all.length) throw new Error("a field has an impossible length");
    this.offset = offset;
    this.#end = offset + length;
  }

  get remaining(): number {
    return this.#end - this.offset;
  }

  isAtEnd(): boolean {
    return this.offset === this.#end;
  }

  /** Moves past a field, and returns the offset at which it starts. */
  skip(length: number): number {
    const start = this.offset;
    const fits = length >= 0 && length <= this.remaining;
    if (!fits) throw new Error("a field has an impossible length");
    this.offset += length;
    return start;
  }

  /** Reports whether the field that was just skipped, and that began at `start`, has exactly these bytes. */
  isAfter(start: number, bytes: Uint8Array): boolean {
    if (this.offset - start !== bytes.length) return false;
    for (let i = 0; i < bytes.length; i++) {
      if (this.all[start + i] !== bytes[i]) return false;
    }
    return true;
  }

  /** Returns the next bytes without copying them. */
  bytes(length: number): Uint8Array {
    return this.all.subarray(this.skip(length), this.offset);
  }

  /** Returns the next bytes in their own buffer. So a message that is kept or cloned doesn't take its batch along. */
  copy(length: number): Bytes {
    return this.all.slice(this.skip(length), this.offset);
  }

  uint32(): number {
    return this.view.getUint32(this.skip(4), true);
  }

  /** Reads a length that has seven bits in each byte. Four bytes are enough for any length within a frame. */
  uvarint(): number {
    let value = 0;
    for (let shift = 0; shift < 28; shift += 7) {
      const byte = this.all[this.skip(1)];
      value |= (byte & 127) << shift;
      if (byte < 128) return value;
    }
    throw new Error("a field has an impossible length");
  }
}
