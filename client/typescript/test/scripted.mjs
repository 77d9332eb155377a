// Tests against scripted nodes, for what real ones rarely do. The process must end by itself, so a timer or a
// connection that the client leaks fails the run, as does an unhandled rejection.

import assert from "node:assert/strict";
import {getEventListeners, once} from "node:events";
import {createServer} from "node:http";
import {buffer} from "node:stream/consumers";
import {test} from "node:test";
import {setTimeout as sleep} from "node:timers/promises";
import {inspect} from "node:util";
import {setFlagsFromString} from "node:v8";
import {runInNewContext} from "node:vm";
import * as chorale from "chorale";
import {batchFrame, decodeBody, eventFrame, framesType, packedFrame, positionAt as at, toFrames} from "./encode.mjs";
import {collect, forever, range, texts, transports, until} from "./helpers.mjs";
import {Backoff, unlessStalled} from "./node_modules/chorale/dist/async.js";
import {Nodes} from "./node_modules/chorale/dist/nodes.js";
import {Pause} from "./node_modules/chorale/dist/pause.js";
import {Silence} from "./node_modules/chorale/dist/silence.js";
import {Streak} from "./node_modules/chorale/dist/streak.js";

// Starts a node that answers each request with the next function of a script. The last one repeats.
async function startNode(t, ...script) {
  const requests = [];
  const server = createServer(async (incoming, response) => {
    const url = new URL(incoming.url, "http://node");
    const request = {path: url.pathname, query: Object.fromEntries(url.searchParams), headers: incoming.headers};
    request.port = incoming.socket.remotePort;
    response.on("close", () => request.closed = true);
    const body = await buffer(incoming).catch(() => "");
    const isBinary = body.length > 0 && incoming.headers["content-type"] === "application/vnd.chorale.messages";
    request.messages = isBinary ? decodeBody(body) : [];
    requests.push(request);
    if (incoming.headers.accept?.startsWith(framesType)) response.setHeader("Content-Type", framesType);
    script[Math.min(requests.length, script.length) - 1](response, request);
  });
  server.keepAliveTimeout = 0; // on a slow machine, a timeout would add a retry
  await once(server.listen(0, "127.0.0.1"), "listening");

  t.after(() => {
    server.close();
    server.closeAllConnections();
  });
  return {address: `127.0.0.1:${server.address().port}`, requests};
}

// Lines of a response.
const line = (fields) => JSON.stringify(fields) + "\n";
const event = (kind, seq, fields) => `{"seq":${seq},` + line({event: kind, position: at(seq), ...fields}).slice(1);
const opened = (seq, end = 0) => `{"event":"opened","after_seq":${seq},"until_seq":${end},"position":"${at(seq)}"}\n`;
const message = (seq, payload = "") => event("message", seq, {topic: "t", payload});

// Returns lines in the format that the request has asked for.
const encode = (response, lines) => response.hasHeader("Content-Type") ? toFrames(lines.join("")) : lines.join("");

// Steps of a script.
const send = (...lines) => (response) => response.setHeader("Chorale-Cluster", "c1").end(encode(response, lines));
const sendAndHang = (...lines) => (response) => response.write(encode(response, lines));
const refuse = (status, code, fields) => (response) => response.writeHead(status).end(line({code, ...fields}));
const hang = () => {};
const cut = (response) => response.destroy();

function store(response, {headers, messages}) {
  const number = BigInt(headers["chorale-number"]);
  const count = messages.filter(({continues}) => !continues).length;
  response.setHeader("Chorale-Next-Number", String(number + BigInt(count)));
  response.end(`{"outcomes":[{"count":${count},"seq":${number}}]}\n`);
}

const header = (node, name) => node.requests.map(({headers}) => headers[name]);

// Returns "stored" or the name of the error, for each call.
const outcomesOf = (calls) => Promise.all(calls.map((call) => call.then(() => "stored", (error) => error.name)));

// Starts a call with a timeout. It returns the call's promise, and a function that lets the timeout expire.
function withManualTimeout(t, start) {
  const {mock} = t.mock.method(global, "setTimeout");
  const call = start({timeoutMs: 3_600_000});
  const [expire] = mock.calls[0].arguments;
  mock.restore();
  return [call, expire];
}

// Runs a test with each transport.
function testBoth(name, body) {
  for (const [transport, dial] of transports) test(`${name} (${transport})`, (t) => body(t, dial));
}

testBoth("seqs above 2^53 and characters survive any split into chunks", async (t, dial) => {
  const seq = 2n ** 62n + 1n;
  const payload = `\ufeff🎵é{"seq":${seq},"a":1}`;
  const node = await startNode(t, async (response) => {
    const lines = opened(seq - 1n, seq) + line({event: "unknown"}) + message(seq, payload) + event("end", seq);
    for (const byte of toFrames(lines)) {
      response.write(Uint8Array.of(byte));
      await sleep(1);
    }
    response.end();
  });

  const [got] = await collect(dial(node.address).subscribe("t", {until: seq}));
  assert.deepEqual([got.seq, got.text(), got.payload], [seq, payload, new TextEncoder().encode(payload)]);
});

testBoth("numbers and conditions above 2^53 are exact", async (t, dial) => {
  const large = 2n ** 60n + 1n;
  const node = await startNode(t, send('{"instance":0}'), send(`{"last_number":${large}}`), store);
  const ack = await dial(node.address).publisher({producer: "p"}).publish({topic: "t", expectedLastSeq: large});
  assert.equal(ack.seq, large + 1n);
  assert.equal(node.requests[2].messages[0].expect, large);
});

testBoth("a subscription leaves a silent node, and says that it waits", async (t, dial) => {
  const first = (response) =>
    response.write(toFrames(opened(0, 2) + message(1, "a") + message(2, "b")).subarray(0, -1));
  const resumed = send(opened(1, 2), message(2, "b"), event("end", 2));
  const node = await startNode(t, (response, {query}) => (query.position === at(1) ? resumed : first)(response));
  const waits = [];
  const client = dial(node.address, {stallTimeoutMs: 200, onWait: (wait) => waits.push(wait && wait.reason)});

  assert.deepEqual(texts(await collect(client.subscribe("t", {until: "tip"}))), ["a", "b"]);
  assert.deepEqual(waits.slice(-2), ["outage", undefined]);
  await until(() => node.requests[0].closed);
});

testBoth("closing a subscription ends its request, also after a garbage collection", async (t, dial) => {
  const node = await startNode(t, sendAndHang(opened(0), message(1, "a")));
  setFlagsFromString("--expose-gc");
  const collectGarbage = runInNewContext("gc");

  for await (const got of await dial(node.address).subscribe("t")) {
    assert.equal(got.text(), "a");
    await sleep(0); // a weak reference holds its target until the current task has ended
    collectGarbage();
    break;
  }
  await until(() => node.requests[0].closed);
});

testBoth("a subscription resumes before a damaged frame, and says why", async (t, dial) => {
  const damaged = batchFrame([{seq: 2, payload: "b"}, {seq: 3, payload: "c"}]);
  damaged[damaged.length - 7] ^= 1; // the last payload
  const first = Buffer.concat([toFrames(opened(0, 4) + message(1, "a")), damaged, toFrames(message(4, "d"))]);
  const resumed = send(opened(1, 4), message(2, "b"), message(3, "c"), message(4, "d"), event("end", 4));
  const node = await startNode(t, (response) => response.write(first), resumed);
  const waits = [];
  const client = dial(node.address, {stallTimeoutMs: Infinity, onWait: (wait) => waits.push(wait)});

  assert.deepEqual(texts(await collect(client.subscribe("t", {until: 4n}))), ["a", "b", "c", "d"]);
  assert.equal(node.requests[1].query.position, at(1));
  assert.match(waits[0].error.message, /a frame of the stream is damaged/);
});

testBoth("a page of a proxy isn't taken for a stream", async (t, dial) => {
  const node = await startNode(t, (response) => response.setHeader("Content-Type", "text/html").end("<html>"));
  const subscribing = dial(node.address, {connectTimeoutMs: 1}).subscribe("t");
  await assert.rejects(subscribing, {name: "UnavailableError", message: /text\/html instead of/});
});

testBoth("a proxy's 404 or redirect is an outage, but fails fast if no node has ever answered", async (t, dial) => {
  for (const status of [302, 404]) {
    const proxy = (response) => response.writeHead(status, {Location: "/sorry"}).end("<html>");
    const node = await startNode(t, send(opened(0, 1)), proxy, send(opened(0, 1), message(1), event("end", 1)), proxy);
    assert.equal((await collect(dial(node.address).subscribe("t", {until: 1n}))).length, 1);

    const wrong = dial(node.address, {connectTimeoutMs: 1}).get("t");
    await assert.rejects(wrong, {name: "UnavailableError", message: /HTTP \d+.*check that each address/});
  }
});

testBoth("a message outside of a batch isn't skipped", async (t, dial) => {
  const frames = [opened(0, 1), message(1), event("end", 1)].map(eventFrame);
  const node = await startNode(t, (response) => response.end(Buffer.concat(frames)));
  await assert.rejects(collect(dial(node.address).subscribe("t", {until: 1n})), chorale.ViolationError);
});

testBoth("a gap belongs to the first message of a batch, and each message moves the position", async (t, dial) => {
  const before = toFrames(opened(0, 4) + line({event: "expired", topic: "t", last: 1}));
  const frames = [before, batchFrame([{seq: 2}, {seq: 3}, {seq: 4}]), toFrames(event("end", 4))];
  const node = await startNode(t, (response) => response.end(Buffer.concat(frames)));

  const seen = [];
  const subscription = await dial(node.address).subscribe("t", {until: 4n, onExpired: () => seen.push("gap")});
  for await (const got of subscription) {
    seen.push([subscription.position, got.position]);
    Object.assign(got, {seq: "changed", position: "changed"}); // as a program may do before JSON.stringify
  }
  assert.deepEqual(seen, ["gap", [at(0), at(2)], [at(2), at(3)], [at(3), at(4)]]);
});

testBoth("calls of next that don't wait for each other get the messages in order", async (t, dial) => {
  const batches = [[1, 2, 3], [4, 5, 6]].map((seqs) => batchFrame(seqs.map((seq) => ({seq}))));
  const frames = Buffer.concat([toFrames(opened(0)), ...batches]);
  const node = await startNode(t, (response) => response.write(frames));
  const subscription = await dial(node.address).subscribe("t");
  t.after(() => subscription.close());

  // Several calls are pending at any time, so new calls meet those that still wait for a batch.
  const messages = subscription[Symbol.asyncIterator]();
  const calls = [messages.next(), messages.next(), messages.next()];
  for (const i of range(3)) calls.push(calls[i].then(() => messages.next()));
  assert.deepEqual((await Promise.all(calls)).map(({value}) => value.seq), [1n, 2n, 3n, 4n, 5n, 6n]);
});

// Starts two nodes that share a script, and returns their addresses and the URLs of their requests.
async function startPair(t, ...script) {
  const urls = [];
  const next = (response, request) => {
    urls.push(request.headers.host + request.path);
    script[Math.min(urls.length, script.length) - 1](response, request);
  };
  return {urls, addresses: [(await startNode(t, next)).address, (await startNode(t, next)).address]};
}

testBoth("a wait prefers a node's answer to another node's broken connection", async (t, dial) => {
  const waits = [];
  const refusing = await startNode(t, refuse(503, "UNAVAILABLE", {message: "no quorum"}));
  const broken = await startNode(t, cut);
  const client = dial([refusing.address, broken.address], {onWait: (wait) => waits.push(wait?.error.message)});
  const call = assert.rejects(client.get("t"), chorale.ClosedError);

  const attempts = (node) => node.requests.filter(({path}) => !path.endsWith("status")).length;
  await until(() => attempts(refusing) >= 3 && attempts(broken) >= 3);
  const answer = `node ${refusing.address}: no quorum`;
  assert.deepEqual(waits.slice(waits.indexOf(answer)), [answer]);
  await client.close();
  await call;
});

// Stops the client's clock, and returns a function that advances it.
function stopClock(t) {
  let now = performance.now();
  performance.now = () => now;
  t.after(() => delete performance.now);
  return (ms) => now += ms;
}

// Returns a step that fails after so much time that a call gives up.
function cutAfterAnHour(t) {
  const advance = stopClock(t);
  return (response) => {
    advance(3600_000);
    cut(response);
  };
}

testBoth("a subscription returns to its best node once that accepts it", async (t, dial) => {
  const advance = stopClock(t);
  let left = false;
  const quiet = (response) => {
    response.write(toFrames(opened(0) + message(1, "a")));
    const timer = setInterval(() => response.write(toFrames(event("progress", 1))), 2);
    response.on("close", () => clearInterval(timer)).on("close", () => left = true);
  };
  const ready = send(line({not_ready: ""}));
  const starting = send(line({not_ready: "starting"}));
  const {urls, addresses} = await startPair(t, refuse(503, "UNAVAILABLE"), ready, quiet, starting, ready,
    refuse(429, "QUOTA_EXCEEDED"), ready, sendAndHang(opened(1), message(2, "b")));

  const waits = [];
  const client = dial(addresses, {stallTimeoutMs: Infinity, onWait: (wait) => waits.push(wait && wait.reason)});
  const messages = (await client.subscribe("t"))[Symbol.asyncIterator]();
  await messages.next();
  const second = messages.next();
  for (const requests of [4, 6, 8]) {
    advance(180_000);
    await until(() => urls.length >= requests);
  }
  assert.equal((await second).value.text(), "b");
  await until(() => left);
  client.close();

  const [best, probe] = [urls[0], urls[0].replace("messages", "status")];
  assert.deepEqual(urls.slice(3), [probe, probe, best, probe, best]);
  assert.deepEqual(waits, ["outage", undefined]);
});

testBoth("calls return to a node that has failed", async (t, dial) => {
  const advance = stopClock(t);
  const serve = (response, request) => (request.path === "/v1/status" ? send("{}") : store)(response, request);
  const {urls, addresses} = await startPair(t, refuse(503, "UNAVAILABLE"), serve);
  const client = dial(addresses);
  for (const payload of "ab") await client.publish("t", payload);
  assert.equal(urls.lastIndexOf(urls[0]), 0);

  while (urls.lastIndexOf(urls[0]) === 0) {
    advance(10_000);
    await client.publish("t", "c");
  }
});

testBoth("a node that answers pings keeps its call, also after aborted ones", async (t, dial) => {
  let pings = 0;
  const calls = [];
  const {addresses} = await startPair(t, (response, {path, headers}) => {
    if (path !== "/v1/status") return calls.push({response, host: headers.host});
    if (headers.host !== calls[0]?.host) return; // without a witness, a slow machine can't cause a failover
    pings++;
    send(line({}))(response);
  });
  const client = dial(addresses, {stallTimeoutMs: 1000, onWait: hang});
  t.after(() => client.close());

  const stop = new AbortController();
  const aborted = assert.rejects(client.get("t", {signal: stop.signal}));
  await until(() => calls.length === 1);
  stop.abort();
  await aborted;
  await until(() => pings > 0);

  const call = client.get("t");
  await until(() => pings > 2 && calls.length > 1);
  send(message(1))(calls.at(-1).response);
  await call;
  assert.deepEqual(calls.map(({host}) => host), [calls[0].host, calls[0].host]);
});

// An outage of the client's network looks like a slow node, whose steps are then longer than the limit for a ping.
test("after an outage, the client still asks each witness in turn", async (t) => {
  const awake = setInterval(hang, 1000); // the client's timers don't keep the process alive
  t.after(() => clearInterval(awake));
  const nodes = new Nodes(["a", "b", "c"].map((host) => new URL(`http://${host}`)), async () => true);
  const [own, silentWitness, witness] = nodes.shared;
  const healed = sleep(150).then(() => silence.hear(own));
  let answer = async (node) => node === own && healed;
  const silence = new Silence(40, nodes, (node) => answer(node));
  await silence.expect(own, healed);
  silence.settle(own);

  const pinged = [];
  answer = async (node) => pinged.push(node) && node === witness && silence.hear(witness);
  await assert.rejects(silence.expect(own, new Promise(hang)), /it is silent/);
  assert.deepEqual(pinged.map(String), [own, silentWitness, witness, own].map(String));
});

testBoth("a refused call doesn't fail over to a silent node", async (t, dial) => {
  const hosts = [];
  const {addresses} = await startPair(t, (response, {path, headers}) => {
    if (path === "/v1/status") return;
    hosts.push(headers.host);
    (hosts.length < 3 ? refuse(503, "UNAVAILABLE", {message: "no leader"}) : send(message(1)))(response);
  });
  const client = dial(addresses, {stallTimeoutMs: Infinity});
  t.after(() => client.close());

  await client.get("t");
  assert.equal(new Set(hosts).size, 1);
});

testBoth("a publish is repeated unchanged after silence, a cut and a proxy's error", async (t, dial) => {
  const node = await startNode(t, hang, cut, (response) => response.writeHead(502).end("<html>"), store);
  await dial(`http://${node.address}/prefix/`, {stallTimeoutMs: 20, connectTimeoutMs: 1e6}).publish("t", "a");
  assert.deepEqual(header(node, "chorale-number").slice(0, 4), ["1", "1", "1", "1"]);
  assert.equal(new Set(header(node, "chorale-producer")).size, 1);
  assert.equal(node.requests[0].path, "/prefix/v1/messages");
});

testBoth("a failover keeps the end, and repeats no gap, deletion or live", async (t, dial) => {
  const reports = line({event: "expired", topic: "t", last: 2}) + event("deleted", 3, {filter: "a", more: true});
  const node = await startNode(t, send(opened(1, 4), event("live", 1), line({event: "trimmed", until: 5}), reports),
    send(opened(1, 5), reports, event("deleted", 3, {filter: "b"}), event("live", 5), event("end", 5)));
  const seen = [];
  const note = (report) => seen.push(report ? report.filter : "live");

  const options = {start: {last: 9}, until: "tip", onExpired: note, onDeleted: note, onLive: note};
  await collect(dial(node.address).subscribe("t", options));
  assert.deepEqual(seen, ["live", "t", "a", "b"]);
  const {query} = node.requests[1];
  assert.deepEqual([query.last, query.position, query.until, query.extend], [undefined, at(1), "5", "true"]);
  assert.deepEqual(header(node, "chorale-cluster"), [undefined, "c1"]);
});

testBoth("a repeated seq, a jump and an early end are violations", async (t, dial) => {
  for (const wrong of [opened(1) + message(1), opened(2), opened(1) + event("end", 2)]) {
    const node = await startNode(t, send(opened(0, 3), message(1)), send(wrong));
    const subscription = await dial(node.address).subscribe("t", {until: 3n});
    await assert.rejects(collect(subscription), chorale.ViolationError);
    assert.equal(subscription.position, at(1));
  }
});

testBoth("an open subscription never gives up", async (t, dial) => {
  const outage = [cutAfterAnHour(t), refuse(503, "UNAVAILABLE"), refuse(429, "QUOTA_EXCEEDED")];
  const node = await startNode(t, send(opened(0, 1)), ...outage, send(opened(0, 1), message(1), event("end", 1)));
  assert.equal((await collect(dial(node.address, {giveUpAfterMs: 60_000}).subscribe("t", {until: 1n}))).length, 1);
});

testBoth("a subscription that isn't read stops receiving", async (t, dial) => {
  let sentMiB = 0;
  const node = await startNode(t, async (response) => {
    response.write(toFrames(opened(0)));
    while (sentMiB < 64) {
      if (!response.write(toFrames(message(++sentMiB, "x".repeat(1 << 20))))) await once(response, "drain");
    }
  });
  const subscription = await dial(node.address).subscribe("t");
  for (let before; before !== sentMiB; await sleep(300)) before = sentMiB;
  subscription.close();
  assert.ok(sentMiB < 64);
});

testBoth("each way to end a subscription closes its connection, and keeps its position", async (t, dial) => {
  const frames = Buffer.concat([toFrames(opened(0)), batchFrame([{seq: 1}, {seq: 2}])]);
  for (const way of ["break", "close", "close the client", "abort"]) {
    const node = await startNode(t, (response) => response.write(frames));
    const client = dial(node.address);
    const stop = new AbortController();
    const subscription = await client.subscribe("t", {signal: stop.signal});

    const read = async () => {
      for await (const {seq} of subscription) {
        assert.equal(seq, 1n);
        if (way === "break") break;
        if (way === "close") subscription.close();
        if (way === "close the client") client.close();
        if (way === "abort") stop.abort();
      }
    };
    assert.equal(await read().catch((error) => error), stop.signal.reason);
    assert.equal(subscription.position, way === "break" ? at(0) : at(1)); // only break doesn't ask for the next message
    assert.deepEqual(getEventListeners(stop.signal, "abort"), []);
    await until(() => node.requests[0].closed);
  }
});

testBoth("an abort ends calls that wait, and leaves no listener", async (t, dial) => {
  const node = await startNode(t, sendAndHang(opened(0)), hang);
  const client = dial(node.address, {stallTimeoutMs: Infinity, closeTimeoutMs: 1});
  const stop = new AbortController();
  const {signal} = stop;
  const calls = [collect(await client.subscribe("t", {signal})), client.subscribe("t", {signal})];
  calls.push(client.publish("t", "", {signal}), ...range(12).map(() => client.get("t", {signal})));
  await until(() => node.requests.length === calls.length);
  assert.equal(getEventListeners(signal, "abort").length, 1);

  stop.abort();
  calls.push(client.subscribe("t", {signal}), client.publish("t", "", {signal}), client.load("t", {signal}));
  for (const {reason} of await Promise.allSettled(calls)) assert.equal(reason, signal.reason);
  await until(() => node.requests.every(({closed}) => closed));
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});

testBoth("concurrent publishes share a request, within the buffer's limit", async (t, dial) => {
  const node = await startNode(t, store);
  const publisher = dial(node.address).publisher({maxBufferedBytes: 3000});
  const publish = (signal) => publisher.publish({topic: "t", payload: "x".repeat(1000)}, {signal});
  const stop = new AbortController();

  const calls = [publish(), publish(stop.signal), publish(), publish()];
  stop.abort();
  const outcomes = await Promise.all(calls.map((call) => call.then((ack) => ack.seq, (error) => error.name)));
  assert.deepEqual(outcomes, [1n, "AbortError", 2n, "BufferFullError"]);
  assert.equal(node.requests.length, 1);
  await Promise.all([publish(), publish(), publish()]);
});

testBoth("after giving up, a publisher fails its queue, and fences the request", async (t, dial) => {
  const node = await startNode(t, cutAfterAnHour(t), send('{"last_number":1}'), store);
  const client = dial(node.address);
  const batch = [{topic: "a"}, {topic: "b", payload: "x".repeat(1 << 20)}]; // too large to share its request
  const [sent, queued] = await Promise.allSettled([client.publishAtomic(batch), client.publish("t")]);
  assert.deepEqual([sent.reason.name, queued.reason.name], ["UncertainError", "UnavailableError"]);

  await client.publish("t");
  assert.equal(node.requests[1].query.instance, "1");
  assert.deepEqual(header(node, "chorale-instance"), ["0", undefined, "1"]);
  assert.deepEqual(header(node, "chorale-number"), ["1", undefined, "2"]);
});

testBoth("a sent publish is finished for nobody, and an unsent one is dropped", async (t, dial) => {
  for (const [way, want] of [["abort", "AbortError AbortError"], ["timeout", "UncertainError UnavailableError"]]) {
    let answer;
    const node = await startNode(t, (...request) => answer = () => store(...request), store);
    const client = dial(node.address, {stallTimeoutMs: Infinity, closeTimeoutMs: Infinity});
    const stop = new AbortController();
    const options = way === "abort" ? {signal: stop.signal} : {timeoutMs: 1};

    const sent = outcomesOf([client.publish("sent", "", options)]);
    await until(() => answer);
    const unsent = outcomesOf([client.publishMany([{topic: "unsent"}], options)]);
    stop.abort();
    assert.equal(`${await sent} ${await unsent}`, want);

    answer();
    await client.publish("next");
    assert.deepEqual(node.requests.map(({messages}) => messages.map(({topic}) => topic)), [["sent"], ["next"]]);
    assert.deepEqual(header(node, "chorale-instance"), ["0", "0"]);
  }
});

testBoth("a named producer keeps the messages of calls that have left, and their numbers", async (t, dial) => {
  const node = await startNode(t, send('{"instance":0}'), send('{"last_number":0}'), store);
  const publisher = dial(node.address, {stallTimeoutMs: Infinity, closeTimeoutMs: 1}).publisher({producer: "p"});
  const stop = new AbortController();
  const [hasty, expire] = withManualTimeout(t, (options) => publisher.publish({topic: "1"}, options));
  const calls = [hasty, publisher.publish({topic: "2"}, {signal: stop.signal})];
  expire();
  stop.abort();
  assert.deepEqual(await outcomesOf(calls), ["UncertainError", "AbortError"]);

  assert.equal((await publisher.publish({topic: "3"})).seq, 3n);
});

// Starts a node that opens producers, and stores the messages of each request unless `fault` returns another step.
async function startFeedNode(t, fault = hang) {
  const stored = [];
  const {address} = await startNode(t, (response, request) => {
    if (request.path !== "/v1/messages") return send(line({instance: 0, last_number: stored.length}))(response);
    const topics = request.messages.map(({topic}) => topic);
    const step = fault(topics);
    if (!step) stored.push(...topics);
    (step ?? store)(response, request);
  });
  return {address, stored};
}

testBoth("a named publisher ends at each message that it doesn't accept, and stores those before", async (t, dial) => {
  const bad = {topic: "bad", payload: "\ud800"};
  const ways = [
    ["InvalidError", (publisher) => publisher.publish(bad)],
    ["InvalidError", (publisher) => publisher.publish({topic: "bad"}, {timeoutMs: -1})],
    ["InvalidError", (publisher) => publisher.publishAtomic([])],
    ["InvalidError", (publisher) => publisher.publishMany([{topic: "bad", payload: 7}])],
    ["BatchError", (publisher) => publisher.publishMany([bad, {topic: "later"}])],
    ["AbortError", (publisher) => publisher.publish({topic: "bad"}, {signal: AbortSignal.abort(), timeoutMs: 1e6})],
    ["BufferFullError", (publisher) => publisher.publish({topic: "bad"}), 1],
  ];
  for (const [want, fail, maxBufferedBytes] of ways) {
    const node = await startFeedNode(t);
    const publisher = dial(node.address).publisher({producer: "p", maxBufferedBytes});
    const calls = [publisher.publish({topic: "first"}), fail(publisher), publisher.publish({topic: "later"})];
    assert.deepEqual(await outcomesOf(calls), ["stored", want, "ClosedError"], String(fail));

    await assert.rejects(publisher.publish({topic: "later"}), {name: "ClosedError", message: /its open\(\)/});
    await assert.rejects(publisher.open(), chorale.ClosedError);
    await assert.rejects(publisher.flush(), chorale.ClosedError);
    await publisher.close();
    assert.deepEqual(node.stored, ["first"]);
  }
});

testBoth("a named publisher ends at each message that a node refuses, or that it gives up on", async (t, dial) => {
  const advance = stopClock(t);
  const afterAnHour = (step) => (response) => step(response, advance(3600_000));
  const ways = [
    ["InvalidError", refuse(413, "TOO_LARGE")],
    ["DeniedError", refuse(403, "DENIED")],
    ["DeniedError", refuse(401, "UNAUTHENTICATED")],
    ["OtherClusterError", refuse(409, "OTHER_CLUSTER")],
    ["QuotaError", afterAnHour(refuse(429, "QUOTA_EXCEEDED"))],
    ["UnavailableError", afterAnHour(refuse(503, "UNAVAILABLE"))],
    ["UncertainError", afterAnHour(cut)],
  ];
  for (const [want, step] of ways) {
    const node = await startFeedNode(t, (topics) => topics.includes("bad") ? step : undefined);
    const publisher = dial(node.address, {onWait: hang}).publisher({producer: "p"});
    await publisher.publish({topic: "first"});

    const large = {topic: "queued", payload: "x".repeat(1 << 20)}; // it gets a request of its own
    const calls = [{topic: "bad"}, {topic: "along"}, large].map((message) => publisher.publish(message));
    const outcomes = await outcomesOf(calls);
    assert.ok(outcomes[0] === want && !outcomes.includes("stored"), `${want}: ${outcomes}`);

    const error = await publisher.publish({topic: "later"}).catch((error) => error);
    assert.deepEqual([error.name, error.cause?.name, node.stored], ["ClosedError", want, ["first"]]);
    await assert.rejects(publisher.flush(), error);
  }
});

testBoth("the error of publishMany names the message that a node has refused", async (t, dial) => {
  const invalid = refuse(400, "INVALID", {message: "message 0: invalid topic"});
  const node = await startFeedNode(t, (topics) => topics.includes("bad") ? invalid : undefined);
  const publisher = dial(node.address).publisher({producer: "p"});
  const messages = [{topic: "first"}, {topic: "bad"}, {topic: "later"}];
  await assert.rejects(publisher.publishMany(messages), /BatchError.* message 1: invalid topic/);
});

testBoth("a named publisher continues after a refusal that has taken a number", async (t, dial) => {
  for (const code of ["CONDITION_FAILED", "STORAGE_FULL", "TOO_MANY_TOPICS", "OUTCOME_FORGOTTEN"]) {
    const outcomes = [{count: 1, code}];
    const refusal = (response) => response.setHeader("Chorale-Next-Number", "2").end(line({outcomes}));
    const node = await startFeedNode(t, ([topic]) => topic === "bad" ? refusal : undefined);
    const publisher = dial(node.address).publisher({producer: "p"});
    await assert.rejects(publisher.publish({topic: "bad"}), {code});
    assert.equal((await publisher.publish({topic: "later"})).seq, 2n);

    if (code !== "CONDITION_FAILED") await assert.rejects(publisher.flush(), {code});
    await publisher.flush();
  }
});

testBoth("a publish that times out between refusals is dropped, and its error names the cause", async (t, dial) => {
  const node = await startNode(t, refuse(503, "NOT_READY", {message: "no leader"}), store);
  const client = dial(node.address, {stallTimeoutMs: Infinity, onWait: (wait) => wait && expire()});
  const [hasty, expire] = withManualTimeout(t, (options) => client.publish("hasty", "", options));
  const patient = client.publish("patient");

  await assert.rejects(hasty, {name: "UnavailableError", message: /no leader/});
  assert.equal((await patient).seq, 1n);
  assert.deepEqual(node.requests.map(({messages}) => messages.length), [2, 1]);
});

testBoth("a request that nobody waits for is fenced in the end", async (t, dial) => {
  const stop = new AbortController();
  const node = await startNode(t, () => stop.abort(), send('{"last_number":1}'), store);
  const client = dial(node.address, {closeTimeoutMs: 1});

  await assert.rejects(client.publish("t", "", {signal: stop.signal}), {name: "AbortError"});
  await client.publish("t");
  assert.deepEqual(header(node, "chorale-instance"), ["0", undefined, "1"]);
});

testBoth("each call has a timeout", async (t, dial) => {
  const node = await startNode(t, hang);
  const client = dial(node.address, {stallTimeoutMs: Infinity, closeTimeoutMs: 1});
  const options = {timeoutMs: 1};
  const reads = [client.get("t", options), client.load("t", options), client.page("t", options)];
  reads.push(client.subscribe("t", options), collect(client.topics("t", options)));
  reads.push(client.consumer("g", "t").lag(options), client.publisher({producer: "p"}).open(options));
  reads.push(client.issueUserToken("u", {subscribe: "t", ...options}));
  const writes = [client.publishAtomic([{topic: "t"}], options), client.append("t", 0n, "a", options)];
  reads.push(client.flush(options));

  const outcomes = await Promise.all([reads, writes].map(outcomesOf));
  assert.deepEqual(outcomes.map((names) => [...new Set(names)]), [["UnavailableError"], ["UncertainError"]]);
  await client.close();
});

testBoth("calls of all kinds share a request, and each gets its own outcomes", async (t, dial) => {
  const refused = {count: 1, code: "CONDITION_FAILED", index: 1};
  const answer = (...outcomes) => (response) => response.setHeader("Chorale-Next-Number", "6").end(line({outcomes}));
  const runs = [{count: 2, seq: 10}, refused, {count: 2, seq: 20, duplicate: true}];
  const node = await startNode(t, answer(runs[0]), answer(...runs));
  const client = dial(node.address, {connectTimeoutMs: Infinity});
  const pair = [{topic: "a"}, {topic: "b"}];

  const calls = [client.publishAtomic(pair), client.publish("t"), client.publishAtomic(pair)];
  calls.push(client.publishMany([pair[0], {topic: "t", payload: "\ud800"}, pair[1]]));
  const [atomic, single, failed, {outcomes}] = await Promise.all(calls.map((call) => call.catch((error) => error)));
  assert.deepEqual([atomic.seq, single.seq, failed.index], [10n, 12n, 1]);
  assert.deepEqual(outcomes.map(({seq, name}) => seq || name), [20n, "InvalidError", 21n]);
  assert.deepEqual(client.stats, {published: 5, received: 0, retries: 1});
});

test("a second burst of calls reuses the connections of the first", async (t) => {
  const waiting = [];
  const node = await startNode(t, (response) => {
    if (waiting.push(response) === 300) waiting.splice(0).forEach(send(message(1)));
  });
  const client = chorale.dial(node.address, {stallTimeoutMs: Infinity});
  const burst = () => Promise.all(range(300).map(() => client.get("t")));
  await burst();
  await burst();
  assert.equal(new Set(node.requests.map(({port}) => port)).size, 300);
});

testBoth("the state follows the nodes while the client is idle, and renews the token", async (t, dial) => {
  const node = await startNode(t, send(line({not_ready: "no leader"})), refuse(401, "TOKEN_EXPIRED"), send("{}"));
  t.mock.method(console, "warn", hang);
  const changes = [];
  const onState = (state) => assert.fail(changes.push(state));
  const client = dial(node.address, {onState, token: () => "t", stallTimeoutMs: Infinity, onWait: assert.fail});
  assert.equal(client.state, "connecting");

  await until(() => client.state === "connected");
  await client.close();
  assert.deepEqual([changes, client.stats.retries], [["disconnected", "connected", "closed"], 0]);
});

testBoth("the first read of the state knows that a call has succeeded", async (t, dial) => {
  const client = dial((await startNode(t, store, hang)).address, {stallTimeoutMs: Infinity});
  await client.publish("t");
  assert.equal(client.state, "connected");
  await client.close();
});

testBoth("the error of a condition has the place of its message in publishMany", async (t, dial) => {
  const refused = {count: 1, code: "CONDITION_FAILED", message: "the condition of message 0 has failed"};
  const outcomes = [{count: 1, seq: 1}, refused];
  const node = await startNode(t, (response) => response.setHeader("Chorale-Next-Number", "3").end(line({outcomes})));
  await assert.rejects(dial(node.address).publishMany([{topic: "a"}, {topic: "b"}]), /BatchError.* of message 1 /);
});

testBoth("a node that hides its status counts as connected, but not one that refuses all calls", async (t, dial) => {
  const cases = [["DENIED", "connected"], ["FOREIGN_HOST", "disconnected"], ["", "connected"]];
  for (const [code, want] of cases) {
    const node = await startNode(t, code ? refuse(403, code) : (response) => response.writeHead(403).end("a proxy"));
    const client = dial(node.address, {stallTimeoutMs: Infinity});
    await until(() => client.state !== "connecting");
    assert.equal(client.state, want, code);
    await client.close();
  }
});

test("an error keeps its name if a minifier renames its class", () => {
  for (const [name, type] of Object.entries(chorale).filter(([name]) => name.endsWith("Error"))) {
    assert.equal(new (class Renamed extends type {})().name, name);
  }
});

test("a message becomes a dead letter by its mark, or by both attempts and time", (t) => {
  const advance = stopClock(t);
  const pause = new Pause();
  const plain = new Error();
  const newStreak = (options = {}, isLetter = false) => new Streak({options, pause}, isLetter);
  const [permanent, temporary] = [new chorale.PermanentError(), new chorale.TemporaryError()];

  const streak = newStreak();
  assert.deepEqual([1, 2, 3].map((attempt) => streak.givesUp(plain, attempt)), [false, false, false]);
  advance(299_000);
  assert.equal(streak.givesUp(plain, 4), false);
  advance(2000);
  assert.deepEqual([streak.givesUp(plain, 5), streak.givesUp(temporary, 6)], [true, false]);
  advance(301_000);
  assert.equal(streak.givesUp(plain, 7), false); // the time begins again after a temporary error
  advance(301_000);
  assert.equal(streak.givesUp(plain, 8), true);
  pause.begin();
  pause.end();
  assert.equal(streak.givesUp(plain, 9), false);

  const cycle = new Error();
  cycle.cause = cycle;
  const errors = [new Error("", {cause: permanent}), new chorale.TemporaryError("", {cause: permanent}), cycle];
  assert.deepEqual(errors.map((error) => newStreak().givesUp(error, 1)), [true, false, false]);
  assert.ok(newStreak({attempts: 2}).givesUp(plain, 2) && newStreak({}, true).givesUp(plain, 3));
});

test("the client's own errors of an outage make no dead letter, unless the handler marks them", () => {
  const givesUp = (error) => new Streak({options: {attempts: 1}, pause: new Pause()}, false).givesUp(error, 9);
  for (const cause of [new chorale.UnavailableError(), new chorale.UncertainError()]) {
    const errors = [cause, new Error("", {cause}), new chorale.PermanentError("", {cause})];
    assert.deepEqual(errors.map(givesUp), [false, false, true]);
  }
  const forgotten = Object.assign(new chorale.UncertainError(), {code: "OUTCOME_FORGOTTEN"});
  assert.deepEqual([new chorale.DeniedError(), forgotten].map(givesUp), [true, true]);
});

testBoth("a refusal after a lost answer is certain only if the number is unused", async (t, dial) => {
  for (const [last_number, want] of [[0, chorale.DeniedError], [1, chorale.UncertainError]]) {
    const node = await startNode(t, refuse(504, "TIMEOUT"), refuse(403, "DENIED"), send(line({last_number})));
    await assert.rejects(dial(node.address).publish("t"), want);
  }
});

testBoth("a forgotten producer continues under a new name", async (t, dial) => {
  const node = await startNode(t, store, refuse(409, "PRODUCER_UNKNOWN"), store);
  const client = dial(node.address);
  await client.publish("t");
  await client.publish("t");
  assert.deepEqual(header(node, "chorale-number"), ["1", "2", "1"]);
  assert.equal(new Set(header(node, "chorale-producer")).size, 2);
});

testBoth("concurrent calls share the renewal of a token, and retry one that fails", async (t, dial) => {
  const node = await startNode(t, (response, {headers}) => {
    const step = headers.authorization === "Bearer t3" ? send(message(1)) : refuse(401, "TOKEN_EXPIRED");
    step(response);
  });
  let calls = 0;
  const client = dial(node.address, {token: async () => ++calls === 2 ? assert.fail("offline") : `t${calls}`});
  await Promise.all(range(5).map(() => client.get("t")));
  assert.equal(calls, 3);
});

testBoth("a subscription continues with a new token, until it lacks the right", async (t, dial) => {
  const expired = line({event: "error", code: "TOKEN_EXPIRED"});
  const node = await startNode(
    t, send(opened(0), message(1), expired), send(opened(1), message(2), expired), refuse(403, "DENIED"));
  let calls = 0;
  const subscription = await dial(node.address, {token: () => `t${++calls}`, onWait: assert.fail}).subscribe("t");

  await assert.rejects(collect(subscription), chorale.DeniedError);
  assert.equal(subscription.position, at(2));
  assert.deepEqual(header(node, "authorization"), ["Bearer t1", "Bearer t2", "Bearer t3"]);
});

testBoth("calls, publishers, subscriptions and members wait for a valid token", async (t, dial) => {
  const [valid, streams, refused] = [{token: "old"}, [], new Set()];
  const node = await startNode(t, (response, request) => {
    const {path, headers, query} = request;
    if (headers.authorization !== `Bearer ${valid.token}`) {
      if (waits.length > 0) refused.add(query.group ? `group ${path}` : `${path} ${request.messages.length}`);
      return refuse(401, "UNAUTHENTICATED", {message: "the secret was rotated"})(response);
    }
    if (path === "/v1/status" || path === "/v1/commit/") return send("{}")(response);
    if (path === "/v1/messages/") return send(message(1, "got"))(response);
    if (request.messages.length > 0) return store(response, request);

    streams.push(response);
    if (path === "/v1/join/") {
      return sendAndHang(query.again === "true" ? opened(0) : event("leased", 0, {slot: 0, lease: 1}))(response);
    }
    sendAndHang(opened(0), valid.token === "new" ? message(1, "read") : "")(response);
  });

  let token = "old";
  const waits = [];
  const client = dial(node.address, {token: () => token, stallTimeoutMs: Infinity, onWait: (wait) => waits.push(wait)});
  t.after(() => client.close());
  const consumer = client.consumer("g", "t", {timeoutMs: 120000});
  const running = consumer.run(() => consumer.stop());
  const read = (await client.subscribe("t"))[Symbol.asyncIterator]().next();
  await until(() => streams.length === 3 && client.state === "connected");

  valid.token = "new";
  streams.forEach((stream) => stream.end(toFrames(line({event: "error", code: "UNAUTHENTICATED"}))));
  const [got, published] = [client.get("t"), client.publish("t")];
  await until(() => refused.size === 6 && client.state === "disconnected"); // with the status
  assert.deepEqual([waits[0].reason, waits[0].error.cause.name], ["outage", "DeniedError"]);
  assert.match(waits[0].error.message, /the secret was rotated/);

  token = "new";
  assert.deepEqual([(await got).text(), (await published).seq, (await read).value.text()], ["got", 1n, "read"]);
  await running;
  await until(() => client.state === "connected");
  assert.equal(consumer.stats.handled, 1);
});

testBoth("a refused token fails at once if it is fixed, and otherwise when the client gives up", async (t, dial) => {
  const advance = stopClock(t);
  const node = await startNode(t, (response) => {
    advance(50_000);
    refuse(401, "UNAUTHENTICATED", {message: "unknown secret"})(response);
  });
  await assert.rejects(dial(node.address, {token: "t"}).get("t"), chorale.DeniedError);
  assert.equal(node.requests.length, 1);

  const client = dial(node.address, {token: () => "t", onWait: hang});
  for (const call of [() => client.get("t"), () => client.publish("t"), () => client.subscribe("t")]) {
    await assert.rejects(call(), {name: "UnavailableError", message: /refuses the token: unknown secret/});
  }
  assert.equal(node.requests.length, 1 + 3 * 3);
});

testBoth("a large publish that breaks gets a new token, because it may have missed a refusal", async (t, dial) => {
  const node = await startNode(t, cut, store);
  let calls = 0;
  const options = {token: () => `t${++calls}`, connectTimeoutMs: Infinity, stallTimeoutMs: Infinity};
  await dial(node.address, options).publish("t", "x".repeat(300_000));
  assert.deepEqual(header(node, "authorization"), ["Bearer t1", "Bearer t2"]);
});

test("a token function that hangs is called again, and DeniedError ends the call", async () => {
  const results = [forever, () => Promise.reject(new chorale.DeniedError("signed out"))];
  const client = chorale.dial("localhost:1", {token: () => results.shift()(), stallTimeoutMs: 20});
  await assert.rejects(client.get("t"), /signed out/);
});

testBoth("a wrong address fails with a hint, but a busy node is awaited", async (t, dial) => {
  const busy = await startNode(t, hang, send(message(1)));
  const down = "127.0.0.1:2"; // another test could take a port that we have closed

  const options = {connectTimeoutMs: 1, stallTimeoutMs: 100};
  await assert.rejects(dial(down, {connectTimeoutMs: 1}).get("t"), /Unavailable.*(--http-origins|tlsCa)/);
  await dial([down, busy.address], options).get("t");
});

testBoth("invalid settings are refused", (t, dial) => {
  for (const address of [[], "host", "a:1,b:2", "ftp://host", "https://user:secret@host"]) {
    assert.throws(() => dial(address), chorale.InvalidError);
  }
  for (const options of [{token: "in-plain-text"}, {stallTimeoutMs: 0}, {tlsCa: "missing.crt"}]) {
    assert.throws(() => dial("example.org:7071", options), chorale.InvalidError);
  }
});

test("clients spread over the nodes", async (t) => {
  const nodes = await Promise.all(range(2).map(() => startNode(t, send(message(1)))));
  await Promise.all(range(30).map(() => chorale.dial(nodes.map(({address}) => address)).get("t")));
  assert.ok(nodes.every(({requests}) => requests.length > 0));
});

test("a quota and a stream that keeps breaking cause no hot loop", async (t) => {
  const quota = refuse(429, "QUOTA_EXCEEDED", {retry_after: 0.3});
  const node = await startNode(t, quota, ...range(6).map(() => send(opened(0))), refuse(403, "DENIED"));
  const began = Date.now();
  await assert.rejects(collect(chorale.dial(node.address).subscribe("t")), chorale.DeniedError);
  assert.ok(Date.now() - began > 550); // a slow machine only takes longer
});

test("pauses grow to two seconds, with jitter", () => {
  const backoff = new Backoff();
  const pauses = range(40).map(() => backoff.nextMs());
  assert.ok(pauses[0] <= 50 && pauses.slice(20).every((ms) => ms >= 1000 && ms <= 2000));
  assert.equal(new Set(pauses).size, pauses.length);
});

test("a blocked event loop isn't silence", async () => {
  const waiting = unlessStalled(sleep(110), 100);
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 200);
  await waiting;
});

test("calls and reads with an end share a connection, until a proxy closes it", async (t) => {
  const withoutLength = ({socket}) => socket.end(`HTTP/1.0 200 OK\r\n\r\n${message(1)}`);
  const node = await startNode(t, store, send(opened(0), event("end", 0)), withoutLength, store);
  const client = chorale.dial(node.address, {onWait: assert.fail});
  await client.publish("t");
  await client.page("t");
  await client.get("t");
  await client.publish("t");
  assert.deepEqual(node.requests.map(({port}) => port === node.requests[0].port), [true, true, true, false]);
});

testBoth("mistakes of callers without types are refused before anything is sent", async (t, dial) => {
  const node = await startNode(t, send(message(1, "a")), refuse(403, "DENIED"));
  const client = dial(node.address);
  const publisher = client.publisher();
  const delivery = await client.get("t");

  const mistakes = [
    () => dial(node.address, {tlsCA: "ca.crt"}),
    () => dial(node.address, {giveUpAfterMs: "5000"}),
    () => client.publish("t", "", {expect: 0n}),
    () => client.publish("t", "", 7n),
    () => client.publish("t", "", {expectedLastSeq: ""}),
    () => client.publish("t", "", {expectedLastSeq: 2 ** 53}),
    () => client.publish("t", "", {expectedLastSeq: 2n ** 64n}),
    () => client.publish("t", "", {timeoutMs: "5"}),
    () => client.publish(undefined, ""),
    () => client.publish("t", "", {headers: ["key", "value"]}),
    () => client.publish("t", "", {signal: new AbortController()}),
    () => client.append("t", undefined, ""),
    () => client.append("t", 0n, {type: "paid", payload: ""}),
    () => client.publisher("billing"),
    () => publisher.publish({topic: "t", data: "a"}),
    () => publisher.publish({topic: "t"}, {expectedLastSeq: 0n}),
    () => publisher.publishMany({topic: "t"}),
    () => client.subscribe("t", () => {}),
    () => client.subscribe("t", {position: "p1"}),
    () => client.subscribe("t", {until: null}),
    () => client.subscribe("t", {onExpired: true}),
    () => client.page("t", {after: 1n}),
    () => client.get("t", {seq: 1n}),
    () => client.load("t", {since: 1n}),
    () => collect(client.topics([])),
    () => client.consume("g", "t", undefined, {deadLetter: "failed"}),
    () => client.consume("g", "t", () => {}, {onDelete: () => {}}),
    () => client.consumer("g", "t", {deadLetterAfterMs: 5}),
    () => client.consumer("g", "t", {deadLetter: "failed", deadLetterAfterMs: -1}),
    () => client.issueUserToken("alice", {subscribe: "t", ttl: 60}),
    () => client.issueUserToken({id: "alice"}, {subscribe: "t"}),
  ];
  for (const mistake of mistakes) await assert.rejects(async () => mistake(), chorale.InvalidError, String(mistake));
  assert.equal(node.requests.length, 1);

  await assert.rejects(publisher.publish({...delivery, topic: "copy"}), chorale.DeniedError);
  assert.equal(node.requests[1].messages[0].body.toString(), "\0a");
});

test("a token function that fails isn't the failure of a node", async (t) => {
  const script = [refuse(401, "TOKEN_EXPIRED"), send(message(1))];
  const nodes = await Promise.all(range(2).map(() => startNode(t, ...script)));
  const addresses = nodes.map(({address}) => address);
  let calls = 0;
  await chorale.dial(addresses, {token: () => ++calls === 2 ? assert.fail("offline") : `t${calls}`}).get("t");
  assert.deepEqual(nodes.map(({requests}) => requests.length).sort(), [0, 2]);

  const offline = chorale.dial(addresses, {token: () => assert.fail("offline"), giveUpAfterMs: 1});
  await assert.rejects(offline.get("t"), {name: "UnavailableError", message: "can't get a token: offline"});
});

test("handlers that block let the event loop run, however many slots they have", async (t) => {
  const slots = range(12);
  const leased = slots.map((slot) => event("leased", 0, {slot, lease: 1, filters: ["t"]}));
  const readers = [];
  const node = await startNode(t, (response, {path}) => {
    if (path === "/v1/join/") return sendAndHang(...leased)(response);
    if (path === "/v1/commit/") return response.end("{}");
    readers.push(response);
    if (readers.length === slots.length) readers.forEach(sendAndHang(opened(0), message(1)));
  });

  const stop = new AbortController();
  const callsInARow = [];
  let calls = 0;
  function handler() {
    callsInARow.push(++calls);
    setImmediate(() => calls = 0);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 60);
    if (callsInARow.length === slots.length) stop.abort();
  }
  const client = chorale.dial(node.address, {stallTimeoutMs: Infinity});
  await client.consume("g", "t", handler, {signal: stop.signal, timeoutMs: 120000});
  assert.ok(Math.max(...callsInARow) <= 3, String(callsInARow)); // a slow machine only yields sooner
});

test("a backlog, outputs, a failure and a release don't wait for the interval of positions", async (t) => {
  const streams = {};
  const node = await startNode(t, (response, {path}) => {
    if (path === "/v1/commit/") return response.end("{}");
    streams[path] = response;
    sendAndHang(path === "/v1/join/" ? event("leased", 0, {slot: 0, lease: 1, filters: ["t"]}) : opened(0))(response);
  });
  const commit = (key, value) => until(() => node.requests.some(({query}) => query[key] === value));
  const deliver = (...lines) => sendAndHang(...lines)(streams["/v1/messages"]);

  let handled;
  function handler(input) {
    if (input.text() === "bad" && input.attempt === 1) throw new Error("no");
    handled = input.seq;
    return input.text() === "output" ? {topic: "out"} : undefined;
  }
  const stop = new AbortController();
  t.after(() => stop.abort());
  const client = chorale.dial(node.address, {stallTimeoutMs: Infinity});
  const running = client.consume("g", "t", handler, {signal: stop.signal, timeoutMs: 120000, onFailure: () => {}});
  await until(() => streams["/v1/messages"]);

  // The clock goes back by an hour before each step, so no position becomes due.
  let now = global.performance.now();
  Object.defineProperty(global.performance, "now", {value: () => now, configurable: true});
  t.after(() => delete global.performance.now);
  deliver(message(1));
  await commit("position", at(1));

  now -= 3600e3;
  deliver(...range(11000).map((i) => message(i + 2)), message(20000, "output"));
  await commit("position", at(20000));

  now -= 3600e3;
  deliver(message(20001), message(20002, "bad"));
  await commit("failed", "20002");

  now -= 3600e3;
  await until(() => handled === 20002n);
  sendAndHang(line({event: "release", slot: 0, lease: 1}))(streams["/v1/join/"]);
  await commit("release", "true");

  const positions = node.requests.filter(({query}) => query.after).map(({query}) => query.position);
  assert.deepEqual(positions, [at(1), at(20000), at(20001), at(20002)]);
  stop.abort();
  await running;
});

test("credentials of the wrong kind fail at once, and stay out of the error", async (t) => {
  const node = await startNode(t, (response) => response.end("{}"));
  const isDiscreet = (type) => (error) => error instanceof type && !inspect(error).includes("SECRET");

  const pem = "-----BEGIN PRIVATE KEY-----\nSECRET";
  assert.throws(() => chorale.dial(node.address, {tlsCert: pem, tlsKey: pem}), isDiscreet(chorale.InvalidError));

  const client = chorale.dial(node.address, {token: () => ({token: "SECRET"})});
  await assert.rejects(client.get("t"), isDiscreet(chorale.DeniedError));
});

test("a message is plain data, whether it comes from a batch or from JSON", async (t) => {
  const time = "2030-01-02T03:04:05.678Z";
  const headers = [["k", "v"], ["chorale-publisher", "p"]];
  const common = {seq: 2, prev: 1, payload: "7"};
  const json = {...common, topic: "t", time, publisher: "p", headers: headers.map(([key, value]) => ({key, value}))};
  const batch = batchFrame([{...common, headers, nanoseconds: BigInt(Date.parse(time)) * 1_000_000n}]);
  const frames = Buffer.concat([toFrames(opened(0, 2)), batch, toFrames(event("end", 2))]);
  const node = await startNode(t, send(line(json)), (response) => response.end(frames));
  const client = chorale.dial(node.address);

  const want = {...json, seq: 2n, prev: 1n, time: new Date(time), payload: Uint8Array.of(55)};
  want.headers = headers.map(([key, value]) => [key, new TextEncoder().encode(value)]);
  for (const [got, position] of [[await client.get("t"), undefined], [(await client.page("t"))[0], at(2)]]) {
    for (const copy of [got, new Proxy(got, {}), global.structuredClone(got)]) {
      assert.deepEqual({...copy}, {...want, position});
    }
    assert.equal(got.payload.buffer.byteLength, 1, "a clone would include the bytes of other messages");

    assert.match(inspect(got), /chorale-publisher/);
    assert.equal(JSON.parse(JSON.stringify(got)).seq, "2");
    const reactive = new Proxy(got, {});
    assert.deepEqual([reactive.text(), reactive.json(), reactive.header("k")], ["7", 7, "v"]);
  }
});

testBoth("an append that hangs holds up no other call, and appends reuse their producers", async (t, dial) => {
  const serve = (response, request) => (request.messages[0].topic === "slow" ? hang : store)(response, request);
  const node = await startNode(t, serve);
  const client = dial(node.address, {stallTimeoutMs: Infinity, closeTimeoutMs: 1});
  const slow = outcomesOf([client.append("slow", 0n, ["a", "b"])]);
  await until(() => node.requests.length === 1);

  await Promise.all(range(100).map((i) => client.append(`t/${i}`, 0n, "a")));
  assert.equal(new Set(header(node, "chorale-producer")).size, 64);
  await client.publish("t");

  await client.close();
  assert.deepEqual(await slow, ["UncertainError"]);
});

testBoth("flushing and closing wait for all pending publishes", async (t, dial) => {
  const node = await startNode(t, store);
  const client = dial(node.address, {closeTimeoutMs: Infinity});
  const publisher = client.publisher();

  for (const finish of [() => client.flush(), () => client.close()]) {
    const appends = range(70).map((i) => client.append(`t/${i}`, 0n, "a"));
    const calls = [client.publish("t"), publisher.publish({topic: "t"}), ...appends];
    await finish();
    assert.ok(node.requests.splice(0).length >= calls.length);
    await Promise.all(calls);
  }

  const late = [client.publish("t"), client.append("t", 0n, "a"), publisher.publishMany([]), client.get("t")];
  assert.deepEqual(new Set(await outcomesOf(late)), new Set(["ClosedError"]));
});

testBoth("closing fails the publishes that take too long, and says which were sent", async (t, dial) => {
  for (const closed of ["client", "publisher"]) {
    const node = await startNode(t, hang);
    const client = dial(node.address, {stallTimeoutMs: Infinity, closeTimeoutMs: 10});
    const publisher = client.publisher();
    const sent = publisher.publish({topic: "t"});
    await until(() => node.requests.length === 1);

    const outcomes = outcomesOf([sent, publisher.publish({topic: "t"})]);
    await (closed === "client" ? client : publisher).close();
    assert.deepEqual(await outcomes, ["UncertainError", "ClosedError"]);
    await assert.rejects(publisher.publish({topic: "t"}), {message: `the ${closed} is closed`});
  }
});

testBoth("each call gives up on frozen nodes, without waiting for the stall timeout", async (t, dial) => {
  const {addresses} = await startPair(t, hang);
  const client = dial(addresses, {stallTimeoutMs: Infinity, giveUpAfterMs: 100});
  const calls = [client.get("t"), client.load("t"), client.subscribe("t"), client.consume("g", "t", hang)];
  calls.push(client.publish("t"), ...range(70).map((i) => client.append(`t/${i}`, 0n, "a")));

  const outcomes = await outcomesOf(calls);
  for (const outcome of outcomes) assert.match(outcome, /Unavailable|Uncertain/);
  assert.equal(outcomes.at(-1), "UnavailableError", "the last append must fail with the others, before it is sent");
});

test("without callbacks, many subscriptions log a warning and a wait once", async (t) => {
  const logged = [];
  t.mock.method(console, "warn", (...parts) => logged.push(parts.join(" ")));
  const warn = send(opened(0), event("progress", 1, {warning: "no such key"}));
  const fail = refuse(503, "UNAVAILABLE", {message: "no leader"});
  const node = await startNode(t, (response, {query}) => (query.position ? fail : warn)(response));

  const client = chorale.dial(node.address);
  const warnings = [];
  const subscriptions = await Promise.all(range(10).map(() => client.subscribe("t")));
  subscriptions.push(await client.subscribe("t", {onWarning: (text) => warnings.push(text)}));
  const loops = subscriptions.map(collect);
  await until(() => logged.length >= 2);
  await Promise.all([client.close(), ...loops]);

  assert.deepEqual(warnings, ["no such key"]);
  assert.match(logged.join("\n"), /^chorale: no such key\nchorale: waiting \(outage\): node .*$/);
});

test("only Node.js asks for packed batches, and the event loop runs while it delivers one", async (t) => {
  const messages = range(200).map((i) => ({seq: i + 1, payload: "x".repeat(1000)}));
  const frames = Buffer.concat([toFrames(opened(0, 200)), packedFrame(messages), toFrames(event("end", 200))]);
  const node = await startNode(t, (response) => response.end(frames), send(opened(0), event("end", 0)));
  await using client = chorale.dial(node.address);

  let turns = 0;
  const turnsSeen = new Set();
  for await (const message of await client.subscribe("t", {until: "tip"})) {
    assert.equal(message.position, at(message.seq));
    turnsSeen.add(turns);
    setImmediate(() => turns++);
  }
  assert.deepEqual([client.stats.received, turnsSeen.size], [200, 4]);

  await using browser = (await import("chorale/browser")).dial(node.address);
  await collect(await browser.subscribe("t", {until: "tip"}));
  assert.deepEqual(header(node, "accept"), [framesType + "; packed=zstd", framesType]);
});

test("lag rejects with the node's reason if the node can't measure it", async (t) => {
  const node = await startNode(t, send(line({lag_error: "a quota is used up"})));
  await using client = chorale.dial(node.address);
  await assert.rejects(client.consumer("a/g", "t").lag(), {name: "RefusedError", message: /a quota is used up/});
});
