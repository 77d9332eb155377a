// Lists of messages, for the pages Messages and Topics.

import {subscribe} from "./api.js";
import {missNotice} from "./confirm.js";
import {badge, h, soft, update} from "./dom.js";
import {count, plural, timestamp, zoneName} from "./format.js";
import {messageView, preview} from "./payload.js";
import {recalled, remember} from "./place.js";
import {searchFailure} from "./search.js";

const pageSize = 100;

// listing puts the titles of the columns above lists of rows. Screen readers skip them, because they can't tell which
// value belongs to which title.
export const listing = (...lists) => h("div.listing",
  h("div.titles", {"aria-hidden": "true"}, h("span", "Seq"), h("span", `Time (${zoneName()})`), h("span", "Topic"),
    h("span", "Payload")),
  lists);

// deletionText describes the event of a deletion in a sentence.
function deletionText({filter, seq, erased, exact}) {
  const what = erased ? "erased" : "deleted";
  return exact ? `${filter} was ${what} at #${seq}.` : `Some topics of ${filter} may have been ${what} up to #${seq}.`;
}

// row returns the list item for an event, or null if the event isn't shown. The details of a message are built when the
// user first opens its item.
export function row(event, onopen) {
  if (event.event === "trimmed")
    return h("li.gap",
      `Retention has deleted ${event.version > 0 ? "some" : "the"} messages of ${event.filter} up to ` +
        `#${event.last}.`);
  if (event.event === "deleted") return h("li.gap", deletionText(event));
  if (event.warning) return h("li", missNotice(event.warning));
  if (event.event !== "message") return null;
  const ontoggle = ({target}) => {
    if (target.children.length === 1) target.append(messageView(event));
    if (target.open) onopen?.();
  };
  return h("li", {"data-seq": event.seq},
    h("details", {ontoggle},
      h("summary", h("span.seq", `#${event.seq}`), h("time", timestamp(event.time)),
        h("span.topic", event.appeared && [badge("good", "new"), " "], event.topic),
        h("span.preview", preview(event)))));
}

// pages reads a subscription one page at a time. It returns the list, a footer with the state and a button, and two
// functions. restart(start) empties the list, and sets the parameters at which the next page starts. begin(wanted)
// reads the first page if that is wanted. After the browser's Back button, it reads as many as the user had before.
//
// The option onopen is called when the user opens a message or asks for more.
export function pages(parameters, signal, {onopen} = {}) {
  const list = h("ol.messages"), footer = h("div.toolbar", {role: "status"}), {backward, where} = parameters;
  const noun = backward && !where ? "older message" : "message";
  const mostDeletions = 10; // in a row
  let start, shown, reading, deletions;
  // All states have a button at the same place, so it keeps the focus.
  const show = (state, label, onclick) => update(footer, state, label && h("button", {onclick}, label));
  const offer = (state, label) => show(state, label, () => (onopen?.(), load()));
  const reachedOldest = () => show(soft(shown ? `${plural(shown, noun)}. That is all.` : `No ${noun} matches.`));

  function restart(parameters) {
    reading?.abort();
    [start, shown, reading, deletions] = [parameters, 0, null, 0];
    list.replaceChildren();
    offer(soft(), start.until !== 0 && "Read older");
  }

  function take(event) {
    deletions = event.event === "message" ? 0 : deletions + (event.event === "deleted");
    if (event.event !== "deleted" || deletions <= mostDeletions)
      list.append(row(event, onopen) ?? "");
    else if (deletions === mostDeletions + 1)
      list.append(h("li.gap", "More deletions follow, and are not listed."));
    if (event.event === "message") shown++;
    if (!backward && event.position) start = {position: event.position, until: "tip"};
    if (backward && ["message", "deleted"].includes(event.event) && !event.more) start = {until: event.seq - 1};
    if (backward && event.event === "progress") start = {until: event.seq};
  }

  async function load(limit = pageSize) {
    const before = shown, mine = (reading = new AbortController()), stop = () => mine.abort();
    show(soft(where ? "Searching…" : "Reading…"), "Stop", stop);
    try {
      const request = {...parameters, ...start, limit, allow_gaps: true};
      for await (const event of start.until === 0 ? [] : subscribe(request, AbortSignal.any([signal, mine.signal]))) {
        if (reading !== mine) return;
        take(event);
        if (where && event.event === "progress")
          show(soft(`Searching… at #${event.seq}, ${count(shown)} found.`), "Stop", stop);
      }
      remember({rows: Math.ceil(shown / pageSize) * pageSize});
      if (shown - before === limit)
        offer(soft(`${plural(shown, noun)} so far.`), backward ? "Read older" : "Read more");
      else if (backward)
        reachedOldest();
      else
        offer(soft(shown ? `${plural(shown, noun)}. That is all for now.` : "No messages match."), "Look again");
    } catch (error) {
      if (reading !== mine || signal.aborted) return;
      if (mine.signal.aborted)
        offer(soft(`Stopped after ${plural(shown, noun)}.`), "Continue");
      else if (backward && error.code === "EXPIRED")
        reachedOldest(); // the page would begin before the oldest message
      else
        offer(searchFailure(error), "Try again");
    }
  }

  function begin(wanted) {
    const {rows} = recalled();
    if (wanted || rows) load(rows || pageSize);
  }

  return {list, footer, begin, restart};
}
