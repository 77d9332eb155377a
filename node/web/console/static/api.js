// Calls of the HTTP API; see docs/reference/http.md. The cookie carries the secret of the session.
//
// An error has the fields of the node's answer, such as "code" and "retry", and its HTTP status. If there was no
// answer, it has the field "unanswered".

import {query} from "./dom.js";
import {zoneName} from "./format.js";

// A request fails after this many seconds without data. The node gives up on a change after 30 s, but a list can take
// longer. freshness.js warns much earlier.
const changeDeadline = 35, readDeadline = 60;

// node describes the node that serves the console. "heard" is the time of its last answer.
export const node = {
  name: location.host,
  heard: Date.now()
};

// session is the node's tag for the session whose name this tab shows. The node refuses a request with that tag if the
// browser's cookie has changed since; see sessionHeader in node/web/signin.go.
const sessionHeader = "Chorale-Session";
let session = null;

const isAboutSession = (path) => path === "session" || path === "login";

const noAnswer = () => Object.assign(new Error(`${node.name} doesn't answer`), {unanswered: true, retry: true});

// send yields the text of a response as it arrives.
async function* send(method, path, parameters, {signal, body}) {
  const giveUp = new AbortController();
  async function receive(promise) {
    const timer = setTimeout(() => giveUp.abort(), 1000 * (method === "GET" ? readDeadline : changeDeadline));
    try {
      return await promise;
    } catch (error) {
      throw signal?.aborted ? error : noAnswer();
    } finally {
      clearTimeout(timer);
    }
  }

  const sentFor = isAboutSession(path) ? null : session;
  const headers = sentFor ? {[sessionHeader]: sentFor} : {};
  const options = {method, body, headers, signal: AbortSignal.any([giveUp.signal, signal].filter(Boolean))};
  const response = await receive(fetch(`v1/${path}${query(parameters)}`, options));
  if (!response.ok) {
    const error = refusal(response.status, await receive(response.text()));
    if (error.status === 401 && !isAboutSession(path) && sentFor === session)
      dispatchEvent(new CustomEvent("sessionlost", {detail: error}));
    throw error;
  }

  if (path === "session" && method === "GET") session = response.headers.get(sessionHeader);
  node.heard = Date.now();
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let piece; reader && !(piece = await receive(reader.read())).done;) yield piece.value;
  } finally {
    giveUp.abort(); // frees the connection if the caller has stopped early
  }
}

function refusal(status, text) {
  try {
    const problem = JSON.parse(text);
    node.heard = Date.now();
    return Object.assign(new Error(), problem, {status});
  } catch { // the response comes from a proxy
    return status >= 500 ? noAnswer() : Object.assign(new Error(`the response has status ${status}`), {status});
  }
}

async function call(method, path, parameters, options) {
  let text = "";
  for await (const piece of send(method, path, parameters, options)) text += piece;
  return JSON.parse(text || "{}");
}

export const get = (path, parameters, signal) => call("GET", path, parameters, {signal});
export const post = (path, parameters, body) => call("POST", path, parameters, {body: JSON.stringify(body)});
export const remove = (path, parameters) => call("DELETE", path, parameters, {});

// subscribe yields the events of a subscription, up to the event "end". It throws if the subscription fails.
//
// The parameters must have an end, such as until=tip. Without TLS, a browser opens only six connections to a node for
// all its tabs, so six endless responses would block every other request.
export async function* subscribe(parameters, signal) {
  let rest = "", ended = false;
  for await (const piece of send("GET", "messages", parameters, {signal})) {
    const lines = (rest + piece).split("\n");
    rest = lines.pop();
    for (const event of lines.map((line) => JSON.parse(line))) {
      if (event.event === "error") throw Object.assign(new Error(), event);
      ended = event.event === "end";
      yield event;
    }
  }
  if (!ended) throw noAnswer();
}

// parse asks the node what a typed text means, so that it means the same as on the command line. The kind is "count",
// "size", "duration" or "time". A duration is returned in seconds, and a time in RFC 3339. An error names the label.
export async function parse(kind, text, label) {
  try {
    const answer = await get("parse", {[kind]: text, zone: kind === "time" ? zoneName() : null});
    return answer[kind === "duration" ? "duration_seconds" : kind];
  } catch (error) {
    error.message = error.message.replace(`${kind} = `, `${label} `);
    throw error;
  }
}

export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));
