// The search on the Messages page. Each kind of search becomes a condition, which the node evaluates; see
// docs/how-to/reading.md.

import {failure, field, h, link, notice, select, textInput} from "./dom.js";
import {capital} from "./format.js";

// A string of JSON is also a string of CEL.
const quote = JSON.stringify;

// contains returns the condition that a variable has a text, as the console would show it, in any case.
export const contains = (variable, text) => `${variable}.mentions(${quote(text)})`;

// hasHeader accepts KEY, KEY=VALUE and KEY: VALUE, with or without spaces. Keys and values can have these signs too, so
// the condition allows each reading of the text.
function hasHeader(text) {
  const forms = [/^(.*?)=(.*)$/s, /^(.*?)\s*=\s*(.*)$/s, /^(.*?)\s*:\s*(.*)$/s, /^(.*?):?\s+(.*)$/s];
  const pairs = forms.map((form) => text.match(form)).filter(Boolean);
  const readings = pairs.map(([, key, value]) => `headers.includes(${quote(key)}, ${quote(value)})`);
  return [`${quote(text)} in headers`, ...new Set(readings)].join(" || ");
}

const kinds = {
  payload:
    {label: "Text in the payload", example: "any text, in any case", condition: (text) => contains("payload", text)},
  header: {label: "A header", example: "KEY=VALUE, or only KEY", condition: hasHeader},
  publisher:
    {label: "The publisher", example: "such as token:7:shop", condition: (text) => `publisher == ${quote(text)}`},
  cel: {label: "A condition in CEL", example: 'json.total > 100 && headers.type == "paid"', condition: (text) => text},
};

const kindOf = ({by}) => (Object.hasOwn(kinds, by) ? by : "payload");

// unjudged has the choices for a message that a condition can't judge, such as one that isn't JSON.
const unjudged = {
  fail: "Stop the search",
  skip: "Leave it out",
  match: "Show it"
};

// searchParameters returns the parameters of a subscription for the parameters "search", "by" and "errors" of the page.
export function searchParameters(parameters) {
  const {search, errors} = parameters;
  return search ? {where: kinds[kindOf(parameters)].condition(search), where_errors: errors} : {};
}

// searchFailure shows the error of a subscription. If a search has stopped at a message, it offers to go past it.
export function searchFailure(error) {
  if (error.code !== "WHERE_FAILED") return failure(error);
  const parameters = Object.fromEntries(new URLSearchParams(location.hash.replace(/^[^?]*/, "")));
  const choice = (errors, label) => h("a", {href: link("messages", {...parameters, errors})}, label);
  return notice("bad", capital(error.message),
    h("div.buttons", choice("skip", "Leave such messages out"), choice("match", "Show such messages")));
}

export function searchFields(parameters) {
  const text = textInput("search", parameters.search, kinds[kindOf(parameters)].example);
  const labels = Object.fromEntries(Object.entries(kinds).map(([kind, {label}]) => [kind, label]));
  const errors = field("If it can't judge a message", select({name: "errors"}, unjudged, parameters.errors));
  errors.hidden = kindOf(parameters) !== "cel" && !parameters.errors;
  const onchange = ({target}) => {
    text.placeholder = kinds[target.value].example;
    if (target.value === "cel") errors.hidden = false;
  };
  return [
    field("Search for", select({id: "by", name: "by", onchange}, labels, kindOf(parameters))), field("Search", text),
    errors
  ];
}
