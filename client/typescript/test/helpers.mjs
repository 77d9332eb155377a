import {setTimeout as sleep} from "node:timers/promises";
import {dial} from "chorale";
import {dial as dialWithFetch} from "./node_modules/chorale/dist/index.js";

// The entry points for Node.js and for browsers.
export const transports = Object.entries({"node:http": dial, "fetch": dialWithFetch});

export const range = (length) => Array.from({length}, (_, i) => i);
export const texts = (messages) => messages.map((message) => message.text());
export const forever = () => new Promise(() => {});

export async function collect(iterable) {
  const all = [];
  for await (const item of await iterable) all.push(item);
  return all;
}

export async function until(condition) {
  const deadline = Date.now() + 120000;
  while (!(await condition())) {
    if (Date.now() > deadline) throw new Error(`still false: ${condition}`);
    await sleep(20);
  }
}
