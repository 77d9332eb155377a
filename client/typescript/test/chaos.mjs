// An application for chorale-chaos. Run it in a project that has installed the client:
//
//   chorale-chaos run application --exec 'node chaos.mjs work' --load 'node chaos.mjs load' \
//     --check 'node chaos.mjs check'

import assert from "node:assert/strict";
import {setTimeout as sleep} from "node:timers/promises";
import {dial} from "chorale";

const client = dial(process.env.CHAOS_HTTP.split(" "), {connectTimeoutMs: Infinity, giveUpAfterMs: Infinity});

// Publishes the orders 0, 1, 2 and so on for each of eight new customers.
async function load() {
  const topics = [..."abcdefgh"].map((customer) => `shop/orders/${customer}${Date.now()}`);
  for (let order = 0;; order++) {
    await Promise.all(topics.map((topic) => client.publish(topic, String(order))));
    await sleep(50);
  }
}

// Stores an invoice for each order.
async function work() {
  const stop = new AbortController();
  process.on("SIGTERM", () => stop.abort());
  const bill = (order) => ({topic: order.topic.replace("orders", "invoices"), payload: order.payload});
  await client.consume("shop/billing", "shop/orders/*", bill, {slots: 4, signal: stop.signal});
}

// Checks that each order and each invoice is stored once, and in order.
async function check() {
  const counts = {orders: {}, invoices: {}};
  for await (const message of await client.subscribe("shop/**", {until: "tip"})) {
    const [, kind, customer] = message.topic.split("/");
    const next = counts[kind][customer] || 0;
    assert.equal(message.json(), next, `${message.topic} has ${message.text()} instead of ${next}`);
    counts[kind][customer] = next + 1;
  }

  assert.notDeepEqual(counts.orders, {});
  assert.deepEqual(counts.invoices, counts.orders);
  console.log(`each of ${Object.values(counts.orders).reduce((a, b) => a + b)} orders has one invoice`);
}

// Repeats an invoice, to show that the check can fail.
async function spoil() {
  const [invoice] = await client.page("shop/invoices/*", {limit: 1});
  await client.publish(invoice.topic, invoice.payload);
}

({load, work, check, spoil})[process.argv[2]]();
