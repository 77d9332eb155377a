// The dead letters of a group, and the buttons that retry or drop them.

import {get, post, remove} from "./api.js";
import {confirmChange} from "./confirm.js";
import {card, h, levels, soft, table} from "./dom.js";
import {ago, count, plural} from "./format.js";

const shown = 10;

// lettersCard lists the oldest letters. A caller that may not use the group sees only their number.
export async function lettersCard({name, dead_letters}, mayChange, signal) {
  if (!dead_letters?.waiting) return null;
  const {waiting, total, end, retrying} = dead_letters, all = plural(waiting, "dead letter");
  const about = `The group has given up on these messages: ${count(waiting)} waiting, ${count(total)} in ` +
    `total.${retrying ? " A retry is under way." : ""}`;
  const page = mayChange &&
    await get(`dead-letters/${encodeURIComponent(name)}`, {limit: shown}, signal)
      .catch((error) => (error.status === 403 ? null : Promise.reject(error)));
  if (!page) return card("Dead letters", about);
  const buttons = (selection, what, suffix) =>
    h("div.buttons", h("button", {onclick: () => askToRetry(name, selection, what)}, `Retry${suffix}…`),
      h("button.risky", {onclick: () => askToDrop(name, selection, what)}, `Drop${suffix}…`));
  return card("Dead letters", about,
    table(
      [
        {title: "Message", cell: ({input}) => [h("div.topic", levels(input.topic)), soft(`#${input.seq}`)]},
        {title: "Reason", kind: "wide", cell: (letter) => letter.reason},
        {title: "Failed", kind: "number.minor", cell: (letter) => ago(letter.time)},
        {title: "Change", cell: ({id, input}) => buttons({id}, `message #${input.seq}`, "")},
      ],
      page.letters),
    page.more && h("p.about", "These are the oldest. chorale groups dead-letters lists all."),
    buttons({through: end}, all, " all"));
}

function askToRetry(name, selection, what) {
  confirmChange({
    title: `Retry: ${name}`,
    action: "Retry",
    consequences: async () => [`The members will handle ${what} again, ` +
        "after later messages of the same topics. No other reader is affected.",
      "A message that fails again becomes a new dead letter.",
  ],
    run: () => post(`retry/${encodeURIComponent(name)}`, selection)
                 .then((response) => response.json())
                 .then(({letters}) => `The members will retry ${plural(letters, "dead letter")}.`),
  });
}

function askToDrop(name, selection, what) {
  confirmChange({
    title: `Drop: ${name}`,
    action: "Drop",
    typed: "drop",
    consequences:
      async () => [h("strong", `The group will never handle ${what}.`), "The copies stay in the dead-letter topic."],
    run: () => remove(`dead-letters/${encodeURIComponent(name)}`, selection)
                 .then((response) => response.json())
                 .then(({letters}) => `The group has dropped ${plural(letters, "dead letter")}.`),
  });
}
