// Connects to Chorale, and passes each new message to its conversation.

import {callBackend, demoUser} from "./backend.js";
import {DeniedError, dial} from "./chorale/index.js";
import {Conversation} from "./conversation.js";

const $ = (selector) => document.querySelector(selector);
const conversations = new Map(); // by topic

// The client handles failed nodes, expired tokens and the back button by itself. For all else, such as an erasure or
// changed rights, the page drops its messages and starts again.
async function run() {
  showStatus("Connecting");
  for (;;) {
    let session;
    try {
      session = await callBackend("GET", "session");
      showSession(session);
      if (conversations.size === 0) return showStatus("");
      await followUntilDeletion(session);
    } catch (error) {
      const signedOut = !session && error instanceof DeniedError;
      if (signedOut) return location.assign("/");

      console.error(error);
      showStatus("Reconnecting");
      await new Promise((resolve) => setTimeout(resolve, 1000 + 2000 * Math.random()));
    }
  }
}

// Reads all of the user's conversations with one subscription.
async function followUntilDeletion(session) {
  const state = {live: false, wait: undefined, ended: false};
  function update(change) {
    if (state.ended) return; // the client may still be sending a message, but the status belongs to the next one
    Object.assign(state, change);
    showStatus(describe(state));
  }

  const client = dial(session.nodes, {
    token: async () => (await callBackend("POST", "token")).token,
    onWait: (wait) => update({wait}),
  });

  try {
    const subscription = await client.subscribe([...conversations.keys()], {
      start: "tip",
      onLive: () => update({live: true}),
      // An old erasure no longer names its topic, so don't rely on the event's filter.
      onDeleted: () => {
        update({live: false, ended: true});
        subscription.close();
      },
    });

    // The subscription brings all messages after this seq, and paging brings the others. So none comes twice.
    conversations.forEach((conversation) => conversation.start(client, subscription.seq));
    for await (const message of subscription) conversations.get(message.topic).add(message);
  } finally {
    state.ended = true;
    conversations.forEach((conversation) => conversation.clear());
  }
}

function describe({live, wait}) {
  if (wait) return wait.reason === "quota" ? "Slowed down" : "Reconnecting";
  return live ? "Live" : "Connecting";
}

function showStatus(text) {
  $("#status").textContent = text;
  $("#status").classList.toggle("connected", text === "Live");
}

// Adds and removes conversations. Those that stay keep their drafts.
function showSession(session) {
  $("#account").textContent = `Sign out ${session.user}`;
  $("#account").hidden = false;
  $("#chat").hidden = false;

  for (const [topic, conversation] of conversations) {
    if (session.conversations.some((listed) => listed.topic === topic)) continue;
    conversation.remove();
    conversations.delete(topic);
  }
  for (const listed of session.conversations) {
    if (!conversations.has(listed.topic)) conversations.set(listed.topic, new Conversation(listed, session));
  }
  showSelection();
}

function showSelection() {
  const [first] = conversations.keys();
  const selected = location.hash.slice(1) || first;
  conversations.forEach((conversation, topic) => conversation.select(topic === selected));
}

window.onhashchange = showSelection;
$("#login").hidden = Boolean(demoUser);
if (demoUser) run();
