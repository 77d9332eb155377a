// The dead letters of a group, and the buttons that retry or drop them.

import {get, post, remove} from "./api.js";
import {confirmChange, reasonOf} from "./confirm.js";
import {badge, card, h, levels, link, notice, soft, table} from "./dom.js";
import {ago, count, plural} from "./format.js";

const shown = 20;

const lettersPath = (name) => `dead-letters/${encodeURIComponent(name)}`;

// A group goes on counting the letters that have expired, so that an operator sees the loss.
const lost = (missing, waiting) => `${count(missing)} of ${plural(waiting, "dead letter")} can't be found any more`;
const lossAdvice = "If they have expired, let retention keep dead letters longer.";
const countAdvice = "To stop counting them, retry any others, and then drop all.";

// lettersCard lists the letters after an ID, oldest first. A caller that may not use the group sees only their number.
export async function lettersCard({name, members, dead_letters}, after, mayChange, signal) {
  if (!dead_letters?.waiting) return null;
  const {waiting, total, retrying} = dead_letters;
  const about = `The group has given up on these messages: ${count(waiting)} waiting, ${count(total)} in total.`;
  if (!mayChange) return card("Dead letters", about);

  const page = await get(lettersPath(name), {limit: shown, after},
    signal).catch((error) => (error.status === 403 ? error : Promise.reject(error)));
  if (page instanceof Error) return card("Dead letters", `${about} You can't list them. ${reasonOf(page)}.`);

  const beingHandled = retrying && members.length > 0; // the count can then be older than the list
  const missing = after || page.more || beingHandled ? 0 : waiting - page.letters.length;
  const progress = beingHandled ? " A retry is under way." : " A retry waits for a member: start one.";
  const buttons = (letter) => h("div.buttons",
    h("button", {disabled: letter?.due, onclick: () => askToRetry(name, letter)}, letter ? "Retry…" : "Retry all…"),
    h("button.risky", {onclick: () => askToDrop(name, letter)}, letter ? "Drop…" : "Drop all…"));
  const original = ({topic, seq}) =>
    (topic ? h("a", {href: link("messages", {filter: topic, from: seq})}, `#${seq}`) : soft(`#${seq}`));
  const turn = (label, letters) => h("a", {href: link("consumers", {group: name, letters})}, label);
  return card("Dead letters", about + (retrying && missing < waiting ? progress : ""),
    missing > 0 && notice("warn", `${lost(missing, waiting)}. ${lossAdvice} ${countAdvice}`),
    page.letters.length > 0 &&
      table(
        [
          {title: "Message", cell: ({input}) => [h("div.topic", levels(input.topic)), original(input)]},
          {title: "Reason", kind: "wide", cell: ({due, reason}) => [due && [badge("plain", "Due"), " "], reason]},
          {title: "Failed", kind: "number.minor", cell: (letter) => ago(letter.time)},
          {title: "Change", cell: buttons},
        ],
        page.letters),
    (after || page.more) &&
      h("div.buttons", after && turn("Oldest letters"), page.more && turn("Newer letters", page.letters.at(-1).id)),
    buttons());
}

// select looks up one letter, or all if there is none, because the card may be a few seconds old. "expected" is the
// number of letters that a change should find, and "first" is the oldest that is left.
async function select(name, letter) {
  const {members, dead_letters} = await get(`groups/${encodeURIComponent(name)}`);
  const {letters: [first]} = await get(lettersPath(name), {limit: 1, after: letter && letter.id - 1});
  if (letter) {
    const what = `message #${letter.input.seq}`;
    if (first?.id !== letter.id) throw new Error(`${what} no longer waits: it was retried or dropped, or has expired`);
    return {members, first, what, expected: 1, request: {id: letter.id}};
  }

  const {waiting, end} = dead_letters ?? {};
  if (!waiting) throw new Error("no dead letter waits any more");
  return {members, first, what: plural(waiting, "dead letter"), expected: waiting, request: {through: end}};
}

// outcome is green only if a change has found all letters.
const outcome = (report, found, expected) => found >= expected
  ? report
  : notice("warn", h("strong", lost(expected - found, expected)),
      " They have expired, or were deleted, retried or dropped meanwhile. ", found > 0 && report);

function askToRetry(name, letter) {
  async function preview() {
    const {members, first, what, expected, request} = await select(name, letter);
    if (!first) throw new Error(`${lost(expected, expected)}. ${lossAdvice} ${countAdvice}`);
    if (letter && first.due) throw new Error(`${what} is due for a retry already`);

    const idle = members.length === 0 && "No member is connected, so the retry waits until you start one.";
    return {
      effects: [
        idle && notice("warn", idle),
        `The members will handle ${what} again, after later messages of the same topics. No other reader is affected.`,
        "A message that fails again becomes a new dead letter.",
      ],
      basis: letter?.id,
      async run() {
        const {letters} = await post(`retry/${encodeURIComponent(name)}`, request);
        return outcome([`The members will retry ${plural(letters, "dead letter")}. `, idle], letters, expected);
      },
    };
  }
  confirmChange({title: `Retry: ${name}`, action: "Retry", preview});
}

function askToDrop(name, letter) {
  async function preview() {
    const {what, expected, request} = await select(name, letter);
    return {
      effects: [
        h("strong", `The group will never handle ${what}.`),
        "The copies stay in the dead-letter topic, until they expire.",
        !letter && "The group also stops counting those that have expired.",
      ],
      basis: letter?.id,
      async run() {
        const {letters} = await remove(lettersPath(name), request);
        return outcome(`The group has dropped ${plural(letters, "dead letter")}.`, letters, expected);
      },
    };
  }
  confirmChange({title: `Drop: ${name}`, action: "Drop", typed: "drop", preview});
}
