// The changes that an operator can make to a consumer group: skip, seek and delete.

import {get, parse, post, remove} from "./api.js";
import {confirmChange, missNotice, reasonOf, removalNotice, removed} from "./confirm.js";
import {card, field, form, h, notice, textInput} from "./dom.js";
import {plural, timestamp} from "./format.js";
import {messages, waits} from "./lag.js";
import {chosenStart, parseSeq, startFields} from "./start.js";

const load = (name) => get(`groups/${encodeURIComponent(name)}`);

// matches reports whether a filter matches a name.
function matches(filter, name) {
  if (filter.startsWith("*") && name.startsWith("_")) return false;
  const wanted = filter.split("/"), levels = name.split("/"), subtree = wanted.at(-1) === "**";
  if (subtree) wanted.pop();
  return (subtree ? levels.length >= wanted.length : levels.length === wanted.length) &&
    wanted.every((level, i) => level === "*" || level === levels[i]);
}

export const mayChange = (name, caller) => caller.operator || caller.writable.some((filter) => matches(filter, name));

export function changesCard(name, caller) {
  if (!mayChange(name, caller)) {
    return card(
      "Changes", "To change this group, you need a token that may publish to its name, and subscribe to its filters.");
  }
  return card("Changes",
    "Skip passes one message or gap. Seek moves all slots. Each change shows its consequences first.",
    h("div.toolbar",
      form((values) => askToSkip(name, values), field("Seq to skip", textInput("skipped", "", "what holds it up")),
        h("label.check", h("input", {type: "checkbox", name: "keep", checked: true}),
          "Keep it as a dead letter, if possible"),
        h("button", "Skip…"))),
    h("div.toolbar.ends",
      form((values) => askToSeek(name, values), startFields("Continue from", "-1h", {tip: "Now: skip all that wait"}),
        h("button", "Seek…")),
      h("button.risky", {onclick: () => askToDelete(name)}, "Delete group…")));
}

function askToSkip(name, {skipped, keep}) {
  const path = `skip/${encodeURIComponent(name)}`;
  async function preview() {
    const seq = skipped && await parseSeq(skipped, "Seq to skip");
    const {skip, topic, reason, duplicate, dead_letter_topic: root} = await get(path, {seq});
    const gap = skip.gap_through > 0, kept = Boolean(keep && root);
    const run = (report) => () =>
      post(path, {seq: skip.seq, gap, part: skip.part, dead_letter: kept || null}).then(report);
    if (skip.part === "batch") {
      const repeats = "Nothing is skipped yet. The group repeats the batch one message at a time, to find the bad one.";
      return {effects: [h("strong", repeats), `Reason: ${reason}`], run: run(() => notice("warn", repeats))};
    }

    const what = gap ? `the missing messages up to #${skip.gap_through}` : `#${skip.seq}${topic && ` of ${topic}`}`;
    const repeated = `nothing changes, because the group has already skipped ${what}`;
    if (duplicate) throw new Error(repeated);

    const fate = kept
      ? `The group will skip ${what}, and keep it as a dead letter below ${root}. You can retry it later.`
      : `The group will never handle ${what}.`;
    const report = ({duplicate, dead_letter_topic}) => duplicate
      ? missNotice(repeated)
      : `The group continues without ${what}.${dead_letter_topic ? " It is a dead letter now." : ""}`;
    return {
      effects: [
        keep && !kept && !gap && await whyNoLetter(path, skip.seq),
        h("strong", fate),
        reason && `Reason: ${reason}`,
        "Nothing else is skipped, and no output is repeated.",
      ],
      basis: gap ? skip.gap_through : undefined,
      drift: "Retention is still deleting messages. The group also skips those that expire before you confirm.",
      run: run(report),
    };
  }
  confirmChange({title: `Skip: ${name}`, action: "Skip", typed: "skip", preview});
}

// whyNoLetter asks the node for a skip that keeps the message, and returns its refusal as a notice.
async function whyNoLetter(path, seq) {
  const error = await get(path, {seq, dead_letter: true}).then(() => null, (error) => error);
  if (!error) throw new Error("the group has changed during the preview: try again");
  if (error.code !== "INVALID" && error.code !== "DENIED") throw error;
  return notice("warn", h("strong", "It can't become a dead letter"), ` ${reasonOf(error)}.`);
}

// fixedStart turns a start that moves with the clock or the stream into one that stays where the preview has it.
async function fixedStart(from) {
  if (from === "tip") return String((await get("status")).last_seq + 1);
  return from.startsWith("-") ? parse("time", from, "Time") : from;
}

function askToSeek(name, values) {
  const path = `seek/${encodeURIComponent(name)}`;
  async function preview() {
    const from = await fixedStart(await chosenStart(values));
    const start = from === "first" ? "the oldest message" : /^\d+$/.test(from) ? `message #${from}` : timestamp(from);
    const [{members}, {skipped, repeated}] = await Promise.all([load(name), get(path, {from})]);
    return {
      effects: [
        `The group will continue from ${start}.`,
        skipped.high > 0
          ? h("strong", `It will skip ${messages(skipped)} that it hasn't handled.`) : "It will skip no message.",
        repeated.high > 0
          ? [h("strong", `It will get ${messages(repeated)} from before its position.`),
            " If it has handled them, their outputs and other effects are repeated."]
          : "It will repeat no message.",
        members.length > 0 &&
          "Its members drop the work that they haven't committed, and continue at the new position.",
        "The slots lose their own positions, so a seek can't be undone. To pass one message or gap, use Skip.",
      ],
      run: () => post(path, {from}).then(() => `The group continues from ${start}.`),
    };
  }
  confirmChange({title: `Seek: ${name}`, action: "Seek", typed: "seek", preview});
}

function askToDelete(name) {
  async function preview() {
    const {members, lag, filters} = await load(name);
    return {
      effects: [
        members.length > 0 &&
          notice("warn", h("strong", `The group is in use by ${plural(members.length, "member")}`),
            " They will stop with an error."),
        "Its positions are deleted, and can't be restored. Its inputs and outputs stay.",
        waits(lag) && h("strong", `It hasn't handled ${messages(lag.messages)}.`),
        await removalNotice({group: name}),
      ],
      basis: [filters, members.length > 0],
      run: () => remove(`groups/${encodeURIComponent(name)}`).then(removed(`${name} was deleted.`)),
    };
  }
  confirmChange({title: `Delete: ${name}`, action: "Delete group", typed: "delete", preview});
}
