import {InvalidError} from "./errors.js";
import type {Data} from "./values.js";

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", {ignoreBOM: true}); // ignoreBOM keeps a byte order mark

// Bytes that aren't UTF-8 are decoded as U+FFFD.
const forbidden = /[\p{Cc}%/*\ufeff\ufffd]/u;
// The beginning of a reserved name, and the wildcards of MQTT and NATS.
const misleading = /^_|(?:^|\.)[#+>]$/g;

const percentEncoded = (byte: number) => "%" + byte.toString(16).toUpperCase().padStart(2, "0");
const withLastEncoded = (text: string) => text.slice(0, -1) + percentEncoded(text.charCodeAt(text.length - 1));

/**
 * Turns a key into one level of a topic's name, as the import from Kafka does for {key}.
 *
 * It percent-encodes what a level can't have, and the percent sign, so different keys get different levels. For
 * example, "eu/7" becomes "eu%2F7". null becomes "%null", and an empty key "%empty". A string stands for its UTF-8.
 *
 * If the level wouldn't be in NFC, as a new name must, it encodes all but ASCII. It never shortens a key.
 */
export function keyLevel(key: Data | null): string {
  if (key === null) return "%null";
  const bytes = bytesOf(key);

  let level = "";
  for (let at = 0; at < bytes.length;) {
    const first = bytes[at];
    const size = Math.max(1, Math.clz32(~(first << 24))); // in UTF-8, the leading ones count a character's bytes
    const character = first < 128 ? String.fromCharCode(first) : decoder.decode(bytes.subarray(at, at + size));
    if (forbidden.test(character)) {
      level += percentEncoded(first);
      at++; // the character's other bytes aren't UTF-8 without this one, so they are encoded too
    } else {
      level += character;
      at += size;
    }
  }
  level = level.replace(misleading, withLastEncoded) || "%empty";
  return level === level.normalize("NFC") ? level : level.replace(/\P{ASCII}+/gu, encodeURIComponent);
}

function bytesOf(key: unknown): Uint8Array {
  if (ArrayBuffer.isView(key)) return new Uint8Array(key.buffer, key.byteOffset, key.byteLength);
  if (typeof key === "string" && key.isWellFormed()) return encoder.encode(key);
  throw new InvalidError("the key is invalid: pass a Uint8Array, text without a lone surrogate, or null");
}
