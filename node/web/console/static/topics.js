// The Topics page: one level of the topic tree at a time, or the result of a search.

import { get, refreshing } from "./api.js";
import { card, crumbs, empty, field, form, h, link, meter, soft, table, textInput, tiles } from "./dom.js";
import { bytes, count, digits, duration, percent, plural, sum } from "./format.js";
import { mapBox, mapSize, treemap } from "./treemap.js";

const mostEntries = 1000; // the limit of /v1/tree

// Each refresh scans all topics. The pause grows with the time that a scan takes, so that scans use about 2 % of one processor.
const pause = (took) => Math.min(Math.max(5, 50 * took), 60);

export function topicsPage({ parameters, signal }) {
  const { prefix = "", search = "", order = "bytes", limit = 50 } = parameters;
  const here = (change) => link("topics", { ...parameters, ...change });
  const render = async () => {
    const tree = await get("tree", { prefix, search, order, limit }, signal);
    if (tree.total.topics === 0) return card("No topics", null, nothingFound(prefix, search));
    return [totals(tree), h("div.pair.uneven", areaChart(tree, prefix), ranking(tree)), entries(tree, { prefix, search, order, here })];
  };
  return [
    h("div.toolbar",
      crumbs(prefix, (prefix) => ({ href: link("topics", { prefix, order: parameters.order }) })),
      form((values) => (location.hash = here({ search: values.search.trim(), limit: null })),
        field(prefix ? "Search this subtree" : "Search all topics", textInput("search", search, "part of a name")),
        h("button", "Search"))),
    refreshing(signal, render, pause),
  ];
}

function nothingFound(prefix, search) {
  if (search) return empty(`No topic ${prefix ? "in this subtree " : ""}has “${search}” in its name.`);
  return empty("A topic begins with its first message. Try ", h("code", `chorale publish ${prefix || "app"}/hello world`), ".");
}

const filterOf = ({ name, subtree }) => (subtree ? (name ? `${name}/**` : "**") : name);

// target is where a click on a topic or subtree leads.
const target = ({ name, subtree }) => (subtree ? link("topics", { prefix: name }) : link("messages", { filter: name }));

const shortName = ({ name }, prefix) => (prefix && name !== prefix ? name.slice(prefix.length + 1) : name);

function totals({ total, window_seconds }) {
  const filter = filterOf(total);
  return tiles(
    ["Topics", count(total.topics)],
    ["Messages", count(total.messages), h("a", { href: link("messages", { filter }) }, "Read them")],
    ["Size before compression", bytes(total.bytes), h("a", { href: link("recovery", { filter }) }, "Cost of a recovery")],
    [`Growth, last ${duration(window_seconds)}`, `${bytes(total.byte_rate)}/s`, `${digits(total.message_rate)} messages/s`],
  );
}

function areaChart({ total, entries, entry_count }, prefix) {
  const others = { bytes: total.bytes - sum(entries, (entry) => entry.bytes) }, box = mapSize(1.6);
  const highestRate = Math.max(...entries.map((entry) => entry.byte_rate)) || 1;
  const cell = (entry) => {
    const size = h("span.size", bytes(entry.bytes));
    if (entry === others) return h("div.others", h("span.name", `${count(entry_count - entries.length)} more`), size);
    const title = `${entry.name}\n${bytes(entry.bytes)}, ${plural(entry.topics, "topic")}`;
    const style = { "--heat": Math.sqrt(entry.byte_rate / highestRate).toFixed(2) };
    // The table has the same links, so keyboard navigation skips the links in the treemap.
    return h("a.growth", { href: target(entry), title, style, tabindex: -1 }, h("span.name", shortName(entry, prefix)), size);
  };
  return card("Sizes", "The area is the size, and a stronger blue is faster growth. Click to zoom in.",
    mapBox(box, "Sizes of the entries", treemap([...entries, others], box, cell)));
}

function ranking({ fastest, window_seconds }) {
  const item = (topic) => h("li",
    h("a.topic", { href: target(topic) }, topic.name),
    h("span.gauge", meter(topic.byte_rate / fastest[0].byte_rate), `${bytes(topic.byte_rate)}/s`, soft(`${digits(topic.message_rate)} messages/s`)));
  return card("Growing fastest", `Single topics at any depth, in the last ${duration(window_seconds)}.`,
    fastest.length ? h("ol.ranking", fastest.map(item)) : empty("Nothing was published here in that time."));
}

function entries(tree, { prefix, search, order, here }) {
  const sortable = (title, key, kind, cell) => ({
    title, kind, cell,
    head: h("a", { href: here({ order: key }) }, title),
    sorted: key === order && (key === "name" ? "ascending" : "descending"),
  });
  const share = (entry) => [meter(entry.bytes / tree.total.bytes), " ", soft(percent(entry.bytes / tree.total.bytes))];
  const list = table([
    sortable("Name", "name", "", (e) => h("a.topic", { href: target(e) }, shortName(e, prefix), e.subtree && soft("/"))),
    sortable("Topics", "topics", "number.minor", (e) => count(e.topics)),
    sortable("Messages", "messages", "number.minor", (e) => count(e.messages)),
    sortable("Size", "bytes", "number", (e) => bytes(e.bytes)),
    { title: "Share", kind: "minor.share", cell: share },
    sortable("Growth", "rate", "number", (e) => (e.byte_rate ? `${bytes(e.byte_rate)}/s` : soft("–"))),
    sortable("Last message", "last_seq", "number.minor",
      (e) => h("a", { href: link("messages", { filter: filterOf(e) }) }, `#${e.last_seq}`)),
  ], tree.entries, "compact");
  const shown = tree.entries.length;
  const more = shown < mostEntries ? h("a", { href: here({ limit: Math.min(4 * shown, mostEntries) }) }, "Show more") : "Search to find the others.";
  return card(search ? `Topics with “${search}”` : "This level",
    `Sizes and counts include messages that retention has deleted. Growth is the average of the last ${duration(tree.window_seconds)}.`,
    list, shown < tree.entry_count && h("p.about", `${count(shown)} of ${count(tree.entry_count)}. `, more));
}
