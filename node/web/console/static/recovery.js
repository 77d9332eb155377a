// The Recovery page: how far each subscription is, and what a new one would cost.

import { get, refreshing } from "./api.js";
import { badge, card, empty, field, form, h, link, notice, soft, table, textInput } from "./dom.js";
import { explanation } from "./explain.js";
import { ago, count, digits, duration } from "./format.js";
import { startForm } from "./start.js";

const reasons = {
  throttled: "Its read quota is used up.",
  queued: "It waits for other recoveries.",
  reading: "The node is reading for it.",
  sending: "The node waits for the client or its network.",
};

const reason = ({ activity, stuck_seconds }) =>
  activity === "sending" && stuck_seconds > 0 ? `The client has read nothing for ${duration(stuck_seconds)}.` : reasons[activity];

export function recoveryPage({ parameters, caller, signal }) {
  const { filter, from = "first", search = "" } = parameters;
  const render = async () => subscriptionTable(await get("subscriptions", { search, limit: 50 }, signal), search);
  return [
    card("What would a recovery cost?", "The node estimates this from its indexes, without reading the messages.",
      startForm({ page: "recovery", action: "Explain", filter: filter ?? caller.readable[0], from }),
      filter && explanation({ filter, from }, signal)),
    h("section.card",
      h("div.toolbar",
        h("h2", caller.operator ? "Subscriptions" : "Subscriptions of your token and its descendants"),
        form((values) => (location.hash = link("recovery", { ...parameters, search: values.search.trim() })),
          field("Search", textInput("search", search, "client, address or filter")), h("button", "Search"))),
      refreshing(signal, render)),
  ];
}

function subscriptionTable({ subscriptions, total, behind, silent_nodes }, search) {
  const silent = silent_nodes.length > 0 && notice("warn", `No answer from ${silent_nodes.join(", ")}, so this list may be incomplete.`);
  if (total === 0) return [silent, empty(search ? "No subscription matches." : "No client is subscribed now.")];
  const line = (...children) => h("div", children);
  const filters = (s) => [
    s.filters.slice(0, 3).map((filter) => line(h("a.topic", { href: link("recovery", { filter, from: s.position + 1 }) }, filter))),
    s.filter_count > 3 && soft(`and ${count(s.filter_count - 3)} more`),
  ];
  return [
    h("p.about", `${count(total)} open, ${behind ? count(behind) : "none"} behind. `,
      subscriptions.length < total && `The first ${subscriptions.length} are shown. `, "The lag also counts messages that the filters don't match."),
    table([
      { title: "Client", cell: (s) => [line(h("strong", s.client)), soft(`${s.address} on ${s.node_id}, opened ${ago(s.open_time)}`)] },
      { title: "Filters", cell: filters },
      { title: "State", cell: (s) => (s.lag ? [line(badge("warn", "Behind")), soft(reason(s))] : badge("good", "Live")) },
      { title: "Position", kind: "number", cell: (s) => `#${s.position}` },
      { title: "Lag (all topics)", kind: "number", cell: (s) => (s.lag ? h("strong", count(s.lag)) : "none") },
      { title: "Rate", kind: "number", cell: (s) => `${digits(s.rate)}/s` },
      { title: "Time left", kind: "number", cell: (s) => (!s.lag ? soft("–") : s.left_seconds ? duration(s.left_seconds) : "falling behind") },
    ], subscriptions),
    silent,
  ];
}
