// Drives the TypeScript client for typescript_test.go. Calls and events are lines of JSON, with an ID.

import {isUtf8} from "node:buffer";
import {createInterface} from "node:readline";
import {ClosedError, DeniedError, dial, PermanentError, TemporaryError} from "chorale";

const kinds = {
  ChangedError: "changed",
  ClosedError: "closed",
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
  UnavailableError: "unavailable",
  UncertainError: "uncertain",
};

const addresses = process.argv.slice(3);
const {tuning, ...options} = JSON.parse(process.argv[2]);
if (tuning.Deadline) options.giveUpAfterMs = tuning.Deadline / 1e6;
if (tuning.Patient) options.stallTimeoutMs = 3600e3;
if (!tuning.NoCallbacks) options.onWait = (wait) => wait && emit({Reason: wait.reason, ...failure(wait.error)});

const changes = [];
const client = dial(addresses, {...options, onState: tuning.Watch ? (state) => changes.push(state) : undefined});
const publishers = new Map();
const consumers = new Map(); // by group
let isDatabaseAway = false;

// JSON.stringify can't write a bigint, and seqs are large after a restore.
function emit({Seq = 0n, ...fields}) {
  console.log(`{"Seq":${Seq},${JSON.stringify(fields).slice(1)}`);
}

const bytes = (base64) => Buffer.from(base64 || "", "base64");
const base64 = (bytes) => Buffer.from(bytes || []).toString("base64");

// A lone surrogate is what a string has instead of invalid UTF-8.
const text = (base64) => isUtf8(bytes(base64)) ? bytes(base64).toString() : "a\udcff";

function failure(error) {
  // Revoking the token or closing during a publish leaves its outcome unknown.
  const cause = error.cause instanceof DeniedError || error.cause instanceof ClosedError ? error.cause : error;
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
  const handle = ({position}, event) => report({...event, Position: subscription.position, Own: position});
  const subscription = await client.subscribe(text(Topic).split(" OR "), {
    start: Reading.Position ? {position: Reading.Position} : "first",
    until: Reading.UntilTip ? "tip" : undefined,
    where: Reading.Where,
    whereErrors: Reading.WhereErrors || undefined,
    onWarning: tuning.NoCallbacks ? undefined : (Text) => report({Kind: "warning", Text}),
    onExpired: Reading.AllowGaps ? reportGap("gap") : undefined,
    onReplaced: reportGap("replaced"),
    onDeleted: (deletion) => handle(deletion, {Kind: "deleted", Topic: deletion.filter, Seq: deletion.seq}),
    stopAtDeleted: Reading.StopAtDeleted,
  });

  try {
    for await (const message of subscription) {
      handle(message, delivery(message));
      if (Buffer.from(message.payload).toString() === "hang") await new Promise(() => {});
    }
    return {Kind: "end", Position: subscription.position};
  } catch (error) {
    return {...failure(error), Position: subscription.position};
  }
}

function raise(value) {
  throw value;
}

const failures = {
  "error": () => raise(new Error("\udcff")),
  "rejection": () => Promise.reject(new Error("no")),
  "stack overflow": () => [failures["stack overflow"]()],
  "undefined": () => raise(undefined),
  "symbol": () => raise(Symbol()),
  "unprintable": () => raise(Object.create(null)),
  "aborted": () => AbortSignal.abort().throwIfAborted(),
  "client's error": () => raise(new ClosedError("no")),
  "wrong result": () => 7,
};

const faults = async () => ({Text: Object.keys(failures).join()});

function consume({Consuming}, report) {
  function handle(input) {
    report({...delivery(input), Kind: input.letter ? "retried dead letter" : "delivered"});

    const payload = Buffer.from(input.payload).toString();
    input.payload.fill(0);
    for (const [, value] of input.headers) value.fill(0);

    if (failures[payload] && !input.letter) return failures[payload]();
    if (payload === "permanent" && !input.letter) throw new Error("no", {cause: new PermanentError("bad")});
    if (payload === "temporary" && isDatabaseAway) throw new Error("no", {cause: new TemporaryError("away")});
    if (isDatabaseAway) throw new Error("the database is away");
    if (payload === "none") return undefined;
    return {topic: payload === "foreign" ? "foreign" : Consuming.Output, payload};
  }

  const failing = {
    deadLetter: Consuming.DeadLetter,
    attempts: Consuming.Defaults ? undefined : 2,
    deadLetterAfterMs: Consuming.After / 1e6 || undefined,
    onFailure: () => {},
  };
  const consumer = client.consumer(Consuming.Group, Consuming.Filter, Consuming.DeadLetter ? failing : {});
  consumers.set(Consuming.Group, consumer);
  return consumer.run(handle).then(() => ({Kind: "end"}));
}

async function control({Control: {Group, Action}}) {
  if (Action === "away" || Action === "back") {
    isDatabaseAway = Action === "away";
  } else if (Action === "close") {
    await client.close();
  } else if (Action) {
    consumers.get(Group)[Action]();
  }
  return {Kind: "end"};
}

// Go ignores the case of the names.
async function inspect({Control: {Group, Action}}) {
  const consumer = consumers.get(Group);
  const found = {state: client.state, changes, ...client.stats};
  if (consumer) Object.assign(found, consumer.stats, {slots: consumer.slots});
  if (Action === "lag") found.lag = (await consumer.lag()).messages;
  return {Kind: "end", Text: JSON.stringify(found)};
}

async function burst({Topic, Payload, Burst}, report) {
  async function publishOne(_, i) {
    const payload = `${bytes(Payload)}${i}`;
    const call = client.publish(text(Topic), payload, {timeoutMs: Burst.Timeout / 1e6 || undefined});
    report({...await call.then(({seq}) => ({Kind: "stored", Seq: seq}), failure), Payload: base64(payload)});
  }
  await Promise.all(Array.from({length: Burst.Calls}, publishOne));
  return {Kind: "end"};
}

async function create({Topic, Payload}) {
  return {Kind: "stored", Seq: await client.append(text(Topic), 0n, bytes(Payload))};
}

async function close({Topic, Payload, Closing}, report) {
  const publisher = client.publisher();
  const message = {topic: text(Topic), payload: bytes(Payload)};
  const begin = () => publisher.publish(message).then(() => ({Kind: "stored"}), failure);
  const pending = Array.from({length: Closing.Copies}, begin);

  await (Closing.OnlyPublisher ? publisher : client).close();
  for (const outcome of pending) report(await outcome);
  return {Kind: "end"};
}

async function latest(call) {
  const message = await client.get(text(call.Topic));
  return message ? delivery(message) : {Kind: "no message"};
}

async function serve(line) {
  const call = JSON.parse(line);
  const calls = {publish, subscribe, consume, latest, create, close, faults, control, inspect, publish_many: burst};
  const run = calls[call.Name];
  const last = await run(call, (event) => emit({ID: call.ID, More: true, ...event})).catch(failure);
  emit({ID: call.ID, ...last});
}

createInterface(process.stdin).on("line", serve).on("close", () => process.exit());
