// The page of "chorale split --html". Its data is a layout.Comparison.
//
// Each split is an icicle chart: the levels go from left to right, and the topics from top to bottom in tree order. A
// store is an interval of that order, so it is one band of colour. A treemap would tear the stores apart.

import {card, crumbs, h, meter, soft, table, update} from "./dom.js";
import {capital, count, digits, plural, sum} from "./format.js";

// Up to this many topics get a row each. Drawn to scale, 10 MB would be invisible beside 2.72 GB.
const maxRows = 24;
const shownLevels = 4;
// Heights in pixels. A box needs labelHeight for a label, and visibleHeight for a colour of its own.
const rowHeight = 30, chartHeight = 560, labelHeight = 15, visibleHeight = 3;
// Widths in percent.
const levelWidth = 15, treeWidth = 73, storesWidth = 25;
// Neighbouring stores get hues that are far apart.
const hues = [245, 85, 15, 160, 305, 55, 200, 125];

// The splits that get a chart. Each key is a field of a cell.
const splits = [
  {key: "adaptive", title: "Adaptive split", about: "A busy topic gets its own store, and quiet neighbours share one."},
  {
    key: "three_levels",
    title: "For comparison, by three levels",
    about: "Topics with the same first three levels share a store."
  },
];

// showSplitsPage fills the page of "chorale split --html".
export function showSplitsPage({result, outcomes, reading, stream, notes = [], adaptive_stores, root}) {
  document.title = `The split of ${stream}`;
  const total = `${stream}: ${plural(root.topics, "topic")}, ${decimalBytes(root.bytes)}.`;
  const heading = h("div", h("h1", result), h("p.about", total, " All sizes are before compression."));
  const origin = h("p.about", h("strong", "About the data. "), notes.join(" "));

  const tree = h("div.stack");
  const draw = () => update(tree, charts(root, zoomedPath()));
  addEventListener("hashchange", () => {
    draw();
    tree.querySelector("[aria-current]").focus();
  });
  draw();

  document.querySelector("main").append(
    h("div.stack.splits", heading, outcomesCard(outcomes, reading), tree, origin, storesCard(adaptive_stores)));
}

// The address has the subtree that the charts show, so that the browser's Back zooms out again. The parameter is there
// for the root too, because a link to "#" would scroll to the top.
const zoomTo = (path) => ({href: `#${new URLSearchParams({subtree: path})}`});
const zoomedPath = () => new URLSearchParams(location.hash.slice(1)).get("subtree") ?? "";

// outcomesCard shows a row for each split. The first is the adaptive one.
function outcomesCard(outcomes, reading) {
  const most = Math.max(...outcomes.map((o) => o.mean_rewritten_bytes), 1);
  const rewritten = (o) => [meter(o.mean_rewritten_bytes / most), " ", decimalBytes(o.mean_rewritten_bytes)];
  const columns = [
    {title: "Split", cell: (o) => capital(o.split)},
    {title: "Stores", kind: "number", cell: (o) => count(o.stores)},
    {title: "Erasing one topic rewrites", kind: "rewritten", cell: rewritten},
  ];
  const about = "To erase a topic from the disks, a node rewrites the rest of its store.";
  const whyFew =
    "A node makes few stores, because the reader of a large subtree must open and merge all that it spans.";
  return card("What the split saves", about, table(columns, outcomes, "compact.outcomes"), h("p", whyFew),
    reading && h("p", reading));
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

// charts draws the splits of a subtree, below a toolbar.
function charts(root, path) {
  const top = subtreeAt(root, path);
  const toScale = top.topics > maxRows;
  const heightOf = (cell) => (toScale ? chartHeight * cell.bytes / top.bytes : rowHeight * cell.topics);

  const chart = ({key, title, about}) => card(`${title}: ${plural(root[key].last_store, "store")}`, about,
    h("div.icicle", {role: "group", "aria-label": title, style: {height: `${heightOf(top)}px`}},
      treeBoxes(top, key, heightOf), storeBoxes(top, key, heightOf)));

  const legend = toScale ? "Height is size, colour is the store, and stripes are many small stores."
                         : "Each row is a topic, and its colour is its store.";
  return [
    h("div.toolbar", crumbs(top.name, zoomTo), soft(legend, " Click a subtree to zoom in.")),
    h("div.pair", splits.map(chart)),
  ];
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
function treeBoxes(top, key, heightOf) {
  const boxes = [];

  function addChildren(parent, level, y) {
    for (const cell of joinThin(parent.children, key, heightOf)) {
      const x = level * levelWidth, height = heightOf(cell), placement = cell[key];
      const worthDividing = height >= labelHeight || !isOneStore(placement);
      const divided = cell.children && level + 1 < shownLevels && worthDividing;
      const width = divided ? levelWidth : treeWidth - x;

      const link = cell.children && zoomTo(cell.name);
      const title =
        `${cell.name ?? "Small neighbours"}\n${decimalBytes(cell.bytes)} in ${plural(cell.topics, "topic")}`;
      const shape = {x, y, width, height, placement, divided, link, title};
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

function storesCard(stores) {
  const interval = (s) => [h("div.topic", s.first_topic), s.topics > 1 && h("div.topic", soft("to "), s.last_topic)];
  const columns = [
    {title: "Store", cell: (s) => count(s.number)},
    {title: "First and last topic", kind: "text", cell: interval},
    {title: "Topics", kind: "number", cell: (s) => count(s.topics)},
    {title: "Size", kind: "number", cell: (s) => decimalBytes(s.bytes)},
  ];
  const numbered = stores.map((store, i) => ({...store, number: i + 1}));
  return h("details.card", h("summary", "The stores of the adaptive split"), table(columns, numbered));
}
