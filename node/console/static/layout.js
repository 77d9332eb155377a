// The Layout page: how well topics are split over files, and what compaction costs.

import { failure, get, refreshing } from "./api.js";
import { chart, watchCluster } from "./chart.js";
import { card, empty, h, link, notice } from "./dom.js";
import { compact, count, digits } from "./format.js";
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

// With more topics than this, the comparison takes long, so the user has to ask for it.
const manyTopics = 100_000;

export function layoutPage({ parameters, caller, signal }) {
  const loadCluster = watchCluster(signal), plots = charts.map((options) => chart(options, signal)), splits = h("div.stack");
  const draw = async () => {
    const cluster = await loadCluster(), self = cluster.nodes.find((node) => node.member.node_id === cluster.node_id);
    plots.forEach((plot) => plot.draw(members(cluster)));
    if (splits.hasChildNodes()) return;
    if (!caller.operator) splits.append(notice("plain", "The comparison of splits covers all topics, so it needs a token that administers **."));
    else splits.append(self.status.topics > manyTopics && !parameters.compare ? offer(self) : comparison(signal));
  };
  return [splits, h("div.pair", plots.map((plot) => plot.element)), refreshing(signal, draw, () => 5)];
}

const offer = ({ member, status }) => card("Where is the waste?", "See how Chorale's adaptive split groups your topics into files, next to a fixed split.",
  h("p", `With ${count(status.topics)} topics, the comparison keeps one processor of ${member.node_id} busy for a while. `,
    member.leader && "This node is the leader, so publishers may notice. The console of another node gives the same result."),
  h("div.buttons", h("button.primary", { onclick: () => (location.hash = link("layout", { compare: "yes" })) }, "Compare the splits")));

function comparison(signal) {
  const element = h("div.stack", h("div.card", empty("Comparing the splits. With many topics, this takes a while…")));
  const caveat = h("p.about", `This is a model: it splits the whole stream at once, with as many stores as the three-level split needs.
    Compaction splits each range of the stream on its own, and readers skip most unwanted blocks within a store. Recovery shows real costs.`);
  const load = () => get("layout", {}, signal).then(
    (picture) => element.replaceChildren(splitsView(picture), caveat),
    (error) => (error.code === "TIMEOUT" ? load() : element.replaceChildren(failure(error)))); // the node goes on computing
  load();
  return element;
}
