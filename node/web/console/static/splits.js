// The page of "chorale split --html". Its data is a layout.Comparison.
//
// Each split is an icicle chart: the levels go from left to right, and the topics from top to bottom in tree order. A
// store is an interval of that order, so it is one band of colour. A treemap would tear the stores apart.

import {card, crumbs, h, notice, soft, table, update} from "./dom.js";
import {count, digits, plural, sum} from "./format.js";

// Up to this many topics get a row each. Drawn to scale, 10 MB would be invisible beside 2.72 GB.
const maxRows = 24;
const shownLevels = 4;
// Heights in pixels. A box needs labelHeight for a label, and visibleHeight for a colour of its own.
const rowHeight = 30, chartHeight = 560, labelHeight = 15, visibleHeight = 3;
// Widths in percent.
const levelWidth = 15, treeWidth = 73, storesWidth = 25;
// Neighbouring stores get hues that are far apart.
const hues = [245, 85, 15, 160, 305, 55, 200, 125];

// The order is that of comparison.waste, and each key is a field of a cell.
const splits = [
  {
    key: "three_levels",
    title: "Split by three levels",
    about: "Topics with the same first three levels share a store."
  },
  {
    key: "equal_adaptive",
    title: "Adaptive split",
    about: "A busy topic gets its own store, and quiet neighbours share one."
  },
  {
    key: "adaptive",
    title: "Chorale's split",
    about: "The adaptive split with the number of stores that a node makes, or that --stores sets."
  },
];

// The first two splits may make the same number of stores. The third only exists if Chorale's has another number.
const hasThirdSplit = (waste) => waste[2]?.reads === "whole stores";

// showSplitsPage fills the page of "chorale split --html".
export function showSplitsPage(comparison) {
  const {stream, root, waste, notes = []} = comparison;
  const content = h("div.stack");

  // The view has the subtree that the charts show, and the topic whose waste the table shows.
  const view = {
    path: "",
    topic: {
      name: waste[0].example.topic,
      bytes: waste[0].example.wanted_bytes,
      wasted_bytes: waste.map((w) => w.example.wasted_bytes),
    },
    linkTo: (change) => ({
      href: "#",
      onclick(event) {
        event.preventDefault();
        Object.assign(view, change);
        draw();
        if ("path" in change) content.querySelector("[aria-current]").focus();
      },
    }),
  };
  function draw() {
    const {toolbar, chart} = charts(comparison, view);
    update(content, toolbar, h("div.pair", chart(0), chart(1)), wasteCard(comparison, view.topic),
      hasThirdSplit(waste) && chart(2));
  }

  document.title = `${stream}, split in two ways`;
  const total = `${plural(root.topics, "topic")} with ${decimalBytes(root.bytes)} before compression.`;
  const heading = h("div", h("h1", document.title),
    h("p.about", total, " A split decides which topics share a file, which is called a store."));
  const origin = h("p.about", h("strong", "About the data. "), notes.join(" "));
  const stores = storesCard(comparison.adaptive_stores);
  document.querySelector("main").append(h("div.stack", heading, content, origin, stores));
  draw();
}

// decimalBytes uses the units of the article, unlike the console.
function decimalBytes(n) {
  const units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
  for (; n >= 999.5; n /= 1000) units.shift();
  return `${digits(n)} ${units[0]}`;
}

const isOneStore = (placement) => placement.first_store === placement.last_store;
const leavesOf = (cell) => cell.children?.flatMap(leavesOf) ?? [cell];

function subtreeAt(cell, path) {
  const child = cell.children.find((c) => c.children && `${path}/`.startsWith(`${c.name}/`));
  return child ? subtreeAt(child, path) : cell;
}

// charts returns the toolbar, and a function that draws the split with an index.
function charts({root, waste}, view) {
  const top = subtreeAt(root, view.path);
  const toScale = top.topics > maxRows;
  const heightOf = (cell) => (toScale ? chartHeight * cell.bytes / top.bytes : rowHeight * cell.topics);

  function chart(i) {
    const {key, title, about} = splits[i];
    return card(`${title}: ${plural(waste[i].stores, "store")}`, about,
      h("div.icicle", {role: "group", "aria-label": title, style: {height: `${heightOf(top)}px`}},
        treeBoxes(top, key, heightOf, view), storeBoxes(top, key, heightOf)));
  }

  const legend = toScale ? "Height is size, colour is the store, and stripes are many small stores."
                         : "Each row is a topic, and its colour is its store.";
  const toolbar =
    h("div.toolbar", crumbs(view.path, (path) => view.linkTo({path})), soft(legend, " Click a subtree to zoom in."));
  return {toolbar, chart};
}

// box draws a rectangle in the colour of its store. If it has several stores, it is striped, unless it is "divided":
// then the boxes to its right show them.
function box({x, y, width, height, placement, divided, kind = "", link, title}, label, size) {
  const labelled = height >= labelHeight;
  const tag = labelled && link ? "a" : "div";
  const severalStores = divided ? "" : "many-stores";
  const fill = isOneStore(placement) ? "one-store" : severalStores;

  const style = {
    left: `${x}%`,
    top: `${y}px`,
    width: `${width}%`,
    height: `${height}px`,
    "--hue": hues[(placement.first_store - 1) % hues.length],
  };
  return h(`${tag}.box.${fill}.${kind}.${height >= visibleHeight ? "tall" : ""}`, {...link, title, style},
    labelled && [h("span", label), size && h("b", decimalBytes(size))]);
}

// treeBoxes draws the cells below top.
function treeBoxes(top, key, heightOf, view) {
  const boxes = [];

  function addChildren(parent, level, y) {
    for (const cell of joinThin(parent.children, key, heightOf)) {
      const x = level * levelWidth, height = heightOf(cell), placement = cell[key];
      const worthDividing = height >= labelHeight || !isOneStore(placement);
      const divided = cell.children && level + 1 < shownLevels && worthDividing;
      const width = divided ? levelWidth : treeWidth - x;

      const kind = cell.topics === 1 && cell.name === view.topic.name ? "chosen" : "";
      const link = cell.children ? view.linkTo({path: cell.name}) : cell.wasted_bytes && view.linkTo({topic: cell});
      const title =
        `${cell.name ?? "Small neighbours"}\n${decimalBytes(cell.bytes)} in ${plural(cell.topics, "topic")}`;
      const shape = {x, y, width, height, placement, divided, kind, link, title};
      boxes.push(box(shape, labelOf(cell, parent), !divided && cell.bytes));

      if (divided) addChildren(cell, level + 1, y);
      y += height;
    }
  }

  addChildren(top, 0, 0);
  return boxes;
}

function labelOf(cell, parent) {
  if (!cell.name) return plural(cell.topics, "topic");
  if (cell.name === parent.name) return "(the topic itself)";
  return parent.name ? cell.name.slice(parent.name.length + 1) : cell.name;
}

// joinWhile replaces each run of neighbours for which belongTogether(before, next) holds with one cell without a name.
function joinWhile(cells, key, belongTogether) {
  const runs = [];
  cells.forEach(
    (cell, i) => (i > 0 && belongTogether(cells[i - 1], cell) ? runs.at(-1).push(cell) : runs.push([cell])));

  const join = (run) => ({
    topics: sum(run, (cell) => cell.topics),
    bytes: sum(run, (cell) => cell.bytes),
    [key]: {...run[0][key], last_store: run.at(-1)[key].last_store},
  });
  return runs.map((run) => (run.length === 1 ? run[0] : join(run)));
}

// joinThin joins the neighbours that are too thin to see. It keeps the borders of the stores that are large enough.
function joinThin(cells, key, heightOf) {
  const thin = (cell) => heightOf(cell) < visibleHeight;
  const inThinStore = (cell) => thin({...cell, bytes: cell[key].store_bytes ?? 0});
  return joinWhile(cells, key,
    (a, b) => thin(a) && thin(b) && (a[key].first_store === b[key].last_store || inThinStore(a) && inThinStore(b)));
}

// storeBoxes draws the column of stores beside the tree.
function storeBoxes(top, key, heightOf) {
  const tooSmall = (cell) => !isOneStore(cell[key]) || heightOf(cell) < visibleHeight;
  const stores = joinWhile(leavesOf(top), key, (a, b) => a[key].first_store === b[key].last_store);

  let y = 0;
  return joinWhile(stores, key, (a, b) => tooSmall(a) && tooSmall(b)).map((band) => {
    const placement = band[key], {first_store, last_store, store_bytes} = placement;
    const numberFits = isOneStore(placement) && first_store < 100;
    const label = numberFits ? `store ${count(first_store)}` : plural(last_store - first_store + 1, "store");
    const size = isOneStore(placement) && store_bytes;
    const title = `${label}\n${decimalBytes(size || band.bytes)}`;

    const shape =
      {x: 100 - storesWidth, y, width: storesWidth, height: heightOf(band), placement, kind: "store", title};
    y += shape.height;
    return box(shape, label, size);
  });
}

const breakAtSlashes = (text) => text.split(/(?<=\/)/).map((part) => [part, h("wbr")]);

function wasteCard({root, readers, waste}, topic) {
  const figure = (text, remark) => [h("strong", text), remark && h("div", breakAtSlashes(remark))];
  const ratio = (cost) => `${digits(1 + cost.wasted_bytes / Math.max(cost.wanted_bytes, 1))}×`;
  const measured = readers < root.topics ? `a sample of ${plural(readers, "topic")}` : "each topic";

  // The single topic comes last, because either split can be the better one for it.
  const measures = [
    {
      title: figure("Sum of waste", `if ${measured} is read once`),
      value: (w) => figure(decimalBytes(w.sum.wasted_bytes)),
    },
    {
      title: figure("Most waste", "of any of these topics"),
      value: (w) => figure(decimalBytes(w.most_waste.wasted_bytes), w.most_waste.topic),
    },
    {
      title: figure("Worst ratio", "of bytes read to bytes wanted"),
      value: (w) => figure(ratio(w.worst_ratio), w.worst_ratio.topic),
    },
    {
      title: figure("Waste for one topic", `${topic.name} (${decimalBytes(topic.bytes)})`),
      value: (_, i) => figure(decimalBytes(topic.wasted_bytes[i])),
    },
  ];

  const columns = waste.map((w, i) => {
    const reader = w.reads === "blocks" ? "Chorale's blocks" : "Whole stores (Aria)";
    const split = w.split === "no split" ? w.split : `${w.split}, ${plural(w.stores, "store")}`;
    return {
      title: `${reader}, ${split}`,
      head: [h("strong", reader), split],
      kind: w.reads === "blocks" ? "number.blocks" : "number",
      cell: (measure) => measure.value(w, i),
    };
  });

  return card("What a reader of one topic wastes",
    "Waste is the bytes of other topics that the reader passes over. Click a topic above to see its waste.",
    table([{title: "Measure", cell: (measure) => measure.title}, ...columns], measures, "stacked.measures"),
    storeCountRemark(waste),
    notice("plain", h("strong", "In Chorale, the sorted files do most of the filtering, not the split. "),
      "In Aria, the system that Chorale follows, a reader filters a whole store. Chorale sorts each store by topic, ",
      "and decodes only the blocks that have the wanted topic. Only very quiet topics share a block, so the others ",
      "waste nothing. That is why Chorale's readers waste about the same without a split. Chorale splits mainly so ",
      "that it can delete, rewrite and repair small files. The figures for blocks come from real files, and don't ",
      "count their indexes."));
}

// storeCountRemark explains why the adaptive split can have two columns for whole stores.
function storeCountRemark(waste) {
  if (!hasThirdSplit(waste)) return false;

  const [fixed, , own] = waste;
  return h("p", "More stores waste less with any split, so the first two columns allow the same number. ",
    "A single topic can waste more with the adaptive split, if three levels happen to put it into a small store. ",
    `The third column is for Chorale's split, which has ${plural(own.stores, "store")}. `,
    own.stores < fixed.stores &&
      "A node makes few stores, because a reader of everything must merge them all, and because its readers skip the " +
        "blocks of other topics anyway.");
}

function storesCard(stores) {
  const interval = (s) => [h("div.topic", s.first_topic), s.topics > 1 && h("div.topic", soft("to "), s.last_topic)];
  const columns = [
    {title: "Store", cell: (s) => count(s.number)},
    {title: "First and last topic", kind: "text", cell: interval},
    {title: "Topics", kind: "number", cell: (s) => count(s.topics)},
    {title: "Size", kind: "number", cell: (s) => decimalBytes(s.bytes)},
  ];
  const numbered = stores.map((store, i) => ({...store, number: i + 1}));
  return h("details.card", h("summary", "The stores of Chorale's split"), table(columns, numbered));
}
