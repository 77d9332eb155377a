// Elements, and the parts that all pages share. Strings only ever become text nodes, so data can't turn into markup.

import {capital, withoutRpcNoise} from "./format.js";

// h creates an element: h("a.button", {href}, "text"). The attributes are optional. Children can be nested lists, and
// null, undefined, false and "" are left out.
export const h = (selector, ...children) => createElement("http://www.w3.org/1999/xhtml", selector, children);

// svg is like h, for the elements of a drawing.
export const svg = (selector, ...children) => createElement("http://www.w3.org/2000/svg", selector, children);

function createElement(namespace, selector, children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElementNS(namespace, tag);
  element.classList.add(...classes.filter(Boolean));
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  for (const [name, value] of Object.entries(attributes)) {
    if (name === "style")
      Object.entries(value).forEach(([key, text]) => element.style.setProperty(key, text));
    else if (name.startsWith("on"))
      element[name] = value;
    else if (value != null && value !== false)
      element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child != null && child !== false && child !== ""));
  return element;
}

// update gives an element new children. It changes only what differs, so the focus and the selection survive a refresh.
export function update(element, ...children) {
  patchChildren(element, h("div", ...children));
}

function patchChildren(old, fresh) {
  const wanted = [...fresh.childNodes];
  while (old.childNodes.length > wanted.length) old.lastChild.remove();
  wanted.forEach((child, i) => (old.childNodes[i] ? patch(old.childNodes[i], child) : old.append(child)));
}

function patch(old, fresh) {
  if (old.nodeName !== fresh.nodeName) return old.replaceWith(fresh);
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const {name, value} of fresh.attributes) {
    if (name === "style")
      old.style.cssText = value; // the content security policy forbids setting the attribute
    else if (old.getAttribute(name) !== value)
      old.setAttribute(name, value);
  }
  old.onclick = fresh.onclick;
  old.onchange = fresh.onchange;
  patchChildren(old, fresh);
}

// query encodes the parameters that have a value, with a leading "?". A list repeats its parameter.
export function query(parameters = {}) {
  const pairs = Object.entries(parameters).flatMap(([name, values]) => [values].flat().map((value) => [name, value]));
  const text = new URLSearchParams(pairs.filter(([, value]) => value != null && value !== "")).toString();
  return text && `?${text}`;
}

// link returns the URL of a page of the console. The URL's parameters determine everything that the page shows.
export const link = (page, parameters) => `#${page}${query(parameters)}`;

export const card = (title, about, ...children) =>
  h("section.card", h("h2", title), about && h("p.about", about), children);

// A tone is "good", "warn", "bad" or "plain".
export const badge = (tone, text) => h(`span.badge.${tone}`, text);
export const notice = (tone, ...children) => h(`div.notice.${tone}`, {role: tone === "bad" && "alert"}, children);

// needsReload reports whether a read can never continue, because the cluster was created anew or has lost messages.
export const needsReload = (error) => ["OTHER_CLUSTER", "POSITION_LOST"].includes(error.code);

export const failure = (error) => notice("bad", capital(withoutRpcNoise(error.message).replace(/^denied: /, "")),
  needsReload(error) && ". Reload the page to see the messages that the cluster has now.");

// levels prepares a topic or a filter for a table. If its column is narrow, the name breaks after a slash, and not in
// the middle of a word. A level of more than 24 characters may break anywhere, so that the table still fits the page.
export function levels(name) {
  const unbroken = (level) => (level.length > 24 ? level : h("span.unbroken", level));
  return name.split(/(?<=\/)/).map((level) => [unbroken(level), h("wbr")]);
}

// levelList is like levels, for several names with commas between them. A name that could pass for two gets quotes.
export const levelList = (names) =>
  names.map((name) => (/[,\s]/.test(name) ? `“${name}”` : name))
    .map((name, i) => (i < names.length - 1 ? [levels(`${name},`), " "] : levels(name)));

export const soft = (...children) => h("span.soft", children);
export const empty = (...children) => h("p.empty", children);
export const field = (label, control) => h("label.field", h("span", label), control);
export const meter = (share) => h("span.meter", {style: {"--share": Math.min(share, 1)}});

const verbatim = {
  autocomplete: "off",
  autocapitalize: "off",
  spellcheck: "false"
};
export const textInput = (name, value, placeholder, more) =>
  h("input", {id: name, name, value, placeholder, ...verbatim, ...more});

// typedName returns the name in a typed or pasted text, without the spaces and the quotes around it. To keep spaces at
// its ends, put a name in quotes, as typeable does.
export const typedName = (text) => text.trim().replace(/^(?:"(.*)"|'(.*)'|“(.*)”)$/, "$1$2$3");
export const typeable = (name) => (typedName(name) === name ? name : `"${name}"`);

// nameInput is a textInput for a topic, a filter or a token. Its form applies typedName.
export const nameInput = (name, value, placeholder, more) =>
  textInput(name, typeable(value ?? ""), placeholder, {"data-name": true, ...more});

export const textArea = (name, rows, placeholder) => h("textarea", {id: name, name, rows, placeholder, ...verbatim});

// select creates a drop-down list. The argument options maps each value to its label.
export const select = (attributes, options, chosen) => h("select", attributes,
  Object.entries(options).map(([value, label]) => h("option", {value, selected: value === chosen}, label)));

// form creates a form. When the user submits it, the function submit receives the values of the fields. Those of one
// line are trimmed. If submit fails, the form shows the error.
export function form(submit, ...children) {
  const trouble = h("div.trouble");
  const clean = ([name, text]) => {
    const control = element.elements[name];
    return [name, "name" in control.dataset ? typedName(text) : control.matches("input") ? text.trim() : text];
  };
  const onsubmit = async (event) => {
    event.preventDefault();
    update(trouble);
    try {
      await submit(Object.fromEntries([...new FormData(element)].map(clean)));
    } catch (error) {
      update(trouble, failure(error));
    }
  };
  const element = h("form.row", {onsubmit}, children, trouble);
  return element;
}

// tiles shows a few large figures. Each is [label, value, remark].
export const tiles = (...figures) => h("dl.tiles", figures.map(([label, value,
  remark]) => h("div", h("dt", label), h("dd.figure", value), remark && h("dd.soft", remark))));

// table shows a row for each item. A column has a title, a function cell(item), and optionally a kind: "number" aligns
// it right, "minor" hides it on a phone, "wide" gets much room, "text" gets a whole line on a phone, and "actions" is
// for buttons. A column can also have the fields "head", which replaces the title in the header, and "sorted", which
// sets aria-sort. On a phone, each row becomes a block of labelled values, unless the table's kind is "compact".
export function table(columns, items, kind = "stacked") {
  const head = (c) => h(`th.${c.kind ?? ""}`, {scope: "col", "aria-sort": c.sorted}, c.head ?? c.title);
  const row = (item) => h("tr", columns.map((c) => h(`td.${c.kind ?? ""}`, {"data-title": c.title}, c.cell(item))));
  return h(`table.${kind}`, h("thead", h("tr", columns.map(head))), h("tbody", items.map(row)));
}

// crumbs shows breadcrumbs from the root of the topic tree to a name. target(prefix) returns the attributes of a step's
// link.
export function crumbs(name, target) {
  const parts = name ? name.split("/") : [];
  const step = (label, depth) => {
    const attributes = {
      ...target(parts.slice(0, depth).join("/")),
      "aria-current": depth === parts.length && "location"
    };
    return h("li", h("a", attributes, label));
  };
  return h("nav.crumbs", {"aria-label": "Subtree"}, h("ol", ["All topics", ...parts].map(step)));
}

// download saves bytes or a blob as a file.
export function download(content, name) {
  const href = URL.createObjectURL(new Blob([content], {type: "application/octet-stream"}));
  h("a", {href, download: name}).click();
  URL.revokeObjectURL(href);
}
