// The Layout page: the files of this node, what readers read from them, and what compaction costs.

import {get} from "./api.js";
import {chart, watchCluster} from "./chart.js";
import {badge, card, empty, h, link, meter, notice, soft, table, tiles} from "./dom.js";
import {ago, bytes, compact, count, digits, percent, plural, sum, timestamp} from "./format.js";
import {refreshing} from "./freshness.js";
import {members} from "./health.js";

const times = (ratio) => `${digits(ratio)}×`;

const charts = [
  {
    title: "Data files",
    about: "New segments add files, and compaction merges them.",
    value: (s) => s.files,
    format: count,
    tick: (n) => (Number.isInteger(n) ? compact(n) : ""),
  },
  {
    title: "Write amplification",
    about: "How often the stored bytes were written, apart from the Raft log.",
    value: (s) => s.write_amplification || undefined,
    format: times,
  },
];

export function layoutPage({caller, parameters, signal}) {
  const loadCluster = watchCluster(signal), plots = charts.map((options) => chart(options, signal));
  const draw = async () => {
    const nodes = members(await loadCluster());
    plots.forEach((plot) => plot.draw(nodes));
  };
  const files = async () => filesView(await get("layout", {seq: parameters.seq}, signal));
  return [
    caller.operates
      ? refreshing(signal, files, () => 10)
      : notice("plain",
          "The files hold the topics of all tenants, so their layout needs a token that operates the cluster. " +
            "Recovery explains what your own filters read."),
    h("div.pair", plots.map((plot) => plot.element)),
    refreshing(signal, draw, () => 5),
  ];
}

function filesView(layout) {
  if (!layout.run)
    return card("No data files yet", null, empty("A node writes its first file when enough messages have arrived."));
  return [summary(layout), runsCard(layout), storesCard(layout), wasteCard(layout.waste)];
}

function summary({node_id, tiers, history}) {
  const total = (key, list = tiers) => sum(list, (t) => t.size[key]), merged = tiers.filter((t) => t.tier > 0);
  return tiles(
    ["Data files", count(total("files")), `in ${plural(sum(tiers, (t) => t.runs), "run")}`],
    ["Size", bytes(total("bytes")), `${bytes(total("local_bytes"))} on the disk of ${node_id}`],
    ["In subtree stores", percent(total("messages", merged) / (total("messages") || 1)), "of the messages in files"],
    [
      "Compaction backlog",
      plural(history.backlog, "range"),
      history.merge_wait_reason || (history.job ? "A merge is running" : "No merge is running"),
    ],
  );
}

const number = (title, cell) => ({title, kind: "number", cell});

const sizeColumns = [
  number("Files", ({size}) => count(size.files)),
  number("Messages", ({size}) => count(size.messages)),
  number("Size", ({size}) => bytes(size.bytes)),
  number("On the disk", ({size}) => percent(size.local_bytes / size.bytes)),
  number(
    "In the object store", ({size}) => (size.object_bytes > 0 ? percent(size.object_bytes / size.bytes) : soft("–"))),
];

const tierName = (tier) => (tier === 0 ? "Segments" : `Tier ${tier}`);
const seqs = (run) => `#${run.first_seq} to #${run.last_seq}`;
const seconds = (time) => (time ? timestamp(time).slice(0, -4) : "");

// choice is a link to the run that has a seq, or bold text if it is the current choice.
const choice = (label, seq, chosen) =>
  (chosen ? h("strong", {"aria-current": "true"}, label) : h("a", {href: link("layout", {seq})}, label));

function runsCard({tiers, runs, run}) {
  const all = tiers.find((t) => t.tier === run.tier).runs;
  return card("Sorted runs",
    "New messages go into segments. Compaction merges segments into a run of tier 1, and those runs into " +
      "a larger one. Choose a tier, and then a run to see its files.",
    table(
      [
        {title: "Tier", cell: (t) => choice(tierName(t.tier), t.last_seq, t.tier === run.tier)},
        number("Runs", (t) => count(t.runs)),
        ...sizeColumns,
      ],
      tiers),
    h("h3", tierName(run.tier),
      all > runs.length && soft(` ${runs.length} of ${plural(all, "run")}; choose the first or last to see more`)),
    table(
      [
        {title: "Run", cell: (r) => choice(seqs(r), r.last_seq, r.last_seq === run.last_seq)},
        {title: "Time", cell: (r) => `${seconds(r.first_time)} to ${seconds(r.last_time)}`},
        ...sizeColumns,
      ],
      runs));
}

const places = {
  local: ["plain", "Disk"],
  both: ["plain", "Disk and object store"],
  cold: ["plain", "Object store"],
  missing: ["warn", "Not here yet"],
};

// interval shows the part of the topic tree that a store covers.
const interval = ({first_topic,
  last_topic}) => [h("div.topic", first_topic), first_topic !== last_topic && h("div.topic", soft("to "), last_topic)];

function storesCard({run, stores}) {
  const largest = Math.max(...stores.map(({store}) => store.bytes));
  return card(`The ${run.tier === 0 ? "segment" : "stores of the run"} ${seqs(run)}`,
    "Each file has all topics from its first to its last, in the order of the tree. A reader opens only " +
      "the files that its filters overlap. A busy topic gets its own store, and quiet neighbours share one.",
    table(
      [
        {title: "First and last topic", cell: ({store}) => interval(store)},
        number("Topics", ({store}) => count(store.topics)),
        number("Messages", ({store}) => count(store.messages)),
        number("Size", ({store}) => [bytes(store.bytes), " ", meter(store.bytes / largest)]),
        {title: "Place", cell: ({place}) => badge(...places[place])},
      ],
      stores));
}

// Each measure is a field of a sample, with the column that it is about.
const measures = [
  {key: "median", title: "Median waste", column: "Waste"},
  {key: "total", title: "Sum of waste", column: "Waste"},
  {key: "most_waste", title: "Most waste", column: "Waste"},
  {key: "worst_ratio", title: "Worst ratio", column: "Ratio"},
];

const costColumns = {
  "Waste": (c) => bytes(c.waste_bytes),
  "Wanted": (c) => bytes(c.wanted_bytes),
  "Ratio": (c) => times(c.ratio),
  "From disk": (c) => bytes(c.index_bytes + c.block_bytes),
  "Files opened": (c) => `${count(c.files_asked)} of ${count(c.files)}`,
};

function wasteCard(waste) {
  const title = "What readers read: a sample";
  if (!waste) return card(title, null, empty("The node couldn't measure the sample. Its log says why."));
  const {topics, subtrees, after_seq, last_seq, measure_time} = waste;
  if (after_seq === last_seq)
    return card(title, null, empty("The sample covers only the newest files on this node's disk, and there are none."));
  return card(title,
    "A reader decodes whole blocks. The messages in them that it doesn't want are waste. The ratio is " +
      "the bytes decoded per byte wanted. These figures come from the indexes of the files with " +
      `#${after_seq + 1} to #${last_seq}, ${ago(measure_time)}. A reader outside the sample can waste more.`,
    sampleTable(topics, "topic"), sampleTable(subtrees, "subtree"),
    h("p.about", "To see the stores on the topic tree, run ", h("code", "chorale split --live --html FILE"), "."));
}

function sampleTable(sample, noun) {
  const heading = h("h3", `${plural(sample.readers, `random ${noun}`)}, each read once`,
    sample.omitted > 0 && soft(` ${count(sample.omitted)} more were too costly to measure`));
  if (sample.readers === 0) return heading;
  const reader = ({filter}) =>
    (filter ? h("a.topic", {href: link("recovery", {filter})}, filter) : soft("All of the sample"));
  return [
    heading,
    table(
      [
        {title: "Measure", cell: (m) => [h("div", h("strong", m.title)), reader(sample[m.key])]},
        ...Object.entries(costColumns).map(([title,
          text]) => number(title, (m) => h(m.column === title ? "strong" : "span", text(sample[m.key])))),
      ],
      measures)
  ];
}
