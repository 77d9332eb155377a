// The map on the Topics page: the large entries of a subtree, nested as deep as there is room for their names.

import {h, link} from "./dom.js";
import {bytes, compact, plural, sum} from "./format.js";
import {mapBox, mapSize, treemap} from "./treemap.js";

const titleHeight = 20, border = 3; // in pixels, as in the style sheet
const leastToNest = {
  width: 90,
  height: 64
};
const pixelsPerArea = 3200; // about what a short name needs

// measures has what the area can stand for. The keys are orders of /v1/tree, and fields of its entries.
export const measures = {
  bytes: {label: "Bytes published", format: bytes},
  messages: {label: "Messages published", format: compact},
  topics: {label: "Topics", format: compact},
};

const size = () => ({width: mapSize().width, height: innerWidth < 600 ? 520 : 560});

// areaCount returns the parameter "areas" that suits the screen.
export const areaCount = () => Math.round((size().width * size().height) / pixelsPerArea);

// topicMap draws a response of /v1/tree. target(entry) returns the address of a topic or subtree.
export function topicMap(tree, measure, target, parameters) {
  const heat = (entry) => entry.byte_rate / entry[measure], hottest = Math.max(...leaves(tree.map).map(heat)) || 1;
  const amount = (entry) => measures[measure].format(entry[measure]);
  const describe = (name, entry) =>
    `${name}\n${bytes(entry.bytes)}, ${plural(entry.messages, "message")} published, ${plural(entry.topics, "topic")}`;
  const label = (name, entry) => [h("span.name", name), h("span.size", amount(entry))];
  // The table has the same entries, so keyboard navigation skips the links in the map.
  const anchor = (kind, href, title, style, ...children) =>
    h(`a.${kind}`, {href, title, style, tabindex: -1}, children);
  const warmth = (entry) => ({"--heat": Math.sqrt(heat(entry) / hottest).toFixed(2)});

  // level draws the parts of a subtree. The ranges of small entries stay together, in alphabetical order.
  function level(parts, parent, box, depth) {
    const ranges = parts.filter((part) => part.last), entries = parts.filter((part) => !part.last);
    const items = [
      ...entries.map((area) => ({area, bytes: area.sum[measure]})), {bytes: sum(ranges, (range) => range.sum[measure])}
    ];
    return treemap(items, box,
      ({area}, box) => (area ? entry(area, parent, box, depth)
                             : smallEntries(ranges, entries.map((area) => area.sum), parent, box, depth)));
  }

  function entry(area, parent, box, depth) {
    while (area.parts.length === 1 && !area.parts[0].last && area.parts[0].sum.name !== area.sum.name)
      area = area.parts[0]; // a/b/c is one step
    const {sum: total, parts} = area, name = shortName(total.name, parent), href = target(total),
                       title = describe(total.name, total);
    const divisible = parts.length > 1 && box.width >= leastToNest.width && box.height >= leastToNest.height;
    if (!divisible) return anchor("growth", href, title, warmth(total), label(name, total));
    const inside = {width: box.width - 2 * border, height: box.height - titleHeight - border};
    return h(`div.nest.${depth % 2 ? "odd" : "even"}`, anchor("title", href, title, {}, label(name, total)),
      h("div.treemap", level(parts, total.name, inside, depth + 1)));
  }

  function smallEntries(ranges, large, parent, box, depth) {
    if (ranges.length === 1) { // its page would show the same map again
      const [{sum: total}] = ranges, title = describe("Smaller entries", total), text = label("others", total);
      return depth === 0 ? h("div.others", {title}, text)
                         : anchor("others", target({name: parent, subtree: true}), title, {}, text);
    }
    const cell = ({range: {sum: total, last}}) => {
      const ends = [total.name, last].map((name) => shortName(name, parent));
      const href = link("topics", {...parameters, limit: null, prefix: parent, first: total.name, last});
      const between = large.filter(({name}) => total.name < name && name < last);
      const whole = measures[measure].format(total[measure] + sum(between, (entry) => entry[measure]));
      const title = describe(ends.join(" to "), total) +
        (between.length > 0 ? `\nWith the larger entries between them, as on its page: ${whole}` : "");
      return anchor("others", href, title, {}, h("span.name", ends[0]), h("span.name", `to ${ends[1]}`),
        h("span.size", amount(total)));
    };
    return h("div.ranges-of-names",
      h("div.treemap",
        treemap(ranges.map((range) => ({range, bytes: range.sum[measure]})), box, cell, {keepOrder: true})));
  }

  return mapBox(size(), "Map of the subtree", level(tree.map, tree.total.name, size(), 0));
}

const leaves = (areas) => areas.flatMap((area) => (area.parts.length ? leaves(area.parts) : [area.sum]));

// shortName removes the prefix from a name. A topic with the name of the prefix keeps its last level.
export const shortName = (name, prefix) => (!prefix ? name
    : name === prefix                               ? name.split("/").at(-1)
                                                    : name.slice(prefix.length + 1));
