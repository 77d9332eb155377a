// The past on the Topics page: the slider, and the state of a subtree at the chosen moment.

import {parse, subscribe} from "./api.js";
import {empty, field, form, h, notice, soft, update} from "./dom.js";
import {exportButton} from "./export.js";
import {count, plural, timestamp, zoneName} from "./format.js";
import {keepFresh, loading, once} from "./freshness.js";
import {listing, row} from "./listing.js";
import {contains} from "./search.js";
import {timeInput} from "./start.js";

const steps = 200; // of the slider; the last one is the present
const mostTopics = 200;

// span is the time from the first to the last message of the subtree that the slider shows. It stays while the user
// moves through the past, so that the steps don't shift.
let span = {};

// timeOf returns NaN unless the parameter "at" is a time. An address can also have a seq or an age there.
const timeOf = (at) => (/^\d{4}-/.test(at) ? Date.parse(at) : NaN);

// endOf returns the last microsecond of a millisecond. The console shows a message from 09:00:00.123456 with the time
// 09:00:00.123, and the state at that time must include the message.
// A time with more digits stays as it is.
const endOf = (time) => (/\.\d{4}/.test(time) ? time : new Date(time).toISOString().replace("Z", "999Z"));

async function timeOfOne(parameters, signal) {
  for await (const {event, time} of subscribe({...parameters, until: "tip", limit: 1, allow_gaps: true}, signal)) {
    if (event === "message") return Date.parse(time);
  }
}

// timeSlider returns a card that chooses the parameter "at". here(change) returns the address of the page with other
// parameters.
export function timeSlider(filter, at, here, signal) {
  const slider = h("input", {id: "moment", type: "range", min: 0, max: steps, value: steps, "aria-label": "Moment"});
  const exact = timeInput("at");
  exact.required = true;
  const oldest = soft();
  const timeAt = (step) =>
    (step < steps && span.first ? Math.floor(span.first + ((span.last - span.first) * step) / steps) : null);
  const show = (time) => {
    exact.value = exact.defaultValue = time ? timestamp(time) : timestamp(Date.now()).slice(0, 19);
    slider.ariaValueText = time ? timestamp(time) : "now";
  };
  // Only the first step into the past adds an entry to the browser's history.
  const go = (time) => location[at ? "replace" : "assign"](here({at: time && endOf(time)}));
  const place = () => {
    update(oldest, span.first && `Slide back in time, up to ${timestamp(span.first).slice(0, 19)}`);
    if (timeOf(at) && span.first)
      slider.value =
        Math.min(steps - 1, Math.round((steps * (timeOf(at) - span.first)) / (span.last - span.first || 1)));
  };
  slider.oninput = () => show(timeAt(slider.valueAsNumber));
  slider.onchange = () => go(timeAt(slider.valueAsNumber));

  show(timeOf(at));
  if (at && span.filter === String(filter))
    place();
  else {
    span = {};
    const load = async () => {
      const [first, last] =
        await Promise.all([timeOfOne({filter, from: "first"}, signal), timeOfOne({filter, last: 1}, signal)]);
      span = {filter: String(filter), first, last};
      place();
    };
    keepFresh(
      signal, oldest, load, at ? once : (took) => Math.min(Math.max(10, 50 * took), 60)); // the page shows errors
  }
  return h("div.card",
    form(async (values) => go(await parse("time", values.at, "Moment")),
      h("div.slider",
        h("div.toolbar", oldest, at ? h("a", {href: here({at: null, changes: null})}, "Back to now") : soft("Now")),
        slider),
      field(`Moment (${zoneName()})`, exact), h("button", {id: "travel"}, "Go")));
}

// pastState returns a card with the last message of each topic at a moment, or with the topics that have changed since
// then.
export function pastState(filter, {at, changes, search}, here, signal) {
  const request = {
    filter,
    where: search && contains("topic", search),
    ...(changes ? {diff: at, until: "tip"} : {from: "latest", until: at})
  };
  const content = h("div.message", loading());
  const load = async () => content.replaceChildren(...stateView(await readState(request, signal), changes));
  const tab = (id, label, value) =>
    h("a", {id, href: here({changes: value}), "aria-current": Boolean(value) === Boolean(changes) && "true"}, label);
  const when = timeOf(at) ? timestamp(at) : at;
  return h("section.card",
    h("div.toolbar", h("h2", changes ? `Changes since ${when}` : `State at ${when}`),
      h("nav.parts", {"aria-label": "Views of the past"}, tab("state", "State then", null),
        tab("changes", "Changes since", "true")),
      !changes && exportButton(request, `The file has the last message of each topic at ${when}.`)),
    keepFresh(signal, content, load, once), content);
}

async function readState(request, signal) {
  const state = {messages: [], gaps: [], gapCount: 0, deletions: []};
  for await (const event of subscribe({...request, limit: mostTopics + 1, allow_gaps: true}, signal)) {
    if (event.event === "opened")
      [state.seq, state.end] = [request.diff ? event.since_seq : event.until_seq, event.until_seq];
    if (event.event === "message") state.messages.push(event);
    if (event.event === "deleted" && state.deletions.length < mostTopics) state.deletions.push(event);
    if (event.event === "expired" && ++state.gapCount <= 5) state.gaps.push(event.topic);
  }
  return state;
}

function stateView({messages, seq, end, gaps, gapCount, deletions}, changes) {
  const shown = messages.slice(0, mostTopics).sort((a, b) => (a.topic < b.topic ? -1 : 1));
  const amount = messages.length > mostTopics ? `More than ${mostTopics} topics` : plural(messages.length, "topic");
  return [
    gapCount > 0 &&
      notice("warn", h("strong", "This may be incomplete. "), "Retention has removed messages of ",
        h("span.topic", gaps.join(", ")), gapCount > gaps.length && ` and ${count(gapCount - gaps.length)} more`, "."),
    messages.length === 0 ? empty(changes ? (deletions.length ? "Topics here were only deleted since then."
                                                              : "No topic here has changed since then.")
                                          : "No topic here had a message then.")
                          : h("p.about",
                              changes ? `${amount} changed after #${seq}. Each row is the value at #${end}. `
                                      : `${amount} had a message at #${seq}. Each row is the last one. `,
                              messages.length > mostTopics &&
                                `These are the ${mostTopics} with the oldest values. ` +
                                  "Search, or open a smaller subtree, to find the others."),
    listing(h("ol.messages", [...shown, ...deletions].map((event) => row(event)))),
  ].filter(Boolean);
}
