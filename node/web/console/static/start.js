// The form that chooses a filter and a start, on the pages Messages and Recovery. A seek uses its fields for the start.

import {get, parse} from "./api.js";
import {field, form, h, link, nameInput, notice, select, textInput} from "./dom.js";
import {timestamp, zoneName} from "./format.js";

const pastStarts = {
  first: "The beginning",
  "-5m": "5 minutes ago",
  "-1h": "An hour ago",
  "-1d": "A day ago",
  time: "A time…",
  seq: "A sequence number…"
};

// startForm returns a form that reopens the page with the filter and the start that the user chooses. The option "from"
// is the current start, and "more" has additional choices for it. The option "fields" has the fields of a search.
export function startForm({page, action, filter, from, more = {}, fields}) {
  const submit = async (values) => {
    const address = link(page, {
      filter: values.filter || "**",
      from: await chosenStart(values),
      search: values.search,
      by: values.search && values.by,
      errors: values.search && values.errors !== "fail" ? values.errors : null
    });
    if (location.hash === address)
      dispatchEvent(new Event("hashchange"));
    else
      location.hash = address;
  };
  return form(submit, field("Filter", nameInput("filter", filter, "a/b, a/b/** or a/*/c")),
    startFields("Start", from, more), fields && h("div.break"), fields, h("button.primary", {id: "go"}, action));
}

// subtreeHint returns an element that speaks up if the filter of a page is a name with topics below it. People expect
// the name to include those, as a directory does.
export function subtreeHint(page, parameters, signal) {
  const {filter} = parameters, hint = h("div");
  const show = ({topics}) => topics.length > 0 &&
    hint.append(notice("plain", h("span.topic", filter), " doesn't match the topics below it. To include them, use ",
      h("a.topic", {href: link(page, {...parameters, filter: `${filter}/**`})}, `${filter}/**`), "."));
  if (filter && !filter.includes("*")) // the token may lack the right to the subtree
    get("topics", {filter: `${filter}/*/**`, limit: 1}, signal).then(show, () => {});
  return hint;
}

// chosenStart turns the values of startFields into the parameter "from".
export async function chosenStart({start, time, seq}) {
  if (start === "time") return parse("time", time, "Time");
  return start === "seq" ? String(await parseSeq(seq, "Sequence number")) : start;
}

// parseSeq also accepts a seq as the console shows it: #123.
export async function parseSeq(text, label) {
  const seq = await parse("count", text.replace(/^#/, ""), label);
  if (seq === 0) throw new Error(`${label} “${text}”: want a number from 1`);
  return seq;
}

// timeInput is a field for a time in the chosen zone, or for any other time or age that the node can parse.
export const timeInput = (name, value) => textInput(name, value, "2026-01-31 09:00 or -2h", {size: 24});

// startFields returns the fields of a form that choose a start.
export function startFields(label, from, more) {
  const choices = {...more, ...pastStarts};
  const isTime = /^\d{4}-/.test(from), isSeq = /^\d+$/.test(from), kind = isTime ? "time" : isSeq ? "seq" : from;
  if (!Object.hasOwn(choices, kind)) choices[kind] = kind;
  const exact = {
    time: timeInput("time", isTime && Date.parse(from) ? timestamp(from) : timestamp(Date.now()).slice(0, 19)),
    seq: textInput("seq", isSeq ? from : 1, "", {inputmode: "numeric"}),
  };
  const fields = {time: field(`Time (${zoneName()})`, exact.time), seq: field("Sequence number", exact.seq)};
  const reveal = (kind) => {
    for (const name in exact) [fields[name].hidden, exact[name].required] = [name !== kind, name === kind];
  };
  reveal(kind);
  const choice = select({id: "start", name: "start", onchange: (event) => reveal(event.target.value)}, choices, kind);
  return [field(label, choice), fields.time, fields.seq];
}
