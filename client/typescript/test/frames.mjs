// Tests of the decoder of streams, without a network.

import assert from "node:assert/strict";
import {test} from "node:test";
import {zstdCompressSync} from "node:zlib";
import {batchBody, batchFrame, eventFrame, frame, packedContent, packedFrame, positionAt} from "./encode.mjs";
import {range} from "./helpers.mjs";
import {crc32, crc32c} from "./node_modules/chorale/dist/crc.js";
import {FrameDecoder} from "./node_modules/chorale/dist/frames.js";
import {nodeUnpacker} from "./node_modules/chorale/dist/node-unpacker.js";

const bytes = (data) => new Uint8Array(Buffer.from(data));

function takeAll(batch) {
  const messages = [];
  while (batch.hasMore()) messages.push({...batch.take()});
  return messages;
}

// Returns the events of the chunks, with each message as a plain object, and the text of the damage.
function decode(...chunks) {
  const decoder = new FrameDecoder(nodeUnpacker);
  const events = chunks.flatMap((chunk) => decoder.decode(chunk));
  while (decoder.hasMore()) events.push(...decoder.decode());
  const plain = events.map((event) => event.batch ? takeAll(event.batch) : event);
  return {events: plain, damage: decoder.damage && decoder.damage.message};
}

function delivery(seq, topic, fields) {
  const defaults = {prev: 0n, time: new Date(0), publisher: undefined, headers: [], payload: bytes("")};
  return {seq, topic, position: positionAt(seq), ...defaults, ...fields};
}

const large = 2n ** 63n + 1n;
const later = "&unread=a%2F%2A%2A&where=0123abcd";
const headers = [["\ufeffk", "v".repeat(200)], [bytes([255]), ""], ["chorale-publisher", "alice"]];
const richMessage = {
  seq: 10,
  prev: 9,
  nanoseconds: 1893553445678999999n,
  headers,
  payload: [0, 255, 10]
};

// A stream with every feature of the format: each frame, and the event that it must become.
const stream = [
  [eventFrame('{"event":"opened","after_seq":0}\n'), {event: "opened", after_seq: 0}],
  [
    batchFrame([{seq: 9, payload: "7 bytes"}, richMessage, {seq: 11, topicId: 2 ** 32 - 1}],
      {names: {1: "t", [2 ** 32 - 1]: "\ufeff🎵/é"}}),
    [
      delivery(9n, "t", {payload: bytes("7 bytes")}),
      delivery(10n, "t", {
        prev: 9n,
        time: new Date("2030-01-02T03:04:05.678Z"),
        publisher: "alice",
        headers: headers.map(([key, value]) => [key, bytes(value)]),
        payload: bytes([0, 255, 10]),
      }),
      delivery(11n, "\ufeff🎵/é"),
    ],
  ],
  [packedFrame([{seq: 12}], {names: {}}), [delivery(12n, "t")]],
  [
    batchFrame([{seq: 13}, {seq: large, prev: large - 1n}],
      {names: {1: "renamed"}, flags: 1, position: positionAt(large, later)}),
    [
      delivery(13n, "renamed", {position: positionAt(13, later)}),
      delivery(large, "renamed", {position: positionAt(large, later), prev: large - 1n}),
    ],
  ],
  [eventFrame(`{"event":"end","seq":${large}}`), {event: "end", seq: String(large)}],
];
const whole = Buffer.concat(stream.map(([frame]) => frame));

// Returns the events of the frames that end before an offset.
function eventsBefore(offset) {
  let end = 0;
  return stream.filter(([frame]) => (end += frame.length) <= offset).map(([, event]) => event);
}

test("the checksums have their standard check values", () => {
  assert.equal(crc32.ofBytes(bytes("123456789")) >>> 0, 0xcbf43926);
  assert.equal(crc32c.ofBytes(bytes("123456789")) >>> 0, 0xe3069283);
});

test("a stream can be split at any byte", () => {
  const want = {events: eventsBefore(Infinity), damage: undefined};
  for (const i of range(whole.length + 1)) assert.deepEqual(decode(whole.subarray(0, i), whole.subarray(i)), want);
  assert.deepEqual(decode(...Array.from(whole, (byte) => Uint8Array.of(byte))), want);
});

test("a truncated stream has exactly its complete frames", () => {
  for (const i of range(whole.length)) {
    assert.deepEqual(decode(whole.subarray(0, i)), {events: eventsBefore(i), damage: undefined});
  }
});

test("a stream ends before the frame with a damaged byte", () => {
  for (const i of range(whole.length)) {
    for (const mask of [1, 16, 128, 255]) {
      const damaged = Buffer.from(whole);
      damaged[i] ^= mask;

      const {events, damage} = decode(damaged, whole);
      assert.deepEqual(events, eventsBefore(i));
      assert.match(damage, /wrong checksum/);
    }
  }
});

test("a malformed frame is damaged, although its checksums are right", () => {
  const body = batchBody([{seq: 1, headers: [["k", "v"]]}]);
  const record = body.length - 48;
  const changed = (offset, ...values) =>
    frame(2, Buffer.from(body).fill(bytes(values), offset, offset + values.length));

  const cases = [
    [frame(3, body), /unknown kind 3/],
    [frame(2, bytes(""), 2 ** 25 + 1), /the limit is 32 MiB/],
    [eventFrame(""), /JSON/],
    [eventFrame("null"), /isn't one event/],
    [eventFrame('{"event":"live"}\n{"event":"end"}'), /isn't one event/],
    [batchFrame([{seq: 1}, {seq: 1}]), /seq 1 after seq 1/],
    [changed(0, 2), /unexpected flags 2/],
    [changed(4, 2), /1 of 2 messages/],
    [changed(20 + body.subarray(20).indexOf("&seq="), 32), /lacks a seq/],
    [changed(record - 2, 255), /isn't UTF-8/],
    [changed(record - 1, 32), /fewer names/],
    [changed(record, 39), /impossible length/],
    [changed(record, 49), /impossible length/],
    [changed(record + 4, 7), /name of topic 7/],
    [changed(record + 40, 3), /a header is longer/],
    [changed(record + 40, 128, 128, 128, 128), /impossible length/],
    ...range(body.length).map((length) => [frame(2, body.subarray(0, length)), /damaged/]),
  ];
  for (const [malformed, want] of cases) {
    const {events, damage} = decode(malformed);
    assert.deepEqual(events, []);
    assert.match(damage, want);
  }
});

test("any batch with right checksums has all its messages or none", () => {
  const body = stream[1][0].subarray(16);
  for (const i of range(body.length)) {
    for (const value of [0, 1, 10, 127, 128, 255]) {
      const {events, damage} = decode(frame(2, Buffer.from(body).fill(value, i, i + 1)));
      assert.deepEqual(events.map(({length}) => length), damage ? [] : [3]);
    }
  }
});

test("the decoder forgets the names of topics when the node says so", () => {
  const {events, damage} = decode(batchFrame([{seq: 1}]), batchFrame([{seq: 2}], {names: {2: "u"}, flags: 1}));
  assert.equal(events.length, 1);
  assert.match(damage, /name of topic 1/);
});

test("a time is rounded down to its millisecond", () => {
  for (const ms of [0, 1, 4294, 4295, Date.UTC(2030, 0), Date.UTC(2262, 0)]) {
    const messages = [0n, 1n, 999_999n].map((rest, i) => ({seq: i + 1, nanoseconds: BigInt(ms) * 1_000_000n + rest}));
    const [decoded] = decode(batchFrame(messages)).events;
    assert.deepEqual(decoded.map(({time}) => time.getTime()), [ms, ms, ms]);
  }
});

test("headers are decoded once, when they are read, and can be replaced", (t) => {
  const [{batch}] = new FrameDecoder().decode(batchFrame([1, 2, 3].map((seq) => ({...richMessage, seq}))));
  batch.take();
  const decoding = t.mock.method(TextDecoder.prototype, "decode");
  const [frozen, changed] = [Object.freeze(batch.take()), batch.take()];
  assert.deepEqual([frozen.publisher, decoding.mock.calls.length], ["alice", 0]);

  assert.equal(frozen.header("chorale-publisher"), "alice");
  assert.equal(frozen.headers, frozen.headers);
  changed.headers = [];
  assert.deepEqual({...changed}.headers, []);
});

test("a message shares no buffer with its batch, so keeping it keeps nothing else", () => {
  for (const encode of [batchFrame, packedFrame]) {
    const [[{headers, payload}]] = decode(encode([richMessage])).events;
    for (const data of [payload, ...headers.flat()].filter(ArrayBuffer.isView)) {
      assert.equal(data.buffer.byteLength, data.length);
    }
  }
});

test("a packed batch has the same messages as records", () => {
  const messages = [{seq: 9}, richMessage, {seq: large, prev: large - 1n, topicId: 2 ** 32 - 1, nanoseconds: -1}];
  const options = {names: {1: "t", [2 ** 32 - 1]: "u"}, position: positionAt(large, later)};
  const got = decode(packedFrame(messages, options));
  assert.equal(got.events[0].length, 3);
  assert.deepEqual(got, decode(batchFrame(messages, options)));
});

test("packed batches come in small parts, and the next one stays packed meanwhile", (t) => {
  const decompress = t.mock.fn(nodeUnpacker.decompress);
  const decoder = new FrameDecoder({...nodeUnpacker, decompress});
  const packed = (first) => packedFrame(range(4).map((i) => ({seq: first + i, payload: "x".repeat(40_000)})));

  const describe = (events) => events.map(({batch}) => [batch.firstSeq, batch.position, decompress.mock.callCount()]);
  const parts = [describe(decoder.decode(Buffer.concat([packed(1), packed(5)])))];
  while (decoder.hasMore()) parts.push(describe(decoder.decode()));
  assert.deepEqual(parts.filter(({length}) => length > 0),
    [[[1n, positionAt(2), 1]], [[3n, positionAt(4), 1]], [[5n, positionAt(6), 2]], [[7n, positionAt(8), 2]]]);
});

test("a malformed or oversized packed batch has no messages, even if only its last part is wrong", () => {
  const first = {seq: 1, payload: "x".repeat(70_000)};
  const messages = [first, {seq: 2, headers: [["k", "v"]]}];
  const content = packedContent(messages);
  const zstd = zstdCompressSync(content);
  const last = (fields) => packedFrame([first, {...messages[1], ...fields}]);

  const cases = [
    [packedFrame(messages, {size: 2 ** 25 + 1}), /larger than 32 MiB/],
    [packedFrame(messages, {zstd: zstdCompressSync(Buffer.alloc(2 ** 24))}), /larger than 70078 bytes/],
    [packedFrame(messages, {size: content.length + 1}), /wrong size/],
    [packedFrame(messages, {size: 0}), /damaged/],
    [packedFrame(messages, {zstd: zstd.subarray(0, -1)}), /damaged/],
    [packedFrame(messages, {zstd: bytes("not zstd")}), /damaged/],
    [packedFrame(messages, {count: 0}), /0 of 2 messages/],
    [packedFrame(messages, {count: 2 ** 32 - 1}), /larger than its content/],
    [packedFrame(messages, {content: Buffer.from(content).fill(3, 72, 73)}), /a header is longer/],
    [last({offset: 77, length: 70_001}), /larger than its content/],
    [last({offset: content.length - 4}), /impossible length/],
    [last({length: 0}), /impossible length/],
    [last({length: 4}), /impossible length/],
    [last({seq: 1}), /seq 1 after seq 1/],
    [last({topicId: 7}), /name of topic 7/],
  ];
  for (const [malformed, want] of cases) {
    const {events, damage} = decode(malformed);
    assert.deepEqual(events, []);
    assert.match(damage, want);
  }
});
