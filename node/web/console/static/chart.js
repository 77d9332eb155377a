// Charts of the nodes' samples, drawn by uPlot.

import { get } from "./api.js";
import { card, h } from "./dom.js";

const hour = 3600, sampleSeconds = 5;

const darkTheme = matchMedia("(prefers-color-scheme: dark)");

// These colours have enough contrast in both themes.
const palette = ["#4c7cf3", "#d9730d", "#12a17c", "#c255c9", "#d6455d", "#8a8f1f", "#2a9bc4"];

// watchCluster returns a function that loads the overview of the cluster, with the samples of the last hour. That function
// requests only new samples, and keeps the old samples of a node that stops answering. A node's field lastAnswer has the time
// and the newest seq of its last answer, if there was one.
export function watchCluster(signal) {
  const known = new Map(); // the samples of each node, by time
  const seen = new Map();
  let loaded = 0;
  return async () => {
    const now = Date.now() / 1000;
    const cluster = await get("cluster", { seconds: Math.min(hour, Math.ceil(now - loaded) + 2 * sampleSeconds) }, signal);
    loaded = now;
    for (const node of cluster.nodes) {
      const id = node.member.node_id, samples = known.get(id) ?? new Map();
      node.samples.forEach((sample) => samples.set(sample.end_time, sample));
      [...samples.keys()].slice(0, -hour / sampleSeconds).forEach((time) => samples.delete(time));
      known.set(id, samples);
      node.samples = [...samples.values()];
      if (node.status) seen.set(id, { time: Date.now(), seq: node.status.last_seq });
      node.lastAnswer = seen.get(id);
    }
    return cluster;
  };
}

// chart returns a card, and a function that draws a line for each node into it. value(sample) can return undefined for a
// gap. format and tick turn a value into text, for the legend and the axis.
export function chart({ title, about, value, format, tick = format }, signal) {
  const box = h("div.chart");
  let plot, drawn;
  const size = () => ({ width: box.clientWidth, height: 170 });
  const resizing = new ResizeObserver(() => plot?.setSize(size()));
  resizing.observe(box);
  darkTheme.addEventListener("change", () => plot?.redraw(), { signal });
  signal.addEventListener("abort", () => {
    resizing.disconnect();
    plot?.destroy();
  });

  function create(names) {
    const style = getComputedStyle(box);
    const axis = { stroke: () => style.color, grid: { stroke: () => style.borderColor, width: 1 }, ticks: { show: false }, font: "12px system-ui" };
    // Without a cursor, the legend shows the newest values.
    const legend = (show) => (u, _, series, index) => {
      const v = u.data[series]?.at(index ?? -1);
      return v == null ? "–" : show(v);
    };
    const clock = (seconds, step = 1) => new Date(1000 * seconds).toLocaleTimeString("sv", { timeStyle: step < 60 ? "medium" : "short" });
    return new uPlot({
      ...size(),
      padding: [8, 30, 0, 0],
      cursor: { y: false, drag: { x: false }, sync: { key: "page" } },
      scales: { x: { range: (_, first, last) => [Math.min(first, last - 60), last] }, y: { range: (_, __, most) => [0, most * 1.15 || 1] } },
      axes: [
        { ...axis, size: 28, gap: 10, space: 90, grid: { show: false }, values: (_, ticks, __, ___, step) => ticks.map((t) => clock(t, step)) },
        { ...axis, size: 58, space: 35, values: (_, ticks) => ticks.map((t) => tick(t)) },
      ],
      series: [
        { label: "At", value: legend(clock) },
        ...names.map((label, i) => {
          const stroke = palette[i % palette.length];
          return { label, stroke, width: 1.75, points: { show: false, filter: isolated, fill: stroke }, value: legend(format) };
        }),
      ],
    }, [[], ...names.map(() => [])], box);
  }

  function draw(nodes) {
    const names = nodes.map((node) => node.member.node_id), data = columns(nodes, value);
    box.classList.toggle("waiting", data[0].length < 2);
    if (drawn !== names.join()) {
      plot?.destroy();
      [plot, drawn] = [create(names), names.join()];
    }
    plot.setData(data);
  }
  return { element: card(title, about, box), draw };
}

// isolated returns the indexes of the values between two gaps. They get a dot, because no line leads to them.
function isolated(plot, series) {
  const values = plot.data[series];
  return [...values.keys()].filter((i) => values[i] != null && values[i - 1] == null && values[i + 1] == null);
}

// columns returns the times of all samples of the last hour, and then the values of each node at those times.
function columns(nodes, value) {
  const byTime = nodes.map((node) => new Map(node.samples.map((sample) => [Date.parse(sample.end_time) / 1000, value(sample)])));
  const all = [...new Set(byTime.flatMap((values) => [...values.keys()]))].sort((a, b) => a - b);
  const times = all.filter((time) => time > all.at(-1) - hour);
  return [times, ...byTime.map((values) => times.map((time) => values.get(time) ?? null))];
}
