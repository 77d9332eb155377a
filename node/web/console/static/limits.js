// Forms that edit a set of limits, for retention policies, quotas and settings. They change only what the user has
// typed: an empty field keeps its limit, and so does a field that Edit has filled.
//
// A limit has the name of its field, a label, and a unit. The value 0 means no limit.

import {parse} from "./api.js";
import {field, h, textInput, typeable} from "./dom.js";
import {count, exactBytes, exactDuration} from "./format.js";

// A unit formats a value without rounding, so that the text parses to the same value.
const unitOf = (kind, format) => ({format, parse: (text, label) => parse(kind, text, label)});
export const sizes = unitOf("size", exactBytes);
export const counts = unitOf("count", count);
export const durations = unitOf("duration", exactDuration);

export const switches = {
  format: (on) => (on ? "on" : "off"),
  parse(text, label) {
    if (text !== "on" && text !== "off") throw new Error(`${label} “${text}”: want on or off`);
    return text === "on";
  }
};

export const limitText = ({unit}, value) => (value === 0 ? "no limit" : unit.format(value));

// limitFields returns the fields of the limits. The hidden one has what editLimits has put into the form.
export const limitFields =
  (limits) => [limits.map((limit) => field(limit.label, textInput(limit.name, "", limit.example ?? "unchanged"))),
    h("input", {type: "hidden", name: "loaded"}),
];

// editLimits fills a form with the values of the limits. "scope" has the other fields, which say whose they are.
export function editLimits(form, limits, scope, values) {
  const texts = Object.fromEntries(limits.map(({name, unit}) => [name, values[name] ? unit.format(values[name]) : ""]));
  for (const [name, text] of Object.entries({...scope, ...texts})) {
    form.elements[name].value = typeable(text);
    form.elements[name].dispatchEvent(new Event("change"));
  }
  form.elements.loaded.value = JSON.stringify({scope, texts});
  form.elements[limits[0].name].focus();
}

// clearLimits empties the fields after a change, so that the next one doesn't repeat it.
export function clearLimits(form, limits) {
  for (const {name} of [...limits, {name: "loaded"}]) form.elements[name].value = "";
}

// changedLimits compares the values of a form with the old limits. It returns those that differ, with the additional
// fields "before" and "after".
export async function changedLimits(limits, old, values) {
  const {scope = {}, texts = {}} = JSON.parse(values.loaded || "{}");
  const loaded = Object.entries(scope).every(([name, text]) => values[name] === text) ? texts : {};
  const changes = [];
  for (const limit of limits) {
    const text = values[limit.name], before = old[limit.name] ?? 0;
    if (!text || text === loaded[limit.name]) continue;
    const after = text === "0" || text === "no limit" ? 0 : await limit.unit.parse(text, limit.label);
    if (after !== before) changes.push({...limit, before, after});
  }
  return changes;
}

export const describeChange = (change) =>
  `${change.label}: from ${limitText(change, change.before)} to ${limitText(change, change.after)}.`;

// newValues returns the values after the changes, by name.
export const newValues = (changes) => Object.fromEntries(changes.map(({name, after}) => [name, after]));

// changeParameters returns the new values as parameters of a request. A duration has its unit in the value instead of
// the name.
export const changeParameters = (changes) => Object.fromEntries(changes.map(
  ({name, unit, after}) => (unit === durations ? [name.replace(/_seconds$/, ""), `${after}s`] : [name, after])));
