// Writes frames as a node does. It shares no code with the client.

import {zstdCompressSync} from "node:zlib";

export const framesType = "application/vnd.chorale.frames";

function crc(polynomial, bytes) {
  let sum = ~0;
  for (const byte of bytes) {
    sum ^= byte;
    for (let bit = 0; bit < 8; bit++) sum = (sum >>> 1) ^ (sum & 1 ? polynomial : 0);
  }
  return ~sum >>> 0;
}

// Returns the position after a seq. `later` has the fields that follow the seq.
export function positionAt(seq, later = "") {
  const text = `chorale1:cluster=c1&seq=${seq}${later}`;
  return `${text}&sum=${crc(0x82f63b78, Buffer.from(text)).toString(16).padStart(8, "0")}`;
}

const uint32s = (...values) => Buffer.from(Uint32Array.from(values).buffer);
const uint64s = (...values) => Buffer.from(BigUint64Array.from(values, BigInt).buffer);
const join = (...parts) => Buffer.concat(parts.map((part) => Buffer.from(part)));
const uvarint = (value) => value < 128 ? [value] : [128 | (value & 127), ...uvarint(value >>> 7)];
const withLength = (data) => join(uvarint(Buffer.from(data).length), data);

export function frame(kind, body, length = body.length) {
  const head = uint32s(length, kind, crc(0xedb88320, body));
  return join(head, uint32s(crc(0xedb88320, head)), body);
}

export const eventFrame = (json) => frame(1, Buffer.from(json));

const bodyOf = ({headers = [], payload = ""}) => join(withLength(join(...headers.flat().map(withLength))), payload);

function record({seq, topicId = 1, prev = 0, nanoseconds = 0, ...rest}) {
  const body = bodyOf(rest);
  const size = 40 + body.length;
  return join(uint32s(size, topicId), uint64s(seq, prev, nanoseconds, 0), body, Buffer.alloc(-size & 7));
}

// Returns the content of a packed batch. The bodies are in reverse order. A message can override `offset` and `length`.
export function packedContent(messages) {
  const bodies = messages.map(bodyOf);
  let end = bodies.reduce((sum, body) => sum + body.length, 36 * messages.length);
  const rows = messages.map(({seq, topicId = 1, prev = 0, nanoseconds = 0, offset, length}, i) => {
    end -= bodies[i].length;
    return join(uint64s(seq, prev, nanoseconds), uint32s(topicId, offset ?? end, length ?? bodies[i].length));
  });
  const planes = Array.from({length: 36}, (_, byte) => rows.map((row) => row[byte]));
  return join(...planes, ...bodies.toReversed());
}

// Returns the frame of a packed batch. The options can override its parts.
export function packedFrame(messages, options = {}) {
  const {content = packedContent(messages), zstd = zstdCompressSync(content), size = content.length} = options;
  const packed = join(uint32s(options.count ?? messages.length, size, zstd.length), zstd, "padding");
  return frame(4, batchBody(messages, {...options, packed}));
}

// Returns the body of a batch. `names` has the topics by their IDs.
export function batchBody(messages, {
  names = {
    1: "t"
  },
  flags = 0,
  packed,
  position = positionAt(messages.at(-1).seq)
} = {}) {
  const ids = Object.keys(names);
  const text = join(...Object.values(names).map((name) => name + "\n"));
  const head = uint32s(flags, messages.length, position.length, ids.length, text.length);
  return join(head, position, uint32s(...ids), text, packed ?? join(...messages.map(record)));
}

export const batchFrame = (messages, options) => frame(2, batchBody(messages, options));

// Converts lines of JSON. Each message becomes a batch.
export function toFrames(lines) {
  return Buffer.concat(lines.split("\n").filter(Boolean).map((line) => {
    const {event, payload} = JSON.parse(line);
    return event === "message" ? batchFrame([{seq: /"seq":(\d+)/.exec(line)[1], payload}]) : eventFrame(line);
  }));
}

// Reads the binary body of a publish or a commit, as a node does.
export function decodeBody(body) {
  if (body.readUInt32BE(0) !== 0x8943484d) throw new Error("the body lacks its magic");
  let offset = 4;
  const take = (length) => body.subarray(offset, offset += length);
  const uint32 = () => take(4).readUInt32LE();
  const uint64 = () => take(8).readBigUInt64LE();
  const text = () => take(uint32()).toString();

  const messages = [];
  while (offset < body.length) {
    const [flags, topicBytes, bodyBytes] = [uint32(), uint32(), uint32()];
    const message = {continues: Boolean(flags & 1), topic: take(topicBytes).toString(), body: take(bodyBytes)};
    if (flags & 2) message.expect = uint64();
    if (flags & 4) message.unchanged = [uint64(), ...Array.from({length: uint32()}, text)];
    if (flags & 8) message.input = [uint64(), text()];
    if (flags & 16) message.failure = text();
    messages.push(message);
  }
  return messages;
}
