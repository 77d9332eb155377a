// Checksums. Browsers have no CRC, and Node.js has no CRC-32C.

/**
 * A 32-bit CRC. It takes eight bytes in each step ("slicing-by-8"), because every byte of a stream passes through.
 * Checksums are signed, because engines must allocate a number above 2^31.
 */
class Crc {
  // Entry 256 × n + b is the remainder of the byte b, followed by n zero bytes.
  readonly #table = new Int32Array(8 * 256);

  constructor(polynomial: number) {
    const table = this.#table;
    for (let byte = 0; byte < 256; byte++) {
      let crc = byte;
      for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? polynomial : 0);
      table[byte] = crc;
    }
    for (let i = 256; i < table.length; i++) {
      const shorter = table[i - 256];
      table[i] = (shorter >>> 8) ^ table[shorter & 255];
    }
  }

  /** Returns the checksum of bytes. To continue a checksum, pass that of the earlier bytes as `before`. */
  ofBytes(bytes: Uint8Array, before = 0): number {
    const table = this.#table;
    let crc = ~before;
    let i = 0;

    for (; i + 8 <= bytes.length; i += 8) {
      crc = table[7 * 256 + ((crc ^ bytes[i]) & 255)] ^
        table[6 * 256 + (((crc >>> 8) ^ bytes[i + 1]) & 255)] ^
        table[5 * 256 + (((crc >>> 16) ^ bytes[i + 2]) & 255)] ^
        table[4 * 256 + ((crc >>> 24) ^ bytes[i + 3])] ^
        table[3 * 256 + bytes[i + 4]] ^
        table[2 * 256 + bytes[i + 5]] ^
        table[256 + bytes[i + 6]] ^
        table[bytes[i + 7]];
    }
    for (; i < bytes.length; i++) crc = (crc >>> 8) ^ table[(crc ^ bytes[i]) & 255];
    return ~crc;
  }

  /** Is like `ofBytes` for text in ASCII, which it needn't encode. */
  ofAscii(text: string, before = 0): number {
    const table = this.#table;
    let crc = ~before;
    for (let i = 0; i < text.length; i++) crc = (crc >>> 8) ^ table[(crc ^ text.charCodeAt(i)) & 255];
    return ~crc;
  }
}

/** CRC-32 (IEEE), which frames have. */
export const crc32 = new Crc(0xedb88320);

/** CRC-32C (Castagnoli), which positions have. */
export const crc32c = new Crc(0x82f63b78);
