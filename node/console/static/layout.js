// The Layout page: how well topics are split over files, and what compaction costs.

import { failure, get, refreshing } from "./api.js";
import { chart, watchCluster } from "./chart.js";
import { empty, h, notice } from "./dom.js";
import { compact, count, digits, percent } from "./format.js";
import { members } from "./health.js";
import { splitsView } from "./splits.js";

const charts = [
  {
    title: "Data files", about: "New segments add files, and compaction merges them.",
    value: (s) => s.files, format: count, tick: (n) => (Number.isInteger(n) ? compact(n) : ""),
  },
  {
    title: "Write amplification", about: "How often the stored bytes were written, apart from the Raft log.",
    value: (s) => s.write_amplification || undefined, format: (n) => `${digits(n)}×`,
  },
];

export function layoutPage({ caller, signal }) {
  const loadCluster = watchCluster(signal), plots = charts.map((options) => chart(options, signal));
  const draw = async () => {
    const nodes = members(await loadCluster());
    plots.forEach((plot) => plot.draw(nodes));
  };
  return [
    caller.operator ? comparison(signal) : notice("plain", "The comparison of splits covers all topics, so it needs a token that administers **."),
    h("div.pair", plots.map((plot) => plot.element)),
    refreshing(signal, draw, () => 5),
  ];
}

const omission = ({ topics, root, all_topics, all_bytes }) => topics === all_topics ? "" : notice("plain",
  `This page compares the ${count(topics)} largest of ${count(all_topics)} topics, which have ${percent(root.bytes / all_bytes)} of the bytes. `,
  h("code", "chorale split --live --html FILE"), " compares all of them, on your own machine.");

function comparison(signal) {
  const element = h("div.stack", h("div.card", empty("Comparing the splits…")));
  const caveat = notice("plain", h("strong", "This is a model, not the files on your disks."),
    ` It splits all history at once, and gives the adaptive split as many stores as the three-level split needs. Real compaction splits each
    range of the stream on its own, and chooses the number of stores by size. Readers also skip most unwanted blocks within a store.
    “Data files” below shows the real number of files, and Recovery shows real costs.`);
  const load = () => get("layout", {}, signal).then(
    (picture) => element.replaceChildren(caveat, omission(picture), splitsView(picture)),
    (error) => (error.code === "TIMEOUT" ? load() : element.replaceChildren(failure(error)))); // the node goes on computing
  load();
  return element;
}
