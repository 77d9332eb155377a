// Runs the tasks of BenchmarkClients with the TypeScript client. clients_test.go describes them.

import {dial} from "chorale";
import {Buffer} from "node:buffer";
import process from "node:process";
import {createInterface} from "node:readline";

const BATCH = 500;
const EVENTS = 5;
const TOPICS = 100;

const TEXT = Array.from({length: 251}, (_, i) => String(i).padStart(128, "0"));
const BINARY = Array.from({length: 251}, (_, i) => Buffer.alloc(128, Uint8Array.of(0xff, i)));

const hasText = (message, i) => message.text() === TEXT[i % TEXT.length];
const hasBinary = (message, i) => BINARY[i % BINARY.length].equals(message.payload);

const client = dial(process.argv[2]);
const publisher = client.publisher();

async function publish(count) {
  for (let i = 0; i < count; i++) {
    await client.publish(`new/${i % TOPICS}`, TEXT[i % TEXT.length]);
  }
}

async function publishBatches(count) {
  for (let first = 0; first < count; first += BATCH) {
    const batch = [];
    for (let i = first; i < first + BATCH; i++) {
      batch.push({topic: `new/${i % TOPICS}`, payload: TEXT[i % TEXT.length]});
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

const TASKS = {
  "publish": publish,
  "publish-batches": publishBatches,
  "recover-text": (count) => recover("text", hasText, count),
  "recover-binary": (count) => recover("binary", hasBinary, count),
  "load": load,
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
