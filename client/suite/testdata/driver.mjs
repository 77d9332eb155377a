// Drives the TypeScript client for typescript_test.go. Calls and events are lines of JSON, with an ID.

import {isUtf8} from "node:buffer";
import {readFileSync} from "node:fs";
import {createInterface} from "node:readline";
import {setTimeout as sleep} from "node:timers/promises";
import {ClosedError, DeniedError, dial, PermanentError, TemporaryError} from "chorale";

const kinds = {
  AbortError: "canceled",
  BatchError: "partial",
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

const drivers = new Map();
const publishers = new Map();
const subscriptions = new Map();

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
  const hasCause = error.cause instanceof DeniedError || error.cause instanceof ClosedError;
  const cause = error.name === "UncertainError" && hasCause ? error.cause : error;
  return {Kind: kinds[cause.name] || "unexpected error", Text: error.stack};
}

function delivery({seq, topic, payload, headers}) {
  const header = new Map(headers).get("h");
  return {Kind: "delivered", Seq: seq, Topic: topic, Payload: base64(payload), Header: base64(header)};
}

async function connect(_, {Client, Dialing: o, Dialing: {Tuning: tuning}}) {
  const token = o.TokenFile ? () => readFileSync(o.TokenFile, "utf8") : o.Token;
  const options = {token, tlsCa: o.CA, tlsCert: o.Cert, tlsKey: o.Key, connectTimeoutMs: o.ConnectTimeout / 1e6};
  if (tuning.Deadline) options.giveUpAfterMs = tuning.Deadline / 1e6;
  if (tuning.CloseTimeout) options.closeTimeoutMs = tuning.CloseTimeout / 1e6;
  if (tuning.Patient) options.stallTimeoutMs = 3600e3;
  if (!tuning.NoCallbacks) options.onWait = (wait) => wait && emit({Reason: wait.reason, ...failure(wait.error)});

  const changes = [];
  const again = (more) => dial(o.Addresses, {...options, ...more});
  const client = again({onState: tuning.Watch ? (state) => changes.push(state) : undefined});
  drivers.set(Client, {client, dial: again, tuning, changes, consumers: new Map()});
  return {Kind: "end"};
}

function publisherOf(d, {Publisher, Publishing: {GiveUpAfter, Producer, FirstNumber}}) {
  if (!publishers.has(Publisher)) {
    const own = GiveUpAfter ? d.dial({giveUpAfterMs: GiveUpAfter / 1e6}) : d.client;
    const options = {producer: Producer || undefined, firstNumber: BigInt(FirstNumber) || undefined};
    publishers.set(Publisher, own.publisher(options));
  }
  return publishers.get(Publisher);
}

function toMessage({Topic, Payload, Header, Unchanged, Since}) {
  return {
    topic: text(Topic),
    payload: bytes(Payload),
    headers: Header ? {h: bytes(Header)} : undefined,
    unchanged: Unchanged ? {filters: Unchanged, since: BigInt(Since)} : undefined,
  };
}

const acknowledged = (ack) => ({Kind: ack.duplicate ? "duplicate" : "stored", Seq: ack.seq});

async function publish(d, call) {
  return acknowledged(await publisherOf(d, call).publish(toMessage(call)));
}

async function openFeed(d, call) {
  return {Kind: "end", Seq: await publisherOf(d, call).open()};
}

async function send(d, call, report) {
  const {Messages, Method, Cancel} = call.Sending;
  const canceling = new AbortController();
  if (Cancel === "before") canceling.abort();
  if (Cancel === "after") setTimeout(() => canceling.abort(), 1);

  const messages = Messages.map(toMessage);
  const timeoutMs = call.Publishing.Timeout / 1e6 || undefined;
  const options = {signal: Cancel ? canceling.signal : undefined, timeoutMs};
  const method = {"": "publish", "many": "publishMany", "atomic": "publishAtomic"}[Method];
  const result = publisherOf(d, call)[method](Method ? messages : messages[0], options);
  report({Kind: ""});
  return result.then((acks) => acknowledged(Method === "many" ? acks[0] : acks),
    (error) => { return {Kind: kinds[error.name] || "unexpected error", Text: error.stack}; });
}

async function subscribe(d, {Topic, Reading}, report) {
  const reportGap = (Kind) => (gap) => report({Kind, Topic: gap.filter, Seq: gap.last});
  const handle = ({position}, event) => report({...event, Position: subscription.position, Own: position});
  const subscription = await d.client.subscribe(text(Topic).split(" OR "), {
    start: Reading.Position ? {position: Reading.Position} : "first",
    until: Reading.UntilTip ? "tip" : undefined,
    where: Reading.Where,
    whereErrors: Reading.WhereErrors || undefined,
    onWarning: d.tuning.NoCallbacks ? undefined : (Text) => report({Kind: "warning", Text}),
    onExpired: Reading.AllowGaps ? reportGap("gap") : undefined,
    onReplaced: reportGap("replaced"),
    onDeleted: (deletion) => handle(deletion, {Kind: "deleted", Topic: deletion.filter, Seq: deletion.seq}),
    stopAtDeleted: Reading.StopAtDeleted,
  });
  subscriptions.set(Reading.Name, subscription);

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

async function catchUp(_, {Reading, Timeout}) {
  const subscription = subscriptions.get(Reading.Name);
  await subscription.catchUp({timeoutMs: Timeout / 1e6});
  return {Kind: "end", Seq: subscription.seq};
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

function consume(d, {Consuming}, report) {
  async function lookUp(input) {
    while (d.isBlocked) await sleep(50);
    await d.client.get(input.topic, {timeoutMs: 50 * input.attempt ** 2});
  }

  function handle(input) {
    report({...delivery(input), Kind: input.letter ? "retried dead letter" : "delivered"});
    const makesLookup = Buffer.from(input.payload).toString().startsWith("lookup");
    return makesLookup ? lookUp(input).then(() => finish(input)) : finish(input);
  }

  function finish(input) {
    const payload = Buffer.from(input.payload).toString();
    input.payload.fill(0);
    for (const [, value] of input.headers) value.fill(0);

    if (failures[payload] && !input.letter) return failures[payload]();
    if (payload === "permanent" && !input.letter) throw new Error("no", {cause: new PermanentError("bad")});
    if (payload === "temporary" && d.isDatabaseAway) throw new Error("no", {cause: new TemporaryError("away")});
    if (d.isDatabaseAway) throw new Error("the database is away");
    if (payload === "none") return undefined;
    return {topic: payload === "foreign" ? "foreign" : Consuming.Output, payload};
  }

  const failing = {
    deadLetter: Consuming.DeadLetter,
    attempts: Consuming.Defaults ? undefined : 2,
    deadLetterAfterMs: Consuming.After / 1e6 || undefined,
    onFailure: () => {},
  };
  const sharing = {slots: Consuming.Slots || undefined, timeoutMs: Consuming.Timeout / 1e6 || undefined};
  const options = {...sharing, ...(Consuming.DeadLetter ? failing : {})};
  const consumer = d.client.consumer(Consuming.Group, Consuming.Filter, options);
  d.consumers.set(Consuming.Group, consumer);
  return consumer.run(handle).then(() => ({Kind: "end"}));
}

async function control(d, {Control: {Group, Action}}) {
  if (Action === "away" || Action === "back") {
    d.isDatabaseAway = Action === "away";
  } else if (Action === "block" || Action === "unblock") {
    d.isBlocked = Action === "block";
  } else if (Action === "close") {
    await d.client.close();
  } else if (Action) {
    d.consumers.get(Group)[Action]();
  }
  return {Kind: "end"};
}

// Go ignores the case of the names.
async function inspect(d, {Control: {Group, Action}}) {
  const consumer = d.consumers.get(Group);
  const found = {state: d.client.state, changes: d.changes, ...d.client.stats};
  if (consumer) Object.assign(found, consumer.stats, {slots: consumer.slots});
  if (Action === "lag") found.lag = (await consumer.lag()).messages;
  return {Kind: "end", Text: JSON.stringify(found)};
}

async function burst(d, {Topic, Payload, Burst}, report) {
  async function publishOne(_, i) {
    const payload = `${bytes(Payload)}${i}`;
    const call = d.client.publish(text(Topic), payload, {timeoutMs: Burst.Timeout / 1e6 || undefined});
    report({...await call.then(({seq}) => ({Kind: "stored", Seq: seq}), failure), Payload: base64(payload)});
  }
  await Promise.all(Array.from({length: Burst.Calls}, publishOne));
  return {Kind: "end"};
}

async function create(d, {Topic, Payload}) {
  return {Kind: "stored", Seq: await d.client.append(text(Topic), 0n, bytes(Payload))};
}

async function close(d, {Topic, Payload, Closing}, report) {
  const publisher = d.client.publisher();
  const message = {topic: text(Topic), payload: bytes(Payload)};
  const begin = () => publisher.publish(message).then(() => ({Kind: "stored"}), failure);
  const pending = Array.from({length: Closing.Copies}, begin);

  await (Closing.OnlyPublisher ? publisher : d.client).close();
  for (const outcome of pending) report(await outcome);
  return {Kind: "end"};
}

async function latest(d, call) {
  const message = await d.client.get(text(call.Topic));
  return message ? delivery(message) : {Kind: "no message"};
}

async function serve(line) {
  const call = JSON.parse(line);
  const calls = {publish, send, subscribe, consume, latest, create, close, faults, control, inspect};
  const run = {...calls, dial: connect, open_feed: openFeed, publish_many: burst, catch_up: catchUp}[call.Name];
  const report = (event) => emit({ID: call.ID, More: true, ...event});
  const last = await run(drivers.get(call.Client), call, report).catch(failure);
  emit({ID: call.ID, ...last});
}

createInterface(process.stdin).on("line", serve).on("close", () => process.exit());
