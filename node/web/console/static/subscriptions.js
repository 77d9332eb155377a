// The open subscriptions on the Consumers page.

import {get} from "./api.js";
import {badge, card, empty, h, levels, link, notice, soft, table} from "./dom.js";
import {ago, count, digits, duration} from "./format.js";
import {refreshing} from "./freshness.js";

const reasons = {
  idle: "The node has sent everything, but the program hasn't handled it yet.",
  throttled: "Its read quota is used up.",
  queued: "It waits for other recoveries.",
  reading: "The node is reading for it.",
  sending: "The node waits for the client or its network.",
};

function reason({activity, handled, stuck_seconds}) {
  const waitsForClient = activity === "idle" || activity === "sending";
  if (!waitsForClient || stuck_seconds < 5) return reasons[activity];
  return `The ${handled === undefined ? "client has read" : "program has handled"} nothing for ` +
    `${duration(stuck_seconds)}.`;
}

function state(s) {
  if (s.lag === undefined)
    return [
      line(badge("plain", "Lag unknown")),
      soft("The node has sent everything, but the client doesn't report what it has handled.")
    ];
  return s.lag ? [line(badge("warn", "Behind")), soft(reason(s))] : badge("good", "Live");
}

function lag(s) {
  if (!s.lag) return soft(s.lag === undefined ? "unknown" : "none");
  return h("strong", s.handled === undefined && "at least ", count(s.lag));
}

const line = (...children) => h("div", children);

export function subscriptionsCard(search, caller, signal) {
  const render = async () =>
    subscriptionTable(await get("subscriptions", {search, plain: true, limit: 50}, signal), search);
  return card(caller.operates ? "Plain subscriptions" : "Plain subscriptions of your token and its descendants", null,
    refreshing(signal, render));
}

function subscriptionTable({subscriptions, total, behind, silent_nodes}, search) {
  const silent = silent_nodes.length > 0 &&
    notice("warn", `No answer from ${silent_nodes.join(", ")}, so this list may be incomplete.`);
  if (total === 0)
    return [silent, empty(search ? "No subscription matches." : "No client is subscribed outside of a group now.")];
  const filterLink = (s, filter) =>
    h("a.topic", {href: link("recovery", {filter, from: (s.handled ?? s.position) + 1})}, levels(filter));
  const filters = (s) => [s.filters.slice(0, 3).map((filter) => line(filterLink(s, filter))),
    s.filter_count > 3 && soft(`and ${count(s.filter_count - 3)} more`),
  ];
  return [
    h("p.about", `${count(total)} open, ${behind ? count(behind) : "none"} behind. `,
      subscriptions.length < total && `The first ${subscriptions.length} are shown. `,
      "The lag also counts messages that the filters don't match."),
    table(
      [
        {
          title: "Subscription",
          cell: (s) => [line(h("strong", s.name || s.client)),
            soft(s.name && `${s.client}, `, `${s.address} on ${s.node_id}, opened ${ago(s.open_time)}`)]
        },
        {title: "Filters", cell: filters},
        {title: "State", cell: state},
        {title: "Position", kind: "number", cell: (s) => `#${s.handled ?? s.position}`},
        {title: "Lag (all topics)", kind: "number", cell: lag},
        {title: "Rate", kind: "number", cell: (s) => `${digits(s.rate)}/s`},
        {
          title: "Time left",
          kind: "number",
          cell: (s) => (!s.lag ? soft("–")
              : s.left_seconds ? duration(s.left_seconds)
                               : "falling behind")
        },
      ],
      subscriptions),
    silent,
  ];
}
