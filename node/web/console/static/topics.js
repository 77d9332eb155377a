// The Topics page: a map of a subtree and a table of its next level, or the result of a search. past.js shows earlier
// moments.

import {get} from "./api.js";
import {card, crumbs, empty, field, form, h, link, meter, notice, soft, table, textInput, tiles} from "./dom.js";
import {bytes, count, digits, duration, percent} from "./format.js";
import {refreshing} from "./freshness.js";
import {pastState, timeSlider} from "./past.js";
import {areaCount, measures, shortName, topicMap} from "./topicmap.js";

const mostEntries = 1000; // the limit of /v1/tree

// Each refresh scans all topics. The pause grows with the time that a scan takes, so that scans use about 2 % of one
// processor.
const pause = (took) => Math.min(Math.max(5, 50 * took), 60);

export function topicsPage({parameters, caller, signal}) {
  const {prefix = "", search = "", order = "bytes", limit = 50, first, last, at} = parameters;
  const filter = prefix ? `${prefix}/**` : caller.readable;
  const here = (change) => link("topics", {...parameters, ...change});
  const render = async () => {
    const tree = await get("tree", {prefix, search, order, limit, first, last, areas: areaCount()}, signal);
    if (tree.total.topics === 0) return card("No topics", null, nothingFound(prefix, search));
    return [
      totals(tree, first || search, caller), areaChart(tree, parameters, here), ranking(tree),
      entries(tree, {prefix, search, order, here})
    ];
  };
  return [
    h("div.toolbar", crumbs(prefix, (prefix) => ({href: link("topics", {prefix, order: parameters.order, at})})),
      form((values) => (location.hash = here({search: values.search, limit: null})),
        field(prefix ? "Search this subtree" : "Search all topics", textInput("search", search, "part of a name")),
        h("button", "Search"))),
    timeSlider(filter, at, here, signal),
    !at && first && last &&
      notice("plain", "This page counts only the entries from ", h("span.topic", shortName(first, prefix)), " to ",
        h("span.topic", shortName(last, prefix)), ", including the large ones that the map has shown apart. ",
        h("a", {href: here({first: null, last: null})}, "Show all")),
    at ? pastState(filter, parameters, here, signal) : refreshing(signal, render, pause),
  ];
}

function nothingFound(prefix, search) {
  if (search) return empty(`No topic ${prefix ? "in this subtree " : ""}has “${search}” in its name.`);
  return empty(
    "A topic begins with its first message. Try ", h("code", `chorale publish ${prefix || "app"}/hello world`), ".");
}

const filterOf = ({name, subtree}) => (subtree ? (name ? `${name}/**` : "**") : name);

// target is where a click on a topic or subtree leads.
const target = ({name, subtree}) => (subtree ? link("topics", {prefix: name}) : link("messages", {filter: name}));

// totals has no links for a search or a range of entries, because no filter matches just those.
function totals({total, window_seconds}, partial, caller) {
  const filter = filterOf(total);
  return tiles(
    [
      "Topics", count(total.topics),
      !partial && total.name && caller.admin.length > 0 &&
        h("a", {href: link("operate", {part: "deletion", filter})}, "Delete them")
    ],
    ["Messages published", count(total.messages), !partial && h("a", {href: link("messages", {filter})}, "Read them")],
    [
      "Bytes published", bytes(total.bytes),
      !partial && h("a", {href: link("recovery", {filter})}, "Cost of a recovery")
    ],
    [
      `Growth, last ${duration(window_seconds)}`, `${bytes(total.byte_rate)}/s`,
      `${digits(total.message_rate)} messages/s`
    ],
  );
}

function areaChart(tree, parameters, here) {
  const measure = Object.hasOwn(measures, parameters.order) ? parameters.order : "bytes";
  const choice = ([order, {label}]) =>
    h("a", {href: here({order}), "aria-current": order === measure && "true"}, label);
  const zoom = (entry) =>
    (entry.subtree ? here({prefix: entry.name, first: null, last: null, limit: null}) : target(entry));
  return h("section.card",
    h("div.toolbar", h("h2", "Map"),
      h("nav.parts", {"aria-label": "What the area shows"}, Object.entries(measures).map(choice))),
    topicMap(tree, measure, zoom, parameters),
    h("p.about",
      "Click to zoom in. A stronger blue is faster growth. Grey areas have the smaller entries, in " +
        "alphabetical order."));
}

function ranking({fastest, window_seconds}) {
  const item = (topic) => h("li", h("a.topic", {href: target(topic)}, topic.name),
    h("span.gauge", meter(topic.byte_rate / fastest[0].byte_rate), `${bytes(topic.byte_rate)}/s`,
      soft(`${digits(topic.message_rate)} messages/s`)));
  if (fastest.length === 0) return null; // the tiles say that nothing grows
  return card("Growing fastest", `Single topics at any depth, in the last ${duration(window_seconds)}.`,
    h("ol.ranking", fastest.map(item)));
}

function entries(tree, {prefix, search, order, here}) {
  const sortable = (title, key, kind, cell) => ({
    title,
    kind,
    cell,
    head: h("a", {href: here({order: key})}, title),
    sorted: key === order && (key === "name" ? "ascending" : "descending"),
  });
  const share = (entry) => [meter(entry.bytes / tree.total.bytes), " ", soft(percent(entry.bytes / tree.total.bytes))];
  const list = table(
    [
      sortable(
        "Name", "name", "", (e) => h("a.topic", {href: target(e)}, shortName(e.name, prefix), e.subtree && soft("/"))),
      sortable("Topics", "topics", "number.minor", (e) => count(e.topics)),
      sortable("Messages published", "messages", "number.minor", (e) => count(e.messages)),
      sortable("Bytes published", "bytes", "number", (e) => bytes(e.bytes)),
      {title: "Share", kind: "minor.share", cell: share},
      sortable("Growth", "rate", "number", (e) => (e.byte_rate ? `${bytes(e.byte_rate)}/s` : soft("–"))),
      sortable("Last message", "last_seq", "number.minor",
        (e) => h("a", {href: link("messages", {filter: filterOf(e)})}, `#${e.last_seq}`)),
    ],
    tree.entries, "compact");
  const shown = tree.entries.length;
  const more = shown < mostEntries ? h("a", {href: here({limit: Math.min(4 * shown, mostEntries)})}, "Show more")
                                   : "Search to find the others.";
  return card(search ? `Topics with “${search}”` : "This level",
    "A topic counts with all that was published to it, so less may be kept. It drops out of these totals when its " +
      `last message has expired or was deleted. Growth is the average of the last ${duration(tree.window_seconds)}.`,
    list, shown < tree.entry_count && h("p.about", `${count(shown)} of ${count(tree.entry_count)}. `, more));
}
