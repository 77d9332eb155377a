// Drives the TypeScript client for typescript_test.go. Calls and events are lines of JSON, with an ID.

import {isUtf8} from "node:buffer";
import {createInterface} from "node:readline";
import {DeniedError, dial} from "chorale";

const kinds = {
  ChangedError: "changed",
  DeniedError: "denied",
  ExpiredError: "expired",
  FencedError: "fenced",
  InvalidError: "invalid",
  NoGroupError: "no group",
  NumberReusedError: "number reused",
  OtherClusterError: "other cluster",
  OutOfRangeError: "out of range",
  ProducerError: "number gap",
  QuotaError: "over quota",
};

const addresses = process.argv.slice(3);
const options = JSON.parse(process.argv[2]);
options.onWait = (wait) => wait && emit({Kind: "log", Text: wait.reason});
const client = dial(addresses, options);
const publishers = new Map();

// JSON.stringify can't write a bigint, and seqs are large after a restore.
function emit({Seq = 0n, ...fields}) {
  console.log(`{"Seq":${Seq},${JSON.stringify(fields).slice(1)}`);
}

const bytes = (base64) => Buffer.from(base64 || "", "base64");
const base64 = (bytes) => Buffer.from(bytes || []).toString("base64");

// A lone surrogate is what a string has instead of invalid UTF-8.
const text = (base64) => isUtf8(bytes(base64)) ? bytes(base64).toString() : "a\udcff";

function failure(error) {
  // A token that is revoked during a publish leaves its outcome unknown.
  const cause = error.cause instanceof DeniedError ? error.cause : error;
  return {Kind: kinds[cause.name] || "unexpected error", Text: error.stack};
}

function delivery({seq, topic, payload, headers}) {
  const header = new Map(headers).get("h");
  return {Kind: "delivered", Seq: seq, Topic: topic, Payload: base64(payload), Header: base64(header)};
}

function newPublisher({GiveUpAfter, Producer, FirstNumber}) {
  const own = GiveUpAfter ? dial(addresses, {...options, giveUpAfterMs: GiveUpAfter / 1e6}) : client;
  return own.publisher({producer: Producer || undefined, firstNumber: BigInt(FirstNumber) || undefined});
}

async function publish(call) {
  if (!publishers.has(call.Publisher)) publishers.set(call.Publisher, newPublisher(call.Publishing));
  const ack = await publishers.get(call.Publisher).publish({
    topic: text(call.Topic),
    payload: bytes(call.Payload),
    headers: call.Header ? {h: bytes(call.Header)} : undefined,
    unchanged: call.Unchanged ? {filters: call.Unchanged, since: BigInt(call.Since)} : undefined,
  });
  return {Kind: ack.duplicate ? "duplicate" : "stored", Seq: ack.seq};
}

async function subscribe({Topic, Reading}, report) {
  const reportGap = (Kind) => (gap) => report({Kind, Topic: gap.filter, Seq: gap.last});
  const subscription = await client.subscribe(text(Topic), {
    start: Reading.Position ? {position: Reading.Position} : "first",
    until: Reading.UntilTip ? "tip" : undefined,
    where: Reading.Where,
    onExpired: Reading.AllowGaps ? reportGap("gap") : undefined,
    onReplaced: reportGap("replaced"),
    onDeleted: (deletion) => report({Kind: "deleted", Topic: deletion.filter, Seq: deletion.seq}),
    stopAtDeleted: Reading.StopAtDeleted,
  });

  try {
    for await (const message of subscription) report(delivery(message));
    return {Kind: "end", Position: subscription.position};
  } catch (error) {
    return {...failure(error), Position: subscription.position};
  }
}

function consume({Consuming}, report) {
  return client.consume(Consuming.Group, Consuming.Filter, (input) => {
    report(delivery(input));
    return {topic: Consuming.Output, payload: input.payload};
  });
}

async function latest(call) {
  const message = await client.get(text(call.Topic));
  return message ? delivery(message) : {Kind: "no message"};
}

async function serve(line) {
  const call = JSON.parse(line);
  const run = {publish, subscribe, consume, latest}[call.Name];
  const last = await run(call, (event) => emit({ID: call.ID, More: true, ...event})).catch(failure);
  emit({ID: call.ID, ...last});
}

createInterface(process.stdin).on("line", serve).on("close", () => process.exit());
