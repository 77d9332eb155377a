// The Cluster page: what is wrong now, the nodes, and the last hour.

import {get} from "./api.js";
import {chart, watchCluster} from "./chart.js";
import {card, h, link, meter, notice, soft, table, tiles} from "./dom.js";
import {bytes, compact, count, digits, duration, plural, sum} from "./format.js";
import {inBackground, refreshing, ticking} from "./freshness.js";
import {lag, lagSince, members, messagesAfter, problems, role, stateBadge} from "./health.js";
import {listPause, watchGroups} from "./lag.js";
import {tenantsCard} from "./tenants.js";

const perSecond = {
  format: (n) => `${digits(n)}/s`,
  tick: compact
};

const charts = [
  {
    title: "Published",
    about: "Messages per second. Each node applies all of them.",
    value: (s) => s.publish_rate,
    ...perSecond
  },
  {
    title: "Delivered",
    about: "Messages per second that each node sends to its subscribers.",
    value: (s) => s.delivery_rate,
    ...perSecond
  },
  {
    title: "Publish latency",
    about: "99 % of the batches were acknowledged within this time.",
    value: (s) => s.ack?.p99_seconds,
    format: duration
  },
  {
    title: "Delivery latency",
    about: "99 % of the new batches were sent within this time.",
    value: (s) => s.delivery?.p99_seconds,
    format: duration
  },
];

export function clusterPage({caller, signal}) {
  const loadCluster = watchCluster(signal), loadGroups = watchGroups(signal),
        plots = charts.map((options) => chart(options, signal));
  const loadStored = inBackground(signal, () => storedMessages(caller, signal), listPause);
  const render = async () => {
    const [cluster, subscriptions, ofGroups, stored] = await Promise.all(
      [loadCluster(), get("subscriptions", {plain: true, limit: 1}, signal), loadGroups(), loadStored()]);
    plots.forEach((plot) => plot.draw(members(cluster)));
    return [
      verdict(cluster, problems(cluster, subscriptions, ofGroups)),
      h("div.if-fresh.stack", totals(cluster, stored), stored?.high === 0 && caller.writable.length > 0 && emptyHint()),
      nodeTable(cluster)
    ];
  };
  const tenants = caller.operates && tenantsCard(signal);
  return [refreshing(signal, render), tenants, h("div.pair", plots.map((plot) => plot.element))];
}

// storedMessages estimates how many messages the caller could read now, from the indexes of the files.
async function storedMessages({readable}, signal) {
  if (readable.length === 0) return undefined;
  const {total} = await get("explain", {filter: readable, from: "first"}, signal);
  return {...total.messages, all: readable.includes("**")};
}

const emptyHint = () => notice("plain", h("strong", "There are no messages to read."), " Publish one on the page ",
  h("a", {href: link("messages")}, "Messages"), ", or with ", h("code", "chorale publish"), ".");

function messageTile(cluster, status, stored) {
  const newest = messagesAfter(cluster, 0) > 0 && ["newest ", ticking(status.last_time)];
  if (!stored) return ["Last seq", `#${status.last_seq}`, newest];
  const amount = `${stored.low === stored.high ? "" : "≈ "}${count(stored.estimate)}`;
  return [
    "Messages", amount, stored.all ? ["stored", newest && [", ", newest]] : "stored in the topics that you may read"
  ];
}

function verdict(cluster, list) {
  const item = (p) => notice(p.tone, h("strong", p.href ? h("a", {href: p.href}, p.title) : p.title), " ", p.advice);
  const well =
    list.every((p) => p.tone === "plain") && notice("good", h("strong", "All is well"), ` ${cluster.leader_id} leads.`);
  return h("div.problems", well, list.map(item));
}

function totals(cluster, stored) {
  const running = cluster.nodes.filter((node) => node.status);
  const {status, samples} = running.reduce((a, b) => (b.status.last_seq > a.status.last_seq ? b : a));
  const newest = running.map((node) => node.samples.at(-1)).filter(Boolean);
  const median = (kind) => {
    const slowest = Math.max(0, ...newest.map((sample) => sample[kind]?.median_seconds ?? 0));
    return slowest > 0 ? `median wait ${duration(slowest)}` : null;
  };
  const quorum = (running.find((node) => node.member.leader)?.status ?? status).quorum;
  const copying =
    quorum?.copying_voters ? `, ${quorum.copying_voters} copying; some files on ${plural(quorum.copies, "node")}` : "";
  const recovering = sum(running, (node) => node.status.recovering);
  const waiting = sum(running, (node) => node.status.recoveries_waiting);
  const crowd = recovering > 0 ? `: ${count(recovering)} recovering, ${count(waiting)} waiting` : "";
  return tiles(
    [
      "Can lose", plural(quorum?.spare_voters ?? 0, "voter"),
      quorum ? `${quorum.healthy_voters} of ${quorum.voters} healthy${copying}` : "no word from a leader"
    ],
    ["Published", `${digits(samples.at(-1)?.publish_rate ?? 0)}/s`, median("ack")],
    [
      "Delivered", `${digits(sum(newest, (s) => s.delivery_rate))}/s`,
      `to ${plural(sum(newest, (s) => s.subscriptions), "subscription")}${crowd}`
    ],
    messageTile(cluster, status, stored),
    ["Topics", count(status.topics)],
    [
      "Data files", bytes(status.history.bytes),
      `compressed, in ${plural(status.history.segments + status.history.stores, "file")}, without the Raft log`
    ],
  );
}

function nodeTable(cluster) {
  const known = (cell) => (node) => (node.status ? cell(node.status, node) : soft("unknown"));
  const gauge = (share, text) => h("span.gauge", meter(share), text);
  const lacking = ({fetch}, node) => {
    const messages = lag(cluster, node), files = fetch.missing_files;
    return [messages && plural(messages, "message"), files && plural(files, "file")].filter(Boolean).join(", ") ||
      "none";
  };
  return card("Nodes", null,
    table(
      [
        {
          title: "Node",
          cell: ({member}) => [h("strong", member.node_id), " ",
            soft(
              member.node_id === cluster.node_id ? "this node" : member.http_address && `HTTP ${member.http_address}`)]
        },
        {title: "State", cell: (node) => stateBadge(cluster, node)},
        {title: "Role", cell: role},
        {
          title: "Lag",
          cell: (node) =>
            (lagSince(cluster, node) > 0 ? `up to ${plural(lagSince(cluster, node), "message")}` : known(lacking)(node))
        },
        {
          title: "Disk",
          cell:
            known(({disk}) => gauge(1 - disk.free_bytes / (disk.total_bytes || 1), `${bytes(disk.free_bytes)} free`))
        },
        {title: "Recent messages in memory", cell: known(({tip}) => bytes(tip.bytes))},
        {title: "Version", cell: (node) => node.status?.version || node.member.version || soft("unknown")},
      ],
      members(cluster)));
}
