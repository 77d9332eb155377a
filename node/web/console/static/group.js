// One group on the Consumers page: its lag, members and slots.

import {get} from "./api.js";
import {badge, card, empty, h, link, notice, soft, table, tiles, update} from "./dom.js";
import {ago, compact, count, duration, plural, sum} from "./format.js";
import {keepFresh, loading} from "./freshness.js";
import {changesCard, mayChange} from "./groupchanges.js";
import {age, history, record, risk, stateOf, states, trend, waiting, waits} from "./lag.js";
import {lettersCard} from "./letters.js";
import {plot} from "./plot.js";

const fewSlots = 8; // the table shows at most this many, unless the user asks for all
const numberedSlots = 32; // larger groups get squares without numbers

const rank = (state) => Object.keys(states).indexOf(state);
const byUrgency = (a, b) => rank(a.state) - rank(b.state);

// load returns a group. Each slot gets its member. Each member gets its slots, and the worst of their states.
async function load(name, signal) {
  const group = await get(`groups/${encodeURIComponent(name)}`, {}, signal);
  const slots = group.slots.map((slot) => ({...slot, member: group.members.find((m) => m.id === slot.owner)}));
  const members = group.members.map((member) => {
    const own = member.slots.map((number) => slots[number]);
    return {...member, slots: own, state: own.toSorted(byUrgency)[0]?.state};
  });
  return {...group, slots, members, standbys: members.filter((m) => m.slots.length === 0).length};
}

export function groupPage(name, {parameters, caller, signal}) {
  const charts = [messageChart(signal), ageChart(signal)];
  const pictures = h("div.pair.watched", charts.map((chart) => chart.element)), details = h("div.stack");
  const summary = h("div.stack", loading());
  const rest = h("div.stack", {hidden: true}, pictures, details, changesCard(name, caller));
  const content = h("div.stack", summary, rest);
  const render = async () => {
    const group = await load(name, signal).catch((error) => (error.status === 404 ? null : Promise.reject(error)));
    rest.hidden = !group;
    if (!group) return card("No such group", null, empty("It was deleted, or it hasn't been created yet."));
    record([group]);
    pictures.hidden = !group.lag;
    charts.forEach((chart) => chart.draw(history(name)));
    const letters = await lettersCard(group, parameters.letters, mayChange(name, caller), signal);
    update(details, letters, memberCard(group), slotCard(group, parameters));
    return [heading(group), h("div.problems", verdict(group)), totals(group)];
  };
  return [
    h("nav.crumbs", {"aria-label": "Group"},
      h("ol", h("li", h("a", {href: link("consumers")}, "All consumers")),
        h("li", h("span", {"aria-current": "location"}, name)))),
    keepFresh(signal, content, async () => update(summary, await render())),
    content,
  ];
}

function lagChart(options, values, signal) {
  const {element, draw} = plot(options, signal);
  return {
    element: card(options.title, "Since you opened the Consumers page.", element),
    draw: (samples) => draw(samples.map((sample) => sample.time), [{name: "Lag", values: values(samples)}]),
  };
}

const messageChart = (signal) => lagChart({title: "Messages waiting", format: count, tick: compact},
  (samples) => samples.map((sample) => sample.messages), signal);

// ageChart counts in the largest unit that fits, so that its axis has round numbers.
function ageChart(signal) {
  let size = 1, unit = "s";
  const values = (samples) => {
    const highest = Math.max(...samples.map((sample) => sample.seconds));
    [size, unit] = [[86400, "d"], [3600, "h"], [60, "min"]].find(([size]) => highest >= 2 * size) ?? [1, "s"];
    return samples.map(({seconds}) => seconds && seconds / size);
  };
  return lagChart({title: "Oldest has waited", format: (n) => duration(n * size), tick: (n) => `${compact(n)} ${unit}`},
    values, signal);
}

function heading({filters, slots, key_levels}) {
  const listed =
    filters.slice(0, 10).map((filter, i) => [i > 0 && ", ", h("a.topic", {href: link("messages", {filter})}, filter)]);
  const key = key_levels > 0
    ? `Topics with the same first ${key_levels > 1 ? `${key_levels} levels` : "level"} share a slot.`
                                                   : "Each topic belongs to one slot.";
  return h("p.about", "It reads ", listed, filters.length > 10 && ` and ${count(filters.length - 10)} more`, ". ",
    slots.length > 1 ? `Its members divide ${slots.length} slots. ${key}`
                     : "It has one slot, so one member works at a time.");
}

// verdict says what is wrong with a group, and what to do.
function verdict(group) {
  const {state, lag, lag_error, slots, members} = group, danger = risk(lag);
  const say = (tone, title, ...advice) => notice(tone, h("strong", title), " ", advice);
  const scale = members.length < slots.length ? "If the lag keeps growing, start more members."
                                              : "Each slot has its own member, so more members wouldn't help.";
  const advice = {
    stuck: () => (slots.some((slot) => slot.failure) ? failureAdvice(group) : stuckAdvice(group)),
    stopped: () => "No member is connected. Start one, and it continues at the stored position.",
    dead_letters: () => "The group has given up on messages. Fix the cause and retry its dead letters, or drop them.",
    behind: () => `The members are working, but the oldest message has waited for ${age(lag)}. ${scale}`,
    unknown: () => (members.length > 0 ? "Members are connected." : "No member is connected."),
    idle: () => "No member is connected, and no message waits.",
    ok: () => "The members keep up: no message has waited for a minute.",
  }[state]();
  return [
    danger &&
      say(danger.tone, danger.label, danger.advice, " ",
        h("a", {href: link("operate", {part: "retention"})}, "See the policies")),
    say(states[state].tone, states[state].label, advice,
      lag_error && ` The node can't show you the lag: ${lag_error.replace(/^denied: /, "")}.`),
  ];
}

// failureAdvice describes the oldest failure that a member has reported.
function failureAdvice(group) {
  const blocked = group.slots.filter((slot) => slot.failure).sort((a, b) => a.failure.seq - b.failure.seq),
        [{number, failure}] = blocked;
  return [
    `Slot ${number} is blocked by ${failure.gap ? "a gap" : `#${failure.seq}`}`,
    failure.topic && ` of ${failure.topic}`,
    failure.reason && `: ${failure.reason}`,
    ". ",
    blocked.length > 1 && `${count(blocked.length)} slots are blocked. `,
    "Fix the cause, or skip it below. ",
    !failure.gap && h("a", {href: nextMessage(group, blocked[0])}, "See the message"),
  ];
}

function stuckAdvice(group) {
  const stuck = group.slots.filter((slot) => slot.state === "stuck")
                  .sort((a, b) => b.lag.stalled_seconds - a.lag.stalled_seconds),
        [worst] = stuck;
  return [
    group.slots.length > 1 ? `Slot ${worst.number}` : "The position",
    ` hasn't moved for ${duration(worst.lag.stalled_seconds)}`,
    stuck.length > 1 ? `, and ${plural(stuck.length - 1, "more slot")} ${stuck.length > 2 ? "are" : "is"} stuck. `
                     : ". ",
    worst.member
      ? `The member ${nameOf(worst.member)} hangs, or keeps failing at a message. Check its log, or restart it. `
      : "No member has leased it. Check the members' logs. ",
    stuck.length > 1 ? "One message can block all slots of a member. The table of slots has the next message of each."
                     : worst.lag.oldest_seq > 0 && h("a", {href: nextMessage(group, worst)}, "See the next message"),
  ];
}

const nameOf = (member) => member.name || member.id;

// nextSeq is the message that holds up a slot, or else the oldest one that waits.
const nextSeq = ({failure, lag}) => (failure && !failure.gap ? failure.seq : lag?.oldest_seq);

// nextMessage links to that message. The Messages page takes one filter, so the link has the
// smallest subtree that covers all filters of the group.
function nextMessage({filters}, slot) {
  if (slot.failure?.topic && !slot.failure.gap) filters = [slot.failure.topic]; // a narrow token can read that
  const all = filters.map((filter) => filter.split("/"));
  const differs = all[0].findIndex((level, i) => all.some((other) => other[i] !== level));
  const filter =
    filters.length === 1 ? filters[0] : [...all[0].slice(0, differs < 0 ? undefined : differs), "**"].join("/");
  return link("messages", {filter, from: nextSeq(slot)});
}

function totals({name, state, lag, slots, members, standbys}) {
  const moved = slots.map((slot) => slot.moved).filter(Boolean).sort((a, b) => new Date(a) - new Date(b)).at(-1);
  return tiles(
    ["Messages waiting", waiting(lag), waits(lag) && state !== "ok" && trend({name, state})],
    ["Oldest has waited", age(lag)],
    ["Members", count(members.length), standbys > 0 && `including ${plural(standbys, "standby")}`],
    ["Last progress", moved ? ago(moved) : "never", slots.length > 1 && "in any slot"],
  );
}

function memberCard({members, slots}) {
  if (members.length === 0) return null;
  const square = ({number, state}) => h(`span.slot.${states[state].tone}`,
    {title: `Slot ${number}: ${states[state].label}`}, slots.length <= numberedSlots && number);
  const own = (m) => (m.slots.length === 0
      ? soft(
          m.differs ? "none: it asks for other filters or key levels" : "none: it takes over if another member leaves")
      : [
          slots.length > numberedSlots && soft(`${m.slots.length} of ${slots.length}`),
          h("div.slots", {role: "img", "aria-label": `Slots ${m.slots.map((slot) => slot.number).join(", ")}`},
            m.slots.map(square)),
        ]);
  const backlog = (m) => (m.slots.length === 0 ? soft("–") : waiting(m.slots[0].lag && {
    messages: Object.fromEntries(
      ["estimate", "low", "high"].map((key) => [key, sum(m.slots, (slot) => slot.lag.messages?.[key] ?? 0)])),
  }));
  const working = members.filter((m) => m.state).sort(byUrgency);
  return card("Members", null,
    table(
      [
        {
          title: "Member",
          cell: (m) => [h("div", h("strong", nameOf(m))), soft(`on ${m.node_id}, joined ${ago(m.joined)}`)]
        },
        {title: "State", cell: (m) => (m.state ? stateOf(m.state) : badge("plain", "Standby"))},
        {title: "Messages waiting", kind: "number", cell: backlog},
        {title: "Slots", kind: "wide", cell: own},
      ],
      [...working, ...members.filter((m) => !m.state)]));
}

function slotCard(group, parameters) {
  const sorted = group.slots.toSorted(byUrgency),
        troubled = sorted.filter((slot) => states[slot.state].tone !== "good").length;
  const shown = parameters.slots === "all" || sorted.length <= fewSlots
    ? sorted
    : sorted.slice(0, Math.min(troubled + 2, fewSlots));
  const next = (slot) =>
    (nextSeq(slot) > 0 ? h("a", {href: nextMessage(group, slot)}, `#${nextSeq(slot)}`) : soft("–"));
  return card("Slots", "Each slot has its own position, and at most one member works on it.",
    table(
      [
        {title: "Slot", cell: (slot) => h("div.buttons", h("strong", `Slot ${slot.number}`), stateOf(slot.state))},
        {title: "Member", cell: (slot) => (slot.member ? nameOf(slot.member) : soft("none"))},
        {title: "Messages waiting", kind: "number", cell: (slot) => waiting(slot.lag)},
        {title: "Oldest has waited", kind: "number", cell: (slot) => age(slot.lag)},
        {title: "Next message", kind: "number", cell: next},
        {title: "Position", kind: "number.minor", cell: (slot) => (slot.seq > 0 ? `#${slot.seq}` : "start")},
        {title: "Moved", kind: "number.minor", cell: (slot) => (slot.moved ? ago(slot.moved) : soft("never"))},
      ],
      shown),
    shown.length < sorted.length &&
      h("p.about", `${shown.length} of ${sorted.length}, those with problems first. `,
        h("a", {href: link("consumers", {...parameters, slots: "all"})}, "Show all")));
}
