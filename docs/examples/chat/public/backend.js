import {DeniedError} from "./chorale/index.js";

// DEMO LOGIN: the user is in the URL, so that each tab can have its own. A real page has a session cookie instead.
export const demoUser = new URLSearchParams(location.search).get("user");

// Calls server.mjs. A refusal is a DeniedError, which tells Chorale's client to stop asking for a token.
// After any other error, the call may or may not have had its effect.
export async function callBackend(method, path, text) {
  const signal = AbortSignal.timeout(60_000);
  const response = await fetch(`/api/${path}`, {method, headers: {"Demo-User": demoUser}, body: text, signal});
  const body = await response.json();
  if ([400, 401, 403, 409, 413].includes(response.status)) throw new DeniedError(body.error);
  if (!response.ok) throw new Error(body.error);
  return body;
}

// Posts messages to a topic, one at a time. Each has the sender's ID and a number, by which the cluster knows a retry.
export class Sender {
  #id = crypto.randomUUID();
  #number = 0;

  constructor(topic) {
    this.topic = topic;
  }

  // Tries until the message is stored or refused. The error has a text for the user.
  async post(text) {
    const query = new URLSearchParams({topic: this.topic, sender: this.#id, number: ++this.#number});
    for (let attempt = 1;; attempt++) {
      try {
        return await callBackend("POST", `message?${query}`, text);
      } catch (error) {
        if (error instanceof DeniedError) {
          this.#startOver();
          throw new Error(`${attempt === 1 ? "Not sent" : "Perhaps not sent"}: ${error.message}`);
        }
      }
      await new Promise((resolve) => setTimeout(resolve, 1000 + 2000 * Math.random()));
    }
  }

  // Some refusals use up their number, and others don't. With a new ID, that doesn't matter.
  #startOver() {
    this.#id = crypto.randomUUID();
    this.#number = 0;
  }
}
