// `make chat` runs this. It starts a cluster in a temporary directory, adds some messages, and runs server.mjs.
// Your own application doesn't need this file.

import {spawn} from "node:child_process";
import {once} from "node:events";
import {mkdtempSync, rmSync} from "node:fs";
import {tmpdir} from "node:os";
import {join} from "node:path";
import {createInterface} from "node:readline";

const [chorale, clusterPort] = process.argv.slice(2);

// Settings for another cluster must not reach this one.
for (const name of Object.keys(process.env)) {
  if (name.startsWith("CHORALE_")) delete process.env[name];
}

const directory = mkdtempSync(join(tmpdir(), "chorale-chat-"));
const children = new Set();
const interrupted = new Promise((resolve) => {
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, resolve);
});

try {
  await Promise.race([run(), interrupted]);
} catch (error) {
  console.error(error.message);
  process.exitCode = 1;
}
for (const child of children) {
  if (child.kill("SIGKILL")) await once(child, "exit");
}
rmSync(directory, {recursive: true});
process.exit();

async function run() {
  console.log(`Starting three nodes in ${directory}. Ctrl-C stops them, and deletes the directory.`);
  const [status] = await once(start(join(import.meta.dirname, "install.sh"), [directory]), "exit");
  if (status !== 0) throw new Error("Can't build the client. It needs npm, and access to npm's registry.");

  const nodes = await startCluster();
  const {secret} = await post(`${nodes[0]}/v1/tokens/chat?admin=chat/**`);
  await addHistory(nodes, secret);
  console.log(`The cluster's console is at ${nodes[0]}/`);

  const env = {...process.env, CHAT_NODES: nodes.join(","), CHORALE_TOKEN: secret};
  const [failed] = await once(start(process.execPath, [join(directory, "server.mjs")], {env}), "exit");
  if (failed) throw new Error("The backend has failed. If its port is in use, run make chat PORT=3001.");
}

function start(program, args, options) {
  const child = spawn(program, args, {stdio: "inherit", ...options});
  children.add(child);
  return child;
}

// Returns the URLs of the nodes, once they are ready.
async function startCluster() {
  const args = ["dev", "--dir", join(directory, "data"), "--port", clusterPort, "--log-level", "error"];
  const cluster = start(chorale, args, {stdio: ["ignore", "pipe", "inherit"]});

  const nodes = [];
  for await (const line of createInterface({input: cluster.stdout})) {
    if (line.startsWith("The cluster is ready")) return nodes;
    const address = line.match(/ HTTP (\S+)/)?.[1];
    if (address) nodes.push(`http://${address}`);
  }
  throw new Error("The cluster didn't start. If its ports are in use, run make chat CLUSTER_PORT=7270.");
}

async function post(url) {
  const response = await fetch(url, {method: "POST"});
  const body = await response.json();
  if (!response.ok) throw new Error(`${url}: ${body.message}`);
  return body;
}

async function addHistory(nodes, secret) {
  const {dial} = await import(join(directory, "node_modules/chorale/dist/node.js"));
  const backend = dial(nodes, {token: secret});
  const say = (author, topic, text) => backend.publish(topic, JSON.stringify({author, text}));

  await Promise.all(Array.from({length: 120}, (_, i) => say("carol", "chat/1", `Counting sheep: ${i + 1}`)));
  await say("bob", "chat/1", "Good morning! Did I miss anything?");
  await say("alice", "chat/1", "Only 120 sheep. Scroll up, they are all still there.");
  await say("carol", "chat/1", "Sorry, I couldn't sleep. Coffee at ten?");
  await say("alice", "chat/1", "Count me in.");
  await say("alice", "chat/2", "The lake or the ridge on Saturday?");
  await say("bob", "chat/2", "The ridge, if it stays dry.");
  await say("carol", "chat/3", "Can Alice read this?");
  await say("bob", "chat/3", "No, her token doesn't have this topic.");
}
