// The Messages page: the messages of a filter, from a point in the past or live.

import { failure, get, sleep, subscribe, visible } from "./api.js";
import { badge, empty, h, link, soft, update } from "./dom.js";
import { askToExport } from "./export.js";
import { ago, plural, timestamp, zoneName } from "./format.js";
import { messageView, preview } from "./payload.js";
import { publishCard } from "./publish.js";
import { startForm } from "./start.js";

const pageSize = 100;
// The live view takes at most liveLimit messages per second from the node, and keeps liveRows of them.
const liveLimit = 100, liveRows = 200;

export function messagesPage({ parameters, caller, signal }) {
  const { filter = caller.readable[0] ?? "**", from = "tip" } = parameters, isTopic = !filter.includes("*");
  return [
    h("div.card", startForm({ page: "messages", action: "Show", filter, from, more: { tip: "The newest, live" } })),
    caller.writable.length > 0 && publishCard(filter),
    isTopic && latestValue(filter, signal),
    from === "tip" ? liveView(filter, signal) : pastView(filter, from, signal),
  ];
}

function latestValue(topic, signal) {
  const content = h("div.message", empty("Loading…"));
  const load = () => get(`latest/${encodeURIComponent(topic)}`, {}, signal).then(
    (m) => content.replaceChildren(h("p.about", `#${m.seq}, ${timestamp(m.time)} (${ago(m.time)})`), messageView(m)),
    (error) => content.replaceChildren(error.code === "NO_MESSAGE" ? empty("This topic has no messages.") : failure(error)));
  load();
  addEventListener("refresh", load, { signal });
  return h("section.card", h("div.toolbar", h("h2", "Latest value"), h("button", { onclick: load }, "Reload")), content);
}

// titles returns the titles of the columns. Screen readers don't need them, because the values speak for themselves.
const titles = () => h("div.titles", { "aria-hidden": "true" }, h("span", "Seq"), h("span", `Time (${zoneName()})`), h("span", "Topic"), h("span", "Payload"));

function exportButton(filter, from) {
  const description = ["The file has the messages of ", h("span.topic", filter), from === "first" ? ", from the oldest to the newest." : ", from the chosen start to the newest."];
  return h("button", { onclick: () => askToExport({ filter, from }, description) }, "Export…");
}

// row returns the list item for an event, or null if the event isn't shown. The details of a message are built when the user
// first opens its item.
function row(event, onopen) {
  if (event.event === "trimmed") return h("li.gap", `Retention has deleted ${event.version > 0 ? "some" : "the"} messages of ${event.filter} up to #${event.last}.`);
  if (event.event !== "message") return null;
  const ontoggle = ({ target }) => {
    if (target.children.length === 1) target.append(messageView(event));
    if (target.open) onopen?.();
  };
  return h("li", h("details", { ontoggle }, h("summary",
    h("span.seq", `#${event.seq}`), h("time", timestamp(event.time)), h("span.topic", event.topic), h("span.preview", preview(event)))));
}

function pastView(filter, from, signal) {
  const list = h("ol.messages"), footer = h("div.toolbar", { role: "status" });
  let start = { from }, shown = 0;
  async function load() {
    const before = shown, button = (label, onclick) => h("button", { onclick }, label);
    update(footer, soft("Reading…"), button("Read more", null)); // the button keeps the focus
    try {
      for await (const event of subscribe({ filter, ...start, until: "tip", limit: pageSize, allow_gaps: true }, signal)) {
        list.append(row(event) ?? "");
        if (event.event === "message") shown++;
        if (event.position) start = { position: event.position };
      }
      const more = shown - before === pageSize;
      update(footer, soft(more ? `${plural(shown, "message")} so far.` : shown ? `${plural(shown, "message")}. That is all for now.` : "No messages match."),
        button(more ? "Read more" : "Look again", load));
    } catch (error) {
      update(footer, failure(error), button("Try again", load));
    }
  }
  load();
  return h("section.card", h("div.toolbar", h("h2", "Oldest first"), exportButton(filter, from)), h("div.listing", titles(), list), footer);
}

function liveView(filter, signal) {
  const list = h("ol.messages"), state = h("span", { role: "status" }), trouble = h("div");
  const button = h("button", { onclick: () => (reading ? pause() : follow()) });
  const hint = empty("No message matches yet.");
  let reading = null, start = { last: 30 }, seq = 0;

  function show(tone, text, error) {
    update(state, badge(tone, text));
    update(trouble, error && failure(error));
    button.textContent = reading ? "Pause" : "Resume";
  }

  function add(entry) {
    if (!entry) return;
    hint.remove();
    list.prepend(entry);
    list.children[liveRows]?.remove();
  }

  function pause() {
    reading?.abort();
    reading = null;
    show("plain", "Paused");
  }

  // read shows the next liveLimit messages. If they arrive in less than a second, the next call skips to the tip.
  async function read(stop) {
    const second = sleep(1000), began = performance.now();
    for await (const event of subscribe({ filter, ...start, limit: liveLimit, allow_gaps: true }, stop)) {
      if (event.event === "opened") show("good", "Live");
      if (event.position) [start, seq] = [{ position: event.position }, event.seq ?? event.after_seq];
      add(row(event, pause));
    }
    if (performance.now() - began < 1000) {
      const href = link("messages", { filter, from: seq + 1 });
      add(h("li.gap", "Messages come too fast to show all. ", h("a", { href }, `Read on from #${seq + 1}`), "."));
      start = { from: "tip" };
    }
    await second;
  }

  async function follow() {
    reading = new AbortController();
    const stop = AbortSignal.any([signal, reading.signal]);
    show("plain", "Connecting");
    while (!stop.aborted) {
      try {
        await read(stop);
      } catch (error) {
        if (stop.aborted) return;
        if (error.code && !error.retry) {
          pause();
          return show("bad", "Stopped", error);
        }
        show("warn", "Reconnecting", error);
        await sleep(2000);
      }
      await visible();
    }
  }

  follow();
  return h("section.card", h("div.toolbar", h("h2", "Newest first"), state, button, exportButton(filter, "first")), trouble, hint, h("div.listing", titles(), list));
}
