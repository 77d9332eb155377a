import {dial} from "chorale";

const client = dial(process.argv[2]);
await client.publish("npm", "hello");
for await (const message of await client.subscribe("npm", {until: "tip"})) {
  console.log(message.topic, message.text());
}
