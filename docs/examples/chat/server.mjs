// The chat's backend. It decides who is in which conversation, and gives each user a token for just those topics.
// The page reads from the nodes with that token, but it posts its messages here.

import {readdirSync, readFileSync} from "node:fs";
import {createServer} from "node:http";
import {dirname, extname, join} from "node:path";
import {text as readText} from "node:stream/consumers";
import {fileURLToPath} from "node:url";

import {dial, FencedError, ProducerError, RefusedError} from "chorale";

const {CHAT_NODES, CHORALE_TOKEN, CHAT_TOKEN_SECONDS = 300, PORT = 3000} = process.env;
if (!CHAT_NODES || !CHORALE_TOKEN) throw new Error("set CHAT_NODES and CHORALE_TOKEN: see README.md");
const nodes = CHAT_NODES.split(",");
const ttlMs = CHAT_TOKEN_SECONDS * 1000;
const maxTextBytes = 8000;

const client = dial(nodes, {token: CHORALE_TOKEN});

// DEMO DATA: keep this in your database.
const conversations = new Set([
  {topic: "chat/1", title: "General", members: ["alice", "bob", "carol"]},
  {topic: "chat/2", title: "Weekend hike", members: ["alice", "bob"]},
  {topic: "chat/3", title: "Gift for Alice", members: ["bob", "carol"]},
]);

// DEMO LOGIN: this believes whatever the page says. Check your own session here, and return the ID of its user.
function authenticate(request) {
  return ["alice", "bob", "carol"].find((user) => user === request.headers["demo-user"]);
}

// Answers a call of the page with a status and a body.
async function answer(request, url) {
  const user = authenticate(request);
  if (!user) return [401, {error: "you aren't signed in"}];

  const mayBeTooLong = request.headers["transfer-encoding"] || request.headers["content-length"] > maxTextBytes;
  if (mayBeTooLong) return [413, {error: `a message can have ${maxTextBytes} bytes`}];
  const text = await readText(request);
  const own = [...conversations].filter(({members}) => members.includes(user));

  switch (`${request.method} ${url.pathname}`) {
    case "GET /api/session":
      return [200, {user, nodes, conversations: own}];

    case "POST /api/token": {
      if (own.length === 0) return [403, {error: "you aren't in any conversation"}];
      const topics = own.map(({topic}) => topic);
      return [200, await client.issueUserToken(user, {subscribe: topics, ttlMs})];
    }

    case "POST /api/message": {
      const conversation = own.find(({topic}) => topic === url.searchParams.get("topic"));
      if (!conversation) return [403, {error: "you aren't in this conversation"}];

      // Limit each user's rate here, and check the content.
      if (text.trim() === "") return [400, {error: "the message is empty"}];

      const {sender = "", number = ""} = Object.fromEntries(url.searchParams);
      const wellFormed = /^[\w-]{1,64}$/.test(sender) && /^[1-9]\d{0,14}$/.test(number);
      if (!wellFormed) return [400, {error: "the message needs a sender and a number"}];
      return post(conversation.topic, {author: user, text}, sender, BigInt(number));
    }

    case "DELETE /api/conversation": {
      const conversation = own.find(({topic}) => topic === url.searchParams.get("topic"));
      if (!conversation) return [403, {error: "you aren't in this conversation"}];
      await erase(conversation);
      return [200, {}];
    }
  }
  return [404, {error: "unknown path"}];
}

const pendingPosts = new Set();

// Stores a message once, however often the page sends it. A retry has the same sender and number, and the cluster
// remembers the numbers of each producer. So this also works if the backend has restarted in between.
async function post(topic, content, sender, number) {
  const producer = `${encodeURIComponent(content.author)}/${sender}`; // so that nobody can use another user's numbers
  const stored = client.publisher({producer, firstNumber: number}).publish({topic, payload: JSON.stringify(content)});

  pendingPosts.add(stored);
  try {
    await stored;
    return [200, {}];
  } catch (error) {
    const wrongNumber = error instanceof ProducerError && !(error instanceof FencedError); // two attempts can overlap
    if (wrongNumber || error instanceof RefusedError) return [409, {error: `the message was refused (${error.code})`}];
    throw error; // the page tries again
  } finally {
    pendingPosts.delete(stored);
  }
}

async function erase(conversation) {
  // Remove it from the list first. That stops new posts, and pages ask for the list as soon as they see the erasure.
  conversations.delete(conversation);
  try {
    await Promise.allSettled(pendingPosts);
    // A conversation without messages has no topic, which would fail the erasure without "forgotten".
    await callApi("POST", `deletions?erase=true&forgotten=true&filter=${encodeURIComponent(conversation.topic)}`);
  } catch (error) {
    conversations.add(conversation); // so that the user can try again
    throw error;
  }
}

// Calls the HTTP API, because the client has no methods for administration. It tries each node once.
async function callApi(method, path) {
  const headers = {Authorization: `Bearer ${CHORALE_TOKEN}`};
  const failures = [];
  for (const node of nodes) {
    try {
      const response = await fetch(`${node}/v1/${path}`, {method, headers, signal: AbortSignal.timeout(10_000)});
      const body = await response.json();
      if (response.ok) return body;
      failures.push(`${node}: ${body.message}`);
    } catch (error) {
      failures.push(`${node}: ${error.cause ?? error}`);
    }
  }
  throw new Error(`${method} ${path} has failed: ${failures.join("; ")}`);
}

// The files of the page and the client, by their path in a URL. No other file can be requested.
const files = new Map();
function addFiles(prefix, folder) {
  for (const name of readdirSync(folder)) {
    const type = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}[extname(name)];
    if (type) files.set(prefix + name.replace("index.html", ""), {type, content: readFileSync(join(folder, name))});
  }
}
addFiles("/", join(import.meta.dirname, "public"));
addFiles("/chorale/", dirname(fileURLToPath(import.meta.resolve("chorale"))));

const origins = nodes.map((node) => new URL(node).origin).join(" ");
const policy = `default-src 'self'; connect-src 'self' ${origins}; frame-ancestors 'none'`;

const server = createServer(async (request, response) => {
  function send(status, type, content) {
    response.writeHead(status, {"Content-Type": type, "Content-Security-Policy": policy, "Cache-Control": "no-store"});
    response.end(content);
  }

  try {
    const url = new URL(request.url, "http://localhost");
    const file = files.get(url.pathname);
    if (file) return send(200, file.type, file.content);

    const [status, body] = await answer(request, url);
    send(status, "application/json", JSON.stringify(body));
  } catch (error) {
    console.error(error);
    send(500, "application/json", JSON.stringify({error: "the server has a problem: try again later"}));
  }
});
server.listen(PORT, "127.0.0.1", () => console.log(`The chat is at http://127.0.0.1:${server.address().port}/`));
