// A user's program, which must compile against the installed package with the strictest options. It isn't run.

import {type Client, Delivery, dial, type Input, PermanentError, type State, type Subscription} from "chorale";
import {dial as dialWithFetch} from "chorale/browser";
import {TestCluster} from "chorale/testing";

declare const signal: AbortSignal | undefined;
declare const token: string | undefined;
declare const before: bigint | undefined;
declare const timeoutMs: number | undefined;

await using cluster = await TestCluster.start({tls: true});
await using client = dial(cluster.addresses, {token, tlsCa: cluster.tlsCa, onState: (state: State) => state});
await using publisher = client.publisher({producer: token, firstNumber: before});
export const inBrowser: Client = dialWithFetch("localhost:7071");

const ack = await publisher.publish({topic: "a", payload: token, expectedLastSeq: before}, {signal, timeoutMs});
await client.page("a", {before, signal});

using subscription = await client.subscribe("a", {signal, until: before});
for await (const {payload, headers} of subscription) {
  await crypto.subtle.digest("SHA-256", payload);
  await new Blob([payload, ...headers.map(([, value]) => value)]).text();
}

function handle(input: Input): void {
  if (input.json<{cents: number}>().cents < 0) throw new PermanentError("negative", {cause: input.topic});
}
await client.consumer("g", "a", {deadLetter: token, deadLetterAfterMs: timeoutMs}).run(handle);

export const fake: Subscription = {
  position: "",
  seq: 0n,
  close() {},
  async catchUp() {},
  async *[Symbol.asyncIterator]() {
    yield new Delivery({topic: "a", payload: "text"});
  },
};

// @ts-expect-error: a seq is a bigint. This shows that the compiler has found the types.
export const seq: number = ack.seq;
