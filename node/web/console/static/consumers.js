// The Consumers page: the groups, those with problems first, and the open subscriptions.

import {get} from "./api.js";
import {badge, card, empty, field, form, h, levelList, levels, link, soft, table, textInput} from "./dom.js";
import {count, plural} from "./format.js";
import {refreshing} from "./freshness.js";
import {groupPage} from "./group.js";
import {age, listPause, record, risk, sparkline, stateOf, states, trend, waiting, waits} from "./lag.js";
import {subscriptionsCard} from "./subscriptions.js";

const mostGroups = 1000; // the limit of /v1/group-summaries

export function consumersPage({parameters, caller, signal}) {
  if (parameters.group) return groupPage(parameters.group, {parameters, caller, signal});
  const {search = "", state, limit = 20} = parameters;
  const here = (change) => link("consumers", {...parameters, limit: null, ...change});
  const render = async () => {
    const list = await get("group-summaries", {search, state, limit}, signal);
    record(list.groups);
    return list.total === 0 ? noGroups(search, caller) : [stateLinks(list, state, here), groupTable(list, state, here)];
  };
  return [
    h("div.toolbar",
      h("p.about", "A group keeps its position in the cluster. A plain subscription is listed only while it is open."),
      form((values) => (location.hash = here({search: values.search, state: null})),
        field("Search", textInput("search", search, "name, filter or client")), h("button", "Search"))),
    card(caller.operates ? "Groups" : "Groups that your token may see", null, refreshing(signal, render, listPause)),
    subscriptionsCard(search, caller, signal),
  ];
}

function noGroups(search, caller) {
  if (search) return empty(`No group has “${search}” in its name, its filters or the names of its members.`);
  if (!caller.operates) return empty("There is no group whose name your token may subscribe or publish to.");
  return empty("There is no group yet. Try ", h("code", "chorale groups create app/worker 'app/**'"), ".");
}

// stateLinks counts the groups in each state. A click shows only those groups.
function stateLinks(list, chosen, here) {
  const choice = (state, tone, label, n) =>
    h(`a.badge.${tone}`, {href: here({state}), "aria-current": state === chosen && "true"}, `${label}: ${count(n)}`);
  return h("nav.choices", {"aria-label": "States"}, choice(undefined, "plain", "All", list.total),
    Object.entries(states).map(([state, {tone, label}]) => (list.states[state] || state === chosen) &&
        choice(state, tone, label, list.states[state] ?? 0)));
}

function groupTable(list, state, here) {
  const shown = list.groups.length, total = state ? list.states[state] ?? 0 : list.total;
  if (shown === 0) return empty("No group is in this state now.");
  const name = (g) => [h("div", h("a.topic", {href: link("consumers", {group: g.name})}, h("strong", levels(g.name)))),
    soft("reads ", h("span.topic", levelList(g.filters)),
      g.filter_count > g.filters.length && ` and ${count(g.filter_count - g.filters.length)} more`),
  ];
  const condition = (g) => {
    const danger = risk(g.lag);
    return h("div.buttons", stateOf(g.state), danger && badge(danger.tone, danger.label),
      g.stuck_slots > 0 && g.slots > 1 && soft(`${g.stuck_slots} of ${g.slots} slots`));
  };
  const members = (g) => (g.members === 0
      ? soft("none")
      : [`${count(g.members - g.standbys)} active`, g.standbys > 0 && h("div.soft", plural(g.standbys, "standby"))]);
  const development = (g) => g.state !== "ok" && waits(g.lag) && h("span.gauge", sparkline(g.name), soft(trend(g)));
  const more = shown < mostGroups ? h("a", {href: here({limit: Math.min(5 * shown, mostGroups)})}, "Show more")
                                  : "Search to find the others.";
  return [
    table(
      [
        {title: "Group", cell: name},
        {title: "State", cell: condition},
        {title: "Members", cell: members},
        {title: "Slots", kind: "number.minor", cell: (g) => g.slots},
        {title: "Messages waiting", kind: "number", cell: (g) => waiting(g.lag)},
        {title: "Oldest has waited", kind: "number", cell: (g) => age(g.lag)},
        {title: "Trend", cell: development},
      ],
      list.groups),
    shown < total && h("p.about", `${count(shown)} of ${count(total)}, those with problems first. `, more),
  ];
}
