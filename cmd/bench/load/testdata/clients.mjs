// Runs the tasks of BenchmarkClients with the TypeScript client. clients_test.go describes them.

import {dial} from "chorale";
import {Buffer} from "node:buffer";
import {randomUUID} from "node:crypto";
import process from "node:process";
import {createInterface} from "node:readline";

const BATCH = 500;
const EVENTS = 5;
const SLOTS = 4;
const TOPICS = 100;

const TEXT = Array.from({length: 251}, (_, i) => String(i).padStart(128, "0"));
const BINARY = Array.from({length: 251}, (_, i) => Buffer.alloc(128, Uint8Array.of(0xff, i)));

const hasText = (message, i) => message.text() === TEXT[i % TEXT.length];
const hasBinary = (message, i) => BINARY[i % BINARY.length].equals(message.payload);
const hasHeader = (message, i) => hasText(message, i) && message.header("id") === String(i);

const client = dial(process.argv[2]);
const publisher = client.publisher();

async function publish(count) {
  for (let i = 0; i < count; i++) {
    await client.publish(`new/${i % TOPICS}`, TEXT[i % TEXT.length]);
  }
}

async function publishBatches(count, withHeaders) {
  for (let first = 0; first < count; first += BATCH) {
    const batch = [];
    for (let i = first; i < first + BATCH; i++) {
      const headers = withHeaders ? {type: "paid", id: String(i)} : undefined;
      batch.push({topic: `new/${i % TOPICS}`, payload: TEXT[i % TEXT.length], headers});
    }
    await publisher.publishMany(batch);
  }
}

async function recover(root, hasPayload, count) {
  let i = 0;
  for await (const message of await client.subscribe(`${root}/**`, {until: "tip"})) {
    if (message.topic !== `${root}/${i % TOPICS}` || !hasPayload(message, i)) throw new Error(`message ${i} is wrong`);
    i++;
  }
  if (i !== count) throw new Error(`got ${i} of ${count} messages`);
}

async function load(count) {
  for (let order = 0; order < count; order++) {
    const {messages} = await client.load(`orders/${order}`);
    const intact = messages.every((message, event) => hasText(message, order * EVENTS + event));
    if (!intact || messages.length !== EVENTS) throw new Error(`order ${order} is wrong`);
  }
}

async function consume(count, withOutputs) {
  const consumer = client.consumer(`groups/${randomUUID()}`, "text/**", {slots: SLOTS, keyLevels: 2});
  await consumer.run((input) => {
    if (--count === 0) consumer.stop();
    return withOutputs ? {topic: "new/outputs", payload: input.payload} : undefined;
  });
}

const TASKS = {
  "publish": publish,
  "publish-batches": (count) => publishBatches(count, false),
  "publish-headers": (count) => publishBatches(count, true),
  "recover-text": (count) => recover("text", hasText, count),
  "recover-binary": (count) => recover("binary", hasBinary, count),
  "recover-headers": (count) => recover("headers", hasHeader, count),
  "load": load,
  "group": (count) => consume(count, false),
  "group-outputs": (count) => consume(count, true),
};

async function main() {
  console.log("ready");
  for await (const line of createInterface({input: process.stdin})) {
    const [task, count] = line.split(" ");
    await TASKS[task](Number(count));
    console.log("ready");
  }
}

main();
