// What the overview of the cluster means: which nodes count, and what is wrong.

import {badge, link} from "./dom.js";
import {ago, bytes, capital, count, duration, plural, withoutRpcNoise} from "./format.js";

// members returns the nodes of the cluster. It leaves out a node that was removed or hasn't joined yet, unless that
// node has reported its status.
export const members = (cluster) => cluster.nodes.filter((node) => node.member.role !== "none" || node.status);

export const voters = (cluster) => members(cluster).filter((node) => node.member.role === "voter");

export const majority = (voterCount) => Math.floor(voterCount / 2) + 1;

// lag returns how many messages a node lacks. The nodes answer at slightly different times, so their seqs can differ
// without any real lag. The result is therefore 0 if the leader says that the node has caught up.
export function lag(cluster, {member, status}) {
  if (member.caught_up || member.leader) return 0;
  return messagesAfter(cluster, status.last_seq);
}

// lastSeen returns the time and the newest seq of a node's last answer. A new leader doesn't know these values, so
// lastSeen falls back on the last answer that this page has seen.
const lastSeen = ({member, lastAnswer}) =>
  (member.heard_time ? {time: member.heard_time, seq: member.last_seq} : lastAnswer);

// sighting says when a silent node last answered.
export function sighting(node) {
  const seen = lastSeen(node);
  return seen ? `It was last seen ${ago(seen.time)}, at message #${seen.seq}.`
              : "It hasn't been seen since the last election, or since it joined.";
}

// lagSince returns how many messages were published since a silent node last answered, or 0 if that is unknown.
export const lagSince = (cluster, node) =>
  (node.status || !lastSeen(node) ? 0 : messagesAfter(cluster, lastSeen(node).seq));

// messagesAfter returns how many messages the newest node has stored after a seq. The seqs of jumps have no messages.
export function messagesAfter(cluster, seq) {
  const after = ({last_seq, jumps = []}) =>
    jumps.reduce((n, j) => n - Math.max(j.last_seq, seq) + Math.max(j.after_seq, seq), last_seq - seq);
  return Math.max(0, ...cluster.nodes.map((node) => (node.status ? after(node.status) : 0)));
}

export function role({member}) {
  if (member.role === "voter") return member.leader ? "Leader" : "Voter";
  return member.role === "none" || member.desired_role === "voter" ? "Joining" : "Non-voter";
}

export function stateBadge(cluster, node) {
  const {member, status} = node;
  if (member.refused) return badge("bad", "Refused");
  if (!status) return badge("bad", {drained: "Drained", left: "Stopped", dead: "Down"}[member.gossip] ?? "No answer");
  if (member.copying) return badge("warn", "Copying");
  if (status.not_ready) return badge("bad", "Not ready");
  if (status.disk.low) return badge("bad", "Disk full");
  if (member.unhealthy) return badge("bad", "Unhealthy");
  return lag(cluster, node) > 0 ? badge("warn", "Lagging") : badge("good", "Ready");
}

const tones = ["bad", "warn", "plain"];

const runbook = (name) => `docs/how-to/runbooks/${name}.md`;

const problem = (tone, title, advice, href) => ({tone, title, advice, href});

const notCreated = problem("bad", "This node isn't part of a cluster yet",
  "For a new cluster, start all its nodes, and then run chorale init. " +
    "To add this node to an existing cluster, start it with --join.");

// problems lists what is wrong, the worst first. subscriptions is the answer of /v1/subscriptions, and ofGroups has the
// problems of the consumer groups.
export function problems(cluster, subscriptions, ofGroups = []) {
  if (voters(cluster).length === 0 && !cluster.nodes.some((node) => node.status?.cluster_id))
    return [notCreated, ...reported(cluster)];
  const all = [
    ...members(cluster).flatMap((node) => [...nodeProblems(cluster, node)]), ...reported(cluster),
    ...clusterProblems(cluster), ...ofGroups
  ];
  if (!cluster.leader_id) {
    all.unshift(problem("bad", "The cluster has no leader",
      `Nothing can be published until ${majority(voters(cluster).length)} voters run and reach each other. ` +
        `If a majority of the voters has lost its data for good, follow the runbook ${runbook("lost-majority")}.`));
  }
  if (subscriptions.behind > 0) {
    const [worst] = subscriptions.subscriptions;
    all.push(problem("warn",
      `${plural(subscriptions.behind, "subscription")} ${subscriptions.behind > 1 ? "are" : "is"} behind`,
      `The subscription ${worst.name ? `${worst.name} ` : ""}of ${worst.client} (${worst.address}) to ` +
        `${worst.filters[0]} lags by ${plural(worst.lag, "message")}, ` +
        "counting those of all topics.",
      link("consumers")));
  }
  return all.sort((a, b) => tones.indexOf(a.tone) - tones.indexOf(b.tone));
}

// reported returns the problems that the nodes report, each once. It leaves out members that are down, because absence
// says more.
function reported(cluster) {
  const found = new Map(), silent = cluster.nodes.filter((node) => !node.status);
  const about = (text) => (node) => text.startsWith(`${node.member.node_id} `);
  const sentence = (text) => (cluster.nodes.some(about(text)) ? text : capital(text));
  for (const node of cluster.nodes) {
    for (const {kind, severity, summary, text} of node.status?.problems ?? []) {
      if (kind === "member_down" && silent.some(about(summary))) continue;
      if (kind === "no_majority" && cluster.leader_id) continue; // that node is only cut off
      if (found.has(summary) && !about(summary)(node)) continue; // a node knows most about itself
      const href = kind.includes("disk") ? link("operate", {part: "retention"}) : undefined;
      found.set(summary,
        problem({critical: "bad", warning: "warn"}[severity] ?? "plain", sentence(summary),
          `${sentence(withoutRpcNoise(text))}.`, href));
    }
  }
  return found.values();
}

function* nodeProblems(cluster, node) {
  const {member, status} = node, id = member.node_id;
  if (member.refused) return;
  if (!status) return yield absence(cluster, node);
  const {disk} = status;
  if (lag(cluster, node) > 0)
    yield problem("warn", `${id} lags by ${plural(lag(cluster, node), "message")}`, causeOfLag(cluster, status));
  if (!disk.low && (disk.free_bytes < 2 * disk.reserve_bytes || disk.free_bytes < disk.total_bytes / 20)) {
    yield problem("warn", `The disk of ${id} is nearly full`,
      `${bytes(disk.free_bytes)} are free. Below ${bytes(disk.reserve_bytes)}, it accepts no new messages.`,
      link("operate", {part: "retention"}));
  }
}

function absence(cluster, node) {
  const {node_id: id, gossip} = node.member;
  const [title, cause] = {
    drained: ["was drained", "An operator stopped it for maintenance."],
    left: ["was stopped", "Its process was told to end."],
    dead: ["is down", "It has crashed, it is paused, or the network to it is broken."],
  }[gossip] ??
    ["doesn't answer", "It is starting, overloaded or paused, or its API port can't be reached."];
  const advise = (next, href) => problem("bad", `${id} ${title}`, `${cause} ${sighting(node)} ${next}`, href);

  if (!cluster.leader_id) return advise("Start it. You can't remove a node while the cluster has no leader.");
  return advise(
    `Start it, or if it won't come back, remove it. See the runbook ${runbook("lost-node")}.`, link("operate"));
}

// causeOfLag finds the step at which the messages are held up on their way to a node.
function causeOfLag(cluster, {fetch, disk, raft_last_index: received, raft_applied_index: applied}) {
  if (fetch.missing_files > 0) {
    const left = fetch.left_seconds > 0 ? `, about ${duration(fetch.left_seconds)} left` : "";
    return `It is copying ${plural(fetch.missing_files, "file")} from other nodes: ` +
      `${bytes(fetch.missing_bytes - fetch.partial_bytes)} to go${left}.`;
  }
  if (disk.low) return "Its disk is full.";
  const newest = Math.max(...cluster.nodes.map((node) => node.status?.raft_last_index ?? 0));
  if (received - applied > newest - received) {
    return `It has received the log, but still has to apply ${count(received - applied)} entries. Check its ` +
      "processor and disk.";
  }
  return `It hasn't stored the newest ${count(newest - received)} entries of the log. Check its network to ` +
    "the leader, and how fast its disk syncs.";
}

function* clusterProblems(cluster) {
  const versions = new Set(members(cluster).map((node) => node.status?.version).filter(Boolean));
  if (versions.size > 1) {
    yield problem("warn", "The nodes run different versions",
      `They run ${[...versions].join(" and ")}. New features wait until the upgrade is complete.`);
  }
}
