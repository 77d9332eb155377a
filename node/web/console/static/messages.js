// The Messages page: the messages of a filter, from a point in the past or live. A search narrows them down.

import {get} from "./api.js";
import {empty, h, link} from "./dom.js";
import {exportButton} from "./export.js";
import {timestamp} from "./format.js";
import {keepFresh, loading, ticking} from "./freshness.js";
import {listing, pages} from "./listing.js";
import {liveView} from "./live.js";
import {messageView} from "./payload.js";
import {publishCard} from "./publish.js";
import {searchFields, searchParameters} from "./search.js";
import {startForm, subtreeHint} from "./start.js";

export function messagesPage({parameters, caller, signal}) {
  const {filter = caller.readable[0] ?? "**", from = "tip"} = parameters, isTopic = !filter.includes("*");
  const selection = {filter, ...searchParameters(parameters)};
  const exporting = exportButton({...selection, from: from === "tip" ? "first" : from}, [
    "The file has the messages of ", h("span.topic", filter), selection.where && " that match the search",
    from === "tip" || from === "first" ? ", from the oldest to the newest." : ", from the chosen start to the newest."
  ]);
  return [
    h("div.card", startForm({
      page: "messages",
      action: "Show",
      filter,
      from,
      more: {tip: "The newest, live"},
      fields: searchFields(parameters)
    })),
    subtreeHint("messages", parameters, signal),
    caller.writable.length > 0 && publishCard(filter),
    isTopic && latestValue(filter, caller, signal),
    from === "tip" ? liveView(selection, parameters, exporting, signal) : pastView(selection, from, exporting, signal),
  ];
}

function latestValue(topic, caller, signal) {
  const content = h("div.message", loading());
  let shown; // the view stays as the user has left it, until there is another message
  async function load() {
    // A browser would remove the names . and .. from a path.
    const m =
      await get("messages/", {topic}, signal).catch((e) => (e.code === "NO_MESSAGE" ? {seq: 0} : Promise.reject(e)));
    if (m.seq === shown) return;
    shown = m.seq;
    if (m.seq === 0) return content.replaceChildren(empty("This topic has no messages."));
    content.replaceChildren(h("p.about", `#${m.seq}, ${timestamp(m.time)} (`, ticking(m.time), ")"), messageView(m));
  }
  const deletion =
    caller.admin.length > 0 && h("a", {href: link("operate", {part: "deletion", filter: topic})}, "Delete this topic");
  return h("section.card", h("div.toolbar", h("h2", "Latest value"), deletion),
    keepFresh(signal, content, load, (took) => Math.min(Math.max(1, 10 * took), 10)), content);
}

function pastView(selection, from, exporting, signal) {
  const {list, footer, begin, restart} = pages(selection, signal);
  restart({from, until: "tip"});
  begin(true);
  return h("section.card", h("div.toolbar", h("h2", "Oldest first"), exporting), listing(list), footer);
}
