// What Node.js adds to the decoding of frames.

import {setImmediate} from "node:timers/promises";
import * as zlib from "node:zlib";

import type {Unpacker} from "./frames.js";

const unpacker: Unpacker = {
  checksum: (bytes) => zlib.crc32(bytes) | 0,
  nextTurn: () => setImmediate(),

  decompress(frame, limit) {
    const content = zlib.zstdDecompressSync(frame, {
      maxOutputLength: limit,
      chunkSize: limit + zlib.constants.Z_MIN_CHUNK, // Node.js would have to join several chunks
      params: {[zlib.constants.ZSTD_d_windowLogMax]: 25}, // 32 MiB
    });
    return new Uint8Array(content.buffer, content.byteOffset, content.length); // a Buffer's slice wouldn't copy
  },
};

/** It is undefined in a runtime that imitates Node.js, but lacks zstd. */
export const nodeUnpacker = "zstdDecompressSync" in zlib ? unpacker : undefined;
