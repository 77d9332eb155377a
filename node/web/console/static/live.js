// The live view of the Messages page. It asks for the new messages once per second, and holds no connection meanwhile.

import {subscribe} from "./api.js";
import {badge, empty, h, link, needsReload, update} from "./dom.js";
import {keepFresh} from "./freshness.js";
import {listing, pages, row} from "./listing.js";
import {searchFailure} from "./search.js";

// Each second, the view reads the next messages, and if there are more, the newest ones. Together they can fill the
// list, so the view leaves out only what wouldn't fit.
const nextLimit = 100, newestLimit = 200, liveRows = nextLimit + newestLimit;

const isMessage = ({event}) => event === "message";

// liveView has two lists. New messages go to the top of the first, and the second continues it into the past.
export function liveView(selection, parameters, exporting, signal) {
  const list = h("ol.messages"), state = h("span", {role: "status"}), trouble = h("div.trouble");
  const button = h("button", {onclick: () => (reading ? pause() : follow())});
  const older = pages({...selection, backward: true}, signal, {onopen: pause});
  const hint = selection.where ? null : empty("No message matches yet.");
  // A search can take long to find the last matches, so it leaves them to the second list, which shows its progress.
  let reading = null, start = selection.where ? {from: "tip"} : {last: 30}, seq;

  function show(...badges) {
    update(state, badges);
    button.textContent = reading ? "Pause" : "Resume";
  }

  function add(entry) {
    if (!entry) return;
    hint?.remove();
    list.prepend(entry);
    const dropped = list.children[liveRows];
    if (dropped?.dataset.seq) older.restart({until: Number(dropped.dataset.seq)});
    dropped?.remove();
  }

  function pause() {
    reading?.abort();
    reading = null;
    trouble.replaceChildren();
    show(badge("plain", "Paused"));
  }

  const read = (more, stop) => subscribe({...selection, until: "tip", allow_gaps: true, ...more}, stop);

  // readOn shows the next messages, and reports whether that were all.
  async function readOn(stop) {
    let messages = 0;
    for await (const event of read({...start, limit: nextLimit}, stop)) {
      stop.throwIfAborted();
      if (event.event === "opened" && seq === undefined) {
        older.restart({until: event.after_seq});
        older.begin(Boolean(selection.where));
      }
      if (event.position) [start, seq] = [{position: event.position}, event.seq ?? event.after_seq];
      messages += isMessage(event);
      add(row(event, pause));
    }
    return messages < nextLimit;
  }

  // skipToNewest shows the newest messages. It reads them backward, and so finds out whether it leaves any out.
  async function skipToNewest(stop) {
    const newest = [];
    let skipped = false;
    for await (const event of read({backward: true, limit: newestLimit + 1}, stop)) {
      if (!isMessage(event) && event.event !== "deleted") continue;
      skipped = isMessage(event) && event.seq > seq && newest.filter(isMessage).length === newestLimit;
      if (skipped || event.seq <= seq) break;
      newest.unshift(event);
    }
    stop.throwIfAborted();
    if (newest.length === 0) return;

    const href = link("messages", {...parameters, from: seq + 1});
    if (skipped)
      add(h("li.gap", "Too many messages have arrived to show all. ", h("a", {href}, `Read on from #${seq + 1}`), "."));
    newest.forEach((event) => add(row(event, pause)));
    seq = newest.at(-1).seq;
    start = {after: seq};
  }

  function follow() {
    reading = new AbortController();
    const stop = AbortSignal.any([signal, reading.signal]);
    async function load() {
      try {
        if (!await readOn(stop)) await skipToNewest(stop);
        stop.throwIfAborted();
        show(badge("good", "Live"), h("span.if-stale", badge("bad", "Interrupted")));
      } catch (error) {
        if (stop.aborted || error.retry) throw error;
        pause();
        show(badge("bad", "Stopped"));
        button.hidden = needsReload(error);
        trouble.replaceChildren(searchFailure(error));
      }
    }
    show(badge("plain", "Connecting"));
    trouble.replaceChildren(keepFresh(stop, state, load, (took) => Math.min(Math.max(1, took), 10)));
  }

  follow();
  return h("section.card", h("div.toolbar", h("h2", "Newest first"), state, button, exporting), trouble, hint,
    listing(list, older.list), older.footer);
}
