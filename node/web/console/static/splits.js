// The comparison of splits, for the page of "chorale split --html". Its data is a layout.Picture.

import { card, crumbs, empty, field, h, select, soft, table, update } from "./dom.js";
import { bytes, count, digits, plural, sum } from "./format.js";
import { mapBox, mapSize, treemap } from "./treemap.js";

const splitNames = {
  adaptive: ["Adaptive", "Chorale's method: large topics get their own store, and small related ones share one"],
  fixed3: ["Three levels", "One store for each prefix such as a/b/c"],
  partition: ["Two levels", "One store for each prefix such as a/b"],
  topic: ["One per topic", "No waste, but the most stores"],
};

const times = (ratio) => `${digits(ratio)}×`;

// Each lens is one way to judge a split. "key" is the field that holds the figure. "whose" is the field that names the reader
// to which the figure applies.
const lenses = [
  {
    title: "Total waste", key: "sum_waste_bytes", format: bytes,
    meaning: "The waste of all readers together. The disks read this much data that no reader wants.",
  },
  {
    title: "Most waste", key: "max_waste_bytes", whose: "max_waste_of", format: bytes,
    meaning: "The largest waste of any single reader. This reader spends the most time on data that it doesn't want.",
  },
  {
    title: "Worst ratio", key: "worst_ratio", whose: "worst_ratio_of", format: times,
    meaning: "The most bytes that a reader reads per byte that it wants. It is high if a tiny topic shares a store with a huge one.",
  },
  {
    title: "Amplification", key: "byte_weighted_amplification", format: times,
    meaning: "All bytes read, divided by all bytes wanted. 1× is perfect.",
  },
];

// showSplitsPage fills the page of "chorale split --html".
export function showSplitsPage(picture) {
  document.title = `${picture.stream}: topics and stores`;
  document.querySelector("main").append(h("div.stack", h("h1", document.title), splitsView(picture)));
}

function splitsView(picture) {
  if (picture.topics === 0) return card("No topics", null, empty("There is nothing to lay out yet."));
  // If splitting by the first three levels (fixed3) gives each topic its own store, the adaptive split does the same. The two
  // maps would then be identical, so compare with the split by partition instead.
  const same = picture.algorithms.find((a) => a.name === "fixed3").stores === picture.topics;
  const view = h("div.stack"), state = { path: "", rival: same ? "partition" : "fixed3", readers: "topics" };
  const change = (values) => {
    Object.assign(state, values);
    update(view, mapsCard(picture, state, change), costsCard(picture, state, change));
  };
  change({});
  return view;
}

function mapsCard({ root, algorithms }, { path, rival }, change) {
  let top = root;
  while (top.name !== path) top = top.children.find((cell) => `${path}/`.startsWith(`${cell.name}/`));
  const zoom = (path) => ({
    href: "#",
    onclick(event) {
      event.preventDefault();
      const maps = event.target.closest(".card");
      change({ path });
      maps.querySelector("[aria-current]").focus();
    },
  });
  const figure = (name) => {
    const index = algorithms.findIndex((a) => a.name === name), [title] = splitNames[name], box = mapSize(2);
    return h("figure",
      h("figcaption", h("strong", title), soft(`${plural(algorithms[index].stores, "store")} in the model, amplification ${times(amplification(top, index))}`)),
      mapBox(box, `Waste of the split “${title}”`, wasteCells(top, index, box, zoom)));
  };
  const rivals = Object.fromEntries(["fixed3", "partition", "topic"].map((name) => [name, splitNames[name][0]]));
  return card("Where is the waste?",
    `Compaction puts topics into files called stores. If a reader had to read each store that has its topic, it would also read the other
    topics in it. That is waste. A split with fewer stores tends to waste more.
    The maps show ${plural(root.topics, "topic")} with ${bytes(root.bytes)}. Click a subtree to zoom in.`,
    h("div.toolbar", crumbs(path, zoom), field("Compare with", select({ onchange: (event) => change({ rival: event.target.value }) }, rivals, rival))),
    h("div.pair", figure("adaptive"), figure(rival)),
    h("div.legend", "The area is the size. The colour is the amplification, or bytes read per byte wanted:",
      [1, 10, 100, 1000].map((ratio) => h("span", h("i.file.waste", { style: wasteColour(ratio) }), ratio === 1 ? "1× (no waste)" : times(ratio)))));
}

const amplification = (cell, index) => 1 + cell.waste[index] / (cell.bytes || 1);

const wasteColour = (ratio) => ({ "--heat": Math.min(Math.log10(ratio) / 3, 1).toFixed(2) });

// parts returns the children of a cell, plus one cell for the topics that belong to none of these children.
function parts({ children = [], topics, bytes: size, waste }) {
  const rest = {
    topics: topics - sum(children, (c) => c.topics),
    bytes: size - sum(children, (c) => c.bytes),
    waste: waste.map((all, i) => Math.max(0, all - sum(children, (c) => c.waste[i]))),
  };
  return [...children, rest];
}

// wasteCells draws the children of top as labelled links, and all that is below them as a mosaic.
function wasteCells(top, index, box, zoom) {
  const style = (cell) => wasteColour(amplification(cell, index));
  const mosaic = (cell, box) => cell.children && box.width * box.height > 200 &&
    treemap(parts(cell), box, (part, box) => h("span.waste", { style: style(part) }, mosaic(part, box)));
  return treemap(parts(top), box, (cell, box) => {
    const label = cell.name?.split("/").at(-1) ?? plural(cell.topics, "other topic");
    const title = `${cell.name ?? label}\n${bytes(cell.bytes)} in ${plural(cell.topics, "topic")}, amplification ${times(amplification(cell, index))}`;
    const content = [mosaic(cell, box), h("span.name", label)];
    if (!cell.children) return h("div.waste", { title, style: style(cell) }, content);
    return h("a.waste", { ...zoom(cell.name), title, "aria-label": title, style: style(cell) }, content);
  });
}

function costsCard({ algorithms }, { readers }, change) {
  const costOf = (a) => a[readers] ?? (readers === "topics" ? { sum_waste_bytes: a.sum_waste_bytes } : null);
  const rows = Object.keys(splitNames).flatMap((name) => algorithms.filter((a) => a.name === name)).filter(costOf);
  const column = ({ title, key, whose, format }) => ({
    title, kind: "number",
    cell: (a) => (key in costOf(a) ? h("span", { title: costOf(a)[whose] }, format(costOf(a)[key])) : soft("–")),
  });
  const choices = { topics: "One for each topic", subtrees: "One for each subtree" };
  return h("section.card",
    h("div.toolbar", h("h2", "Four measures of each split"),
      field("Readers", select({ onchange: (event) => change({ readers: event.target.value }) }, choices, readers))),
    table([
      { title: "Split", cell: (a) => [h("div", h("strong", splitNames[a.name][0])), soft(splitNames[a.name][1])] },
      { title: "Stores", kind: "number", cell: (a) => count(a.stores) },
      ...lenses.map(column),
    ], rows),
    h("dl.terms", lenses.map(({ title, meaning }) => h("div", h("dt", title), h("dd", meaning)))));
}
