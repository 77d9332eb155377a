// Tests against a real node without TLS, whose HTTP address is in $TEST_NODE. client/suite has those with faults.

import assert from "node:assert/strict";
import {describe, it} from "node:test";
import {setTimeout as sleep} from "node:timers/promises";
import {format} from "node:util";
import {ConditionError, dial, InvalidError, PermanentError, RefusedError, UncertainError} from "chorale";
import {batchFrame} from "./encode.mjs";
import {collect, forever, range, texts, transports, until} from "./helpers.mjs";
import {FrameDecoder} from "./node_modules/chorale/dist/frames.js";

const address = process.env.TEST_NODE;

async function operate(method, target) {
  const response = await fetch(`http://${address}/v1/${target}`, {method});
  const body = await response.json();
  assert.ok(response.ok, body.message);
  return body;
}

for (const [root, dial] of transports) {
  describe(root, () => {
    const client = dial(address);

    it("keeps all bytes and odd names", async () => {
      const payload = Uint8Array.from(range(20001)).subarray(1);
      const headers = [["k", Uint8Array.of(97)], ["k", Uint8Array.of()], [Uint8Array.of(255), Uint8Array.of(254)]];
      const {seq} = await client.publish("..", payload, {headers});
      await client.publish("..", "newer");

      const got = await client.get("..", {at: seq});
      assert.deepEqual([got.payload, got.headers, got.header("k")], [payload, headers, "a"]);
      assert.throws(() => got.text(), InvalidError);

      // A batch has the same content and position as JSON.
      const lines =
        await (await fetch(`http://${address}/v1/messages?filter=..&after=${seq - 1n}&until=${seq}`)).text();
      const {position} = JSON.parse(lines.split("\n").find((line) => line.includes('"event":"message"')));
      const [delivered] = await collect(client.subscribe("..", {start: {afterSeq: seq - 1n}, until: "tip"}));
      assert.deepEqual({...delivered}, {...got, position});
    });

    it("keeps headers and texts of each length", async () => {
      const topic = `${root}/lengths`;
      const sent = [0, 1, 60, 61, 62, 63, 64, 65, 127, 128, 5461, 16383, 16384, 40000].flatMap((length) => {
        return ["x".repeat(length), "x".repeat(length >> 1) + "é🎵"];
      });
      await client.publishMany(sent.map((text) => ({topic, payload: text, headers: {a: text.slice(0, 16384), b: ""}})));

      const got = await collect(client.subscribe(topic, {until: "tip"}));
      assert.deepEqual(texts(got), sent);
      assert.deepEqual(got.map((message) => message.header("a")), sent.map((text) => text.slice(0, 16384)));
    });

    it("fails only the bad messages among concurrent ones", async () => {
      const topic = `${root}/mixed`;
      const calls = [
        client.publish(topic, "a"),
        client.publish("bad/*"),
        client.publish(topic, "b"),
        client.publish(topic, "", {expectedLastSeq: 0n}),
        client.publish(topic, "\ud800"),
        client.publish(topic, {}),
        client.publish(topic, "x".repeat(2 << 20)),
        client.publish(topic, "c"),
      ];
      const outcomes = await Promise.all(calls.map((call) => call.then(() => "ok", (e) => e.code || e.name)));
      assert.equal(outcomes.join(" "), "ok INVALID ok CONDITION_FAILED INVALID InvalidError TOO_LARGE ok");
      assert.deepEqual(texts((await client.load(topic)).messages), ["a", "b", "c"]);
    });

    it("stores an atomic batch as a whole, and other batches in part", async () => {
      const publisher = client.publisher();
      const batch = [{topic: `${root}/first`}, {topic: `${root}/second`, expectedLastSeq: 1n}];
      await assert.rejects(publisher.publishAtomic(batch), {name: "ConditionError", index: 1, lastSeq: 0n});
      assert.equal(await client.get(batch[0].topic), undefined);

      const {outcomes} = await publisher.publishMany(batch).catch((error) => error);
      assert.equal(outcomes[0].seq, (await client.get(batch[0].topic)).seq);
      assert.ok(outcomes[1] instanceof ConditionError);
    });

    it("loads and appends an entity of several pages", async () => {
      const topic = `${root}/entity`;
      assert.deepEqual(await client.load(topic), {messages: [], version: 0n});
      const version = await client.append(topic, 0n, range(4).map(() => "x".repeat(600000)));
      await assert.rejects(client.append(topic, 0n, "late"), {lastSeq: version});
      const next = await client.append(topic, version, {payload: "last", headers: {k: "v"}});

      const entity = await client.load(topic);
      assert.deepEqual([entity.messages.length, entity.version, entity.messages[4].header("k")], [5, next, "v"]);
      assert.deepEqual(texts((await client.load(topic, {after: version})).messages), ["last"]);
    });

    it("reports a message as handled once the loop asks for the next one", async () => {
      const name = `${root}/lag`;
      const acks = await Promise.all(range(3).map(() => client.publish(name)));
      const handled = async () => {
        const {subscriptions} = await operate("GET", "subscriptions");
        return BigInt(subscriptions.find((listed) => listed.name === name).handled || 0);
      };

      const subscription = await client.subscribe(name, {name});
      const messages = subscription[Symbol.asyncIterator]();
      await messages.next();
      for (const {seq} of acks.slice(0, 2)) {
        await messages.next();
        await until(async () => await handled() === seq);
      }
      subscription.close();
    });

    it("pages through messages and topics", async () => {
      const filter = `${root}/pages/*`;
      const payloads = range(1100).map(String);
      await client.publisher().publishMany(payloads.map((payload) => ({topic: `${root}/pages/${payload}`, payload})));

      const pages = [await client.page(filter, {limit: 500})];
      while (pages[0].length > 0) pages.unshift(await client.page(filter, {limit: 500, before: pages[0][0].seq}));
      assert.deepEqual(pages.map(({length}) => length), [0, 100, 500, 500]);
      assert.deepEqual(texts(pages.flat()), payloads);
      assert.deepEqual(await client.page(filter, {before: 1n}), []);
      assert.equal((await collect(client.topics(filter))).length, 1100);
    });
  });
}

it("includes a message at its own time, and joins ranges at the next millisecond", async () => {
  const client = dial(address);
  for (const payload of range(5)) await client.publish("times", String(payload));
  const {messages} = await client.load("times");
  const read = async (options) => texts(await collect(client.subscribe("times", {until: "tip", ...options})));

  for (const message of messages) {
    const {time} = message;
    assert.ok((await client.get("times", {at: time})).seq >= message.seq); // a later one can share the millisecond
    assert.ok((await read({start: {time}, until: time})).includes(message.text()));

    const before = await read({until: time});
    const after = await read({start: {time: new Date(time.getTime() + 1)}});
    assert.deepEqual([...before, ...after], texts(messages));

    assert.deepEqual(await read({start: {time: new Date(time.getTime() + 1)}, until: time}), []);
    await assert.rejects(read({start: {time: new Date(time.getTime() + 2)}, until: time}), /swap them/);
  }

  const day = new Date(2020, 0, 31);
  await assert.rejects(read({start: {time: day}, until: day}), /A date means 00:00/);
  await assert.rejects(read({until: day.toISOString()}), /pass a Date/);
  await assert.rejects(client.get("times", {at: day.toISOString()}), /pass a Date/);
  await assert.rejects(read({until: 20270102n}), /not a Unix time or a date/);
});

// Ends a stream after its first message, as if that message had had a batch of its own.
function cutAfterFirstMessage(stream) {
  const decoder = new FrameDecoder();
  for (let start = 0, end; start < stream.length; start = end) {
    end = start + 16 + stream.readUInt32LE(start);
    const [{batch}] = decoder.decode(stream.subarray(start, end));
    if (!batch) continue;

    const {seq, topic, payload, position} = batch.take();
    return Buffer.concat([stream.subarray(0, start), batchFrame([{seq, payload}], {names: {1: topic}, position})]);
  }
  return stream;
}

it("resumes each kind of start and end after every message", async (t) => {
  const [, dialWithFetch] = transports[1];
  const client = dialWithFetch(address);
  const messages = ["a1", "b1", "a2", "c1"].map((payload) => ({topic: `starts/${payload[0]}`, payload}));
  const acks = await client.publisher().publishMany(messages);

  const {fetch} = global;
  t.mock.method(global, "fetch", async (...request) => {
    const response = await fetch(...request);
    return new Response(cutAfterFirstMessage(Buffer.from(await response.arrayBuffer())), response);
  });
  const read = async (options) => texts(await collect(client.subscribe("starts/*", options))).join(" ");

  assert.equal(await read({until: "tip", onLive: () => {}}), "a1 b1 a2 c1");
  assert.equal(await read({until: "tip", start: "tip"}), "");
  assert.equal(await read({until: "tip", start: "latest"}), "b1 a2 c1");
  assert.equal(await read({until: "tip", where: 'payload != "b1"'}), "a1 a2 c1");
  assert.equal(await read({until: acks[1].seq, start: "latest"}), "a1 b1");
  assert.equal(await read({until: acks[2].seq, start: {last: 2}}), "b1 a2");
  assert.equal(await read({until: acks[2].seq, start: {afterSeq: acks[1].seq}}), "a2");
  assert.equal(await read({until: new Date(), start: {time: new Date(1000)}}), "a1 b1 a2 c1");
});

describe("groups", {concurrency: true}, () => {
  const client = dial(address);

  // Returns the helpers for a group that reads NAME/in/*, and writes to NAME/out.
  function newGroup(name) {
    const outputs = async () => texts((await client.load(`${name}/out`)).messages);
    return {
      outputs,
      put: (...payloads) => Promise.all(payloads.map((text) => client.publish(`${name}/in/${text[0]}`, text))),
      copy: (input) => ({topic: `${name}/out`, payload: input.payload}),
      awaitOutputs: (count) => until(async () => (await outputs()).length >= count),
      awaitReport: (text) => until(async () => JSON.stringify(await operate("GET", "groups")).includes(text)),

      // Starts a member, and returns the function that stops it.
      join(handler, options) {
        const stop = new AbortController();
        const defaults = {signal: stop.signal, timeoutMs: 120000, onFailure: () => {}};
        const done = client.consume(name, `${name}/in/*`, handler, {...defaults, ...options});
        return () => {
          stop.abort();
          return done;
        };
      },
    };
  }

  it("passes slots between members without repeating a call", async () => {
    const group = newGroup("shared");
    const calls = [0, 0];
    const handlerOf = (member) => async (input) => {
      calls[member]++;
      await sleep(5);
      return group.copy(input);
    };
    const inputs = [];
    const feedUntilCalled = (member) => until(async () => {
      const payloads = range(10).map((key) => `${key}-${inputs.length}`);
      inputs.push(...payloads);
      await group.put(...payloads);
      return calls[member] > 30;
    });

    const stopFirst = group.join(handlerOf(0), {slots: 4});
    await feedUntilCalled(0);
    const stopSecond = group.join(handlerOf(1), {slots: 4});
    await feedUntilCalled(1);
    await stopFirst();
    await group.awaitOutputs(inputs.length);
    await stopSecond();

    const byKey = (a, b) => a[0] - b[0];
    assert.deepEqual((await group.outputs()).sort(byKey), inputs.sort(byKey));
    assert.equal(calls[0] + calls[1], inputs.length);
  });

  it("pauses without losing its slots, and reports its lag and counters", async () => {
    const group = newGroup("paused");
    const consumer = client.consumer("paused", "paused/in/*", {slots: 2, deadLetter: "paused/failed", onFailure() {}});
    await assert.rejects(consumer.lag(), {name: "NoGroupError"});
    await group.put("a", "bad");
    consumer.pause();
    const running = consumer.run((input) => {
      if (input.text() === "bad") throw new PermanentError("no");
      return group.copy(input);
    });

    await until(() => consumer.slots.join() === "0,1");
    assert.deepEqual([(await consumer.lag()).messages, consumer.paused, consumer.stats.handled], [2, true, 0]);
    consumer.resume();
    await until(async () => (await consumer.lag()).messages === 0);

    consumer.pause();
    await group.put("c");
    consumer.stop();
    await running;
    assert.deepEqual([consumer.stats, consumer.slots], [{handled: 1, failures: 1, deadLetters: 1}, []]);
  });

  it("renews the lease of a slow handler", async () => {
    const group = newGroup("slow");
    await group.put("a");
    const stop = group.join((input) => sleep(5000, group.copy(input)), {timeoutMs: 2000});
    await group.awaitOutputs(1); // without renewals, no call would ever commit
    await stop().catch((error) => assert.ok(error instanceof UncertainError)); // on a slow machine
  });

  it("retries whatever a handler throws", async () => {
    const group = newGroup("throwing");
    const lost = Object.assign(new RefusedError("another lease has ended"), {code: "LEASE_LOST"});
    const thrown = [AbortSignal.abort().reason, undefined, Symbol(), Object.create(null), lost];
    await group.put(...thrown.map((_, i) => String(i)));
    const stop = group.join((input) => {
      if (input.attempt === 1) throw thrown[Number(input.text())];
      return group.copy(input);
    });
    await group.awaitOutputs(thrown.length);
    await stop();
  });

  it("reports a failing, a refused and a hanging message, until each is skipped", async () => {
    const group = newGroup("stuck");
    const [, failing, refused, hanging] = await group.put("a", "failing", "refused", "hanging", "z");
    let signal;
    const stop = group.join((input) => {
      if (input.seq === failing.seq) throw new Error(`attempt ${Math.min(input.attempt, 2)} \ud800`);
      if (input.seq === refused.seq) return {topic: "bad/*"};
      if (input.seq !== hanging.seq) return group.copy(input);
      signal = input.signal;
      return forever();
    });

    for (const [{seq}, report] of [[failing, "attempt 2"], [refused, "bad/*"], [hanging, "stuck/in/h"]]) {
      await group.awaitReport(report);
      assert.deepEqual(await group.outputs(), ["a"]);
      await operate("POST", `skip/stuck?seq=${seq}`);
    }
    await group.awaitOutputs(2);
    assert.ok(signal.aborted);
    await stop();
  });

  it("makes dead letters, and retries them", async () => {
    const group = newGroup("letters");
    await group.put("a", "failing", "b", "refused", "c");
    const handler = (input) => {
      if (!input.letter && input.text() === "failing") {
        input.payload.fill(0); // neither the next attempt nor the letter may see this
        throw new Error();
      }
      return !input.letter && input.text() === "refused" ? {topic: "a//b"} : [group.copy(input)];
    };
    const attempts = [];
    const onFailure = ({attempt}) => attempts.push(attempt);
    const stop = group.join(handler, {deadLetter: "letters/failed", attempts: 2, onFailure});

    await group.awaitOutputs(3);
    await operate("POST", "retry/letters");
    await group.awaitOutputs(5);
    await stop();
    assert.deepEqual(await group.outputs(), ["a", "b", "c", "failing", "refused"]);
    assert.deepEqual(attempts, [1, 2, 1, 2]);
  });

  it("makes a dead letter of each way in which a handler can fail", async (t) => {
    const recurse = () => 1 + recurse();
    const revoked = Proxy.revocable({}, {});
    revoked.revoke();
    const thrown = [
      undefined,
      null,
      "",
      "\0\n",
      "a🎵🎵🎵".repeat(1000),
      Symbol("odd"),
      Object.create(null),
      revoked.proxy,
      Object.assign(new Error(), {message: 7}),
      Object.defineProperties(new Error(), {stack: {get: assert.fail}, message: {get: assert.fail}}),
      new RefusedError("from another call"),
    ];
    const failures = [recurse, () => "no message", ...thrown.map((value) => () => Promise.reject(value))];
    t.mock.method(console, "warn", format);

    const group = newGroup("ways");
    await group.put(...range(failures.length).map(String), "good");
    const handler = (input) => (failures[input.text()] || group.copy)(input);
    const stop = group.join(handler, {deadLetter: "ways/failed", attempts: 1, onFailure: undefined});
    await group.awaitOutputs(1);
    await stop();
    assert.equal((await client.page("ways/failed/_dead/**")).length, failures.length);
  });

  it("commits nothing after a refused output when it stops", async () => {
    const group = newGroup("refusal");
    await group.put("a", "b", "c");
    let stop = group.join((input) => input.text() === "b" ? {topic: "wrong/*"} : group.copy(input));
    await group.awaitReport("wrong/*");
    await stop();

    stop = group.join(group.copy);
    await group.awaitOutputs(3);
    await stop();
    assert.deepEqual(await group.outputs(), ["a", "b", "c"]);
  });

  it("waits at a gap unless it accepts gaps, and gets deletions", async () => {
    const group = newGroup("gaps");
    await operate("POST", "groups/gaps?filter=gaps/in/*");
    await group.put("a", "x");
    await operate("POST", "retention?filter=gaps/in/x&age=1s");
    await until(async () => !(await client.get("gaps/in/x")));
    let stop = group.join(group.copy);
    await group.awaitReport("before the group handled them");
    await stop();

    const seen = [];
    const note = ({filter}) => seen.push(filter);
    stop = group.join(group.copy, {onExpired: note, onDeleted: note});
    await until(() => seen.length === 1);
    await operate("POST", "deletions?filter=gaps/in/a");
    await until(() => seen.length === 2);
    await stop();
    assert.deepEqual(seen, ["gaps/in/x", "gaps/in/a"]);
  });

  it("handles the other slots while a handler hangs", async () => {
    const group = newGroup("partly");
    await group.put("hangs");
    let hung, release;
    const stop = group.join((input) => {
      if (input.text() !== "hangs") return {topic: "partly/out", payload: String(input.slot)};
      hung = input.slot;
      return new Promise((resolve) => release = resolve);
    }, {slots: 4});
    await until(() => release);

    await group.put(..."abcdefgijklmnopqrstuvwxyz0123456789");
    await until(async () => new Set(await group.outputs()).size >= 3);
    assert.ok(!(await group.outputs()).includes(String(hung)));
    release();
    await stop();
  });

  it("stops although a handler hangs", async () => {
    const group = newGroup("hung");
    await group.put("a");
    let stopped;
    const handler = () => {
      stopped = stop().catch((error) => error);
      return forever();
    };
    const stop = group.join(handler, {timeoutMs: 5000});
    await until(() => stopped);
    assert.ok(await stopped instanceof UncertainError);
  });
});
