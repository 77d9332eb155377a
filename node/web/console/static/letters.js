// The dead letters of a group, and the buttons that retry or drop them.

import {get, post, remove} from "./api.js";
import {confirmChange} from "./confirm.js";
import {card, h, levels, link, soft, table} from "./dom.js";
import {ago, count, plural} from "./format.js";

const shown = 20;

// lettersCard lists the letters after an ID, oldest first. A caller that may not use the group sees only their number.
export async function lettersCard({name, dead_letters}, after, mayChange, signal) {
  if (!dead_letters?.waiting) return null;
  const {waiting, total, end, retrying} = dead_letters, all = plural(waiting, "dead letter");
  const about = `The group has given up on these messages: ${count(waiting)} waiting, ${count(total)} in ` +
    `total.${retrying ? " A retry is under way." : ""}`;
  const page = mayChange &&
    await get(`dead-letters/${encodeURIComponent(name)}`, {limit: shown, after}, signal)
      .catch((error) => (error.status === 403 ? null : Promise.reject(error)));
  if (!page) return card("Dead letters", about);
  const buttons = (selection, what, suffix) =>
    h("div.buttons", h("button", {onclick: () => askToRetry(name, selection, what)}, `Retry${suffix}…`),
      h("button.risky", {onclick: () => askToDrop(name, selection, what)}, `Drop${suffix}…`));
  const original = ({topic, seq}) =>
    (topic ? h("a", {href: link("messages", {filter: topic, from: seq})}, `#${seq}`) : soft(`#${seq}`));
  const turn = (label, letters) => h("a", {href: link("consumers", {group: name, letters})}, label);
  return card("Dead letters", about,
    table(
      [
        {title: "Message", cell: ({input}) => [h("div.topic", levels(input.topic)), original(input)]},
        {title: "Reason", kind: "wide", cell: (letter) => letter.reason},
        {title: "Failed", kind: "number.minor", cell: (letter) => ago(letter.time)},
        {title: "Change", cell: ({id, input}) => buttons({id}, `message #${input.seq}`, "")},
      ],
      page.letters),
    (after || page.more) &&
      h("div.buttons", after && turn("Oldest letters"), page.more && turn("Newer letters", page.letters.at(-1).id)),
    buttons({through: end}, all, " all"));
}

function askToRetry(name, selection, what) {
  const effects = [
    `The members will handle ${what} again, after later messages of the same topics. No other reader is affected.`,
    "A message that fails again becomes a new dead letter.",
  ];
  const run = () => post(`retry/${encodeURIComponent(name)}`,
    selection).then(({letters}) => `The members will retry ${plural(letters, "dead letter")}.`);
  confirmChange({title: `Retry: ${name}`, action: "Retry", preview: () => ({effects, run})});
}

function askToDrop(name, selection, what) {
  const effects = [h("strong", `The group will never handle ${what}.`), "The copies stay in the dead-letter topic."];
  const run = () => remove(`dead-letters/${encodeURIComponent(name)}`,
    selection).then(({letters}) => `The group has dropped ${plural(letters, "dead letter")}.`);
  confirmChange({title: `Drop: ${name}`, action: "Drop", typed: "drop", preview: () => ({effects, run})});
}
