// What the state and the lag of a consumer group mean, and how the lag has developed.

import {get} from "./api.js";
import {badge, link, soft, svg} from "./dom.js";
import {count, duration, plural} from "./format.js";
import {inBackground} from "./freshness.js";

// states has the states of groups and slots, the worst first.
export const states = {
  stuck: {tone: "bad", label: "Stuck"},
  stopped: {tone: "bad", label: "Stopped"},
  dead_letters: {tone: "warn", label: "Dead letters"},
  behind: {tone: "warn", label: "Behind"},
  unknown: {tone: "plain", label: "Lag unknown"},
  idle: {tone: "plain", label: "Idle"},
  ok: {tone: "good", label: "OK"},
};

export const stateOf = (state) => badge(states[state].tone, states[state].label);

// amount shows a number of messages that may be an estimate.
const amount = ({estimate, low, high}) => `${low === high ? "" : "about "}${count(estimate)}`;
export const messages = (n) => `${amount(n)} message${n.estimate === 1 ? "" : "s"}`;

export const waits = (lag) => lag?.messages?.high > 0;
export const waiting = (lag) => (!lag ? soft("unknown") : waits(lag) ? amount(lag.messages) : soft("none"));
export const age = (lag) =>
  (waits(lag) ? `${lag.age_estimated ? "up to " : ""}${duration(lag.age_seconds)}` : soft("–"));

// risk describes what retention does to the unhandled messages. It returns nothing if they are safe.
export function risk(lag) {
  const policy = lag?.policy ? `The policy for ${lag.policy}` : "A retention policy";
  const when = lag?.expires_in_seconds > 0 ? `in ${duration(lag.expires_in_seconds)}` : "soon";
  const afterwards = "Raise its limit to keep the others. To continue without the deleted messages, skip them.";
  return {
    soon: {
      tone: "warn",
      label: `Messages expire ${when}`,
      advice:
        `${policy} will delete messages that the group hasn't handled. Let the group catch up, or raise the limit.`
    },
    possible: {
      tone: "bad",
      label: "Messages may be lost",
      advice: `${policy} may have deleted messages that the group hadn't handled. ${afterwards}`
    },
    certain: {
      tone: "bad",
      label: "Messages lost",
      advice: `${policy} has deleted messages that the group hadn't handled. ${afterwards}`
    },
  }[lag?.loss];
}

// A list measures the lag of all groups. The pause grows with the time that this takes, as on the Topics page.
export const listPause = (took) => Math.min(Math.max(3, 20 * took), 60);

// watchGroups returns a function that resolves to the problems of all groups, for the Cluster page. That page must stay
// fast while the cluster is in trouble, so it doesn't wait for them.
export function watchGroups(signal) {
  const load = inBackground(signal, () => get("group-summaries", {limit: 1}, signal), listPause);
  const unknown = {
    tone: "plain",
    title: "The state of the consumer groups is unknown",
    advice: "The node hasn't measured them.",
    href: link("consumers")
  };
  return async () => {
    const summaries = await load();
    return summaries ? groupProblems(summaries) : [unknown];
  };
}

function groupProblems({states: counts, at_risk}) {
  const problem = (n, tone, what, advice, state) => n > 0 && {
    tone,
    title: `${plural(n, "consumer group")} ${n > 1 ? "are" : "is"} ${what}`,
    advice,
    href: link("consumers", {state})
  };
  return [
    problem(at_risk, "bad", "at risk", "Retention has deleted unhandled messages, or will soon."),
    problem(counts.stuck, "warn", "stuck", "A slot is blocked, or its member makes no progress.", "stuck"),
    problem(counts.stopped, "warn", "stopped", "Messages or deletions wait, and no member is connected.", "stopped"),
    problem(
      counts.dead_letters, "warn", "left with dead letters", "Members have given up on messages.", "dead_letters"),
  ].filter(Boolean);
}

// The nodes keep no history of each group. The browser remembers what it has seen, until the page is reloaded.
const histories = new Map(), mostSamples = 720, hour = 3600;

// record adds the lag of some groups to their histories. It forgets the groups that it hasn't seen for an hour.
export function record(groups) {
  const time = Date.now() / 1000;
  for (const {name, lag} of groups) {
    const sample = {time, messages: lag ? lag.messages?.estimate ?? 0 : null, seconds: lag ? lag.age_seconds : null};
    histories.set(name, [...history(name).filter((old) => old.time > time - hour).slice(1 - mostSamples), sample]);
  }
  for (const [name, samples] of histories) {
    if (samples.at(-1).time < time - hour) histories.delete(name);
  }
}

export const history = (name) => histories.get(name) ?? [];

// recent returns the samples of the last minute, but at least two if there are that many.
function recent(name) {
  const known = history(name).filter((sample) => sample.messages !== null);
  return known.filter((sample, i) => i >= known.length - 2 || sample.time > known.at(-1).time - 60);
}

// trend says how the number of waiting messages has changed recently.
export function trend({name, state}) {
  const samples = recent(name);
  if (samples.length < 2) return "measuring…";
  const first = samples[0], last = samples.at(-1), growth = (last.messages - first.messages) / (last.time - first.time);
  if (growth === 0 || last.messages === 0) return "steady";
  if (growth > 0) return "growing";
  // Retention and the other slots can lower the number, but such a group needs help.
  if (state === "stuck" || state === "stopped") return "not catching up";
  return `caught up in ${duration(Math.max(1, last.messages / -growth))}`;
}

// sparkline draws the number of waiting messages, from 0 to its highest value.
export function sparkline(name) {
  const samples = history(name).filter((sample) => sample.messages !== null).slice(-100), width = 72, height = 20;
  if (samples.length < 2) return null;
  const start = samples[0].time, span = samples.at(-1).time - start,
        high = Math.max(1, ...samples.map((sample) => sample.messages));
  const points =
    samples
      .map(
        ({time, messages}) =>
          `${(width * (time - start) / span).toFixed(1)},${(height - 1 - (height - 2) * messages / high).toFixed(1)}`)
      .join(" ");
  return svg("svg.sparkline", {width, height, "aria-hidden": "true"},
    svg("polygon", {points: `0,${height} ${points} ${width},${height}`}), svg("polyline", {points}));
}
