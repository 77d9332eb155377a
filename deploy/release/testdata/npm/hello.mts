import {dial} from "chorale";

declare const process: {argv: string[]}; // the project doesn't have the types of Node.js

const client = dial(process.argv[2]);
const ack = await client.publish("npm", "hello");
for await (const message of await client.subscribe("npm", {until: "tip"})) {
  console.log(message.topic, message.text());
}

// @ts-expect-error: a seq is a bigint. This shows that the compiler has found the types.
const seq: number = ack.seq;
