// The search on the Messages page. Each kind of search becomes a condition, which the node evaluates; see
// docs/reference/search.md.

import {field, select, textInput} from "./dom.js";

// A string of JSON is also a string of CEL.
const quote = JSON.stringify;

// contains returns the condition that a variable has a text, ignoring case.
export const contains = (variable, text) =>
  `${variable}.matches(${quote(`(?i)${text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")}`)})`;

function hasHeader(text) {
  const [, key, value] = text.match(/^([^=]*)(?:=(.*))?$/s);
  const present = `${quote(key)} in headers`;
  return value === undefined ? present : `${present} && headers[${quote(key)}] == ${quote(value)}`;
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

// condition returns the parameter "where" for the parameters "search" and "by" of the page.
export const condition = (parameters) => parameters.search && kinds[kindOf(parameters)].condition(parameters.search);

export function searchFields(parameters) {
  const text = textInput("search", parameters.search, kinds[kindOf(parameters)].example);
  const labels = Object.fromEntries(Object.entries(kinds).map(([kind, {label}]) => [kind, label]));
  const onchange = ({target}) => (text.placeholder = kinds[target.value].example);
  return [
    field("Search for", select({id: "by", name: "by", onchange}, labels, kindOf(parameters))), field("Search", text)
  ];
}
