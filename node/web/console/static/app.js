// The entry point: it shows the page that the URL names.
//
// A page is a function that returns its elements. It receives the parameters from the URL, the caller's token, and a
// signal that is aborted when the user leaves the page.

import {clusterPage} from "./cluster.js";
import {consumersPage} from "./consumers.js";
import {h, notice} from "./dom.js";
import {banner} from "./freshness.js";
import {layoutPage} from "./layout.js";
import {messagesPage} from "./messages.js";
import {operatePage} from "./operate.js";
import {keepDrafts, keepScroll} from "./place.js";
import {recoveryPage} from "./recovery.js";
import {caller, manageSession} from "./session.js";
import {topicsPage} from "./topics.js";
import {zoneField} from "./zone.js";

const pages = new Map([
  ["#cluster", clusterPage],
  ["#topics", topicsPage],
  ["#messages", messagesPage],
  ["#consumers", consumersPage],
  ["#recovery", recoveryPage],
  ["#layout", layoutPage],
  ["#operate", operatePage],
]);

const needReading = ["#topics", "#messages", "#recovery"];
const cannotRead = () => notice("plain", "Your token operates the cluster, but it may not read any topic.");

let shown; // what the page is about; it stays the same if the user only sorts a list, or asks for more of it
let visit = new AbortController();

// show replaces the page. If the new page also has the focused control, that control keeps the focus. Otherwise the
// focus moves to the heading.
function show(title, build) {
  visit.abort();
  visit = new AbortController();
  const focused = document.activeElement.id, heading = h("h1", {tabindex: -1}, title);
  document.title = `${title} · Chorale`;
  document.querySelector("main").replaceChildren(banner,
    h("div.stack", h("div.toolbar", heading, caller && zoneField(() => keepDrafts(route))), build(visit.signal)));
  const target = document.getElementById(focused) ?? document.querySelector("[autofocus]") ?? heading;
  target.focus({preventScroll: true});
  if (target.type === "text") target.selectionStart = target.value.length;
}

function route() {
  if (!caller) return;
  const [, name, search] = location.hash.match(/^([^?]*)(.*)$/s);
  const known = pages.has(name) ? name : "#cluster";
  const tabs = [...document.querySelectorAll(".top nav a")], tab = tabs.find((a) => a.hash === known);
  const parameters = Object.fromEntries(new URLSearchParams(search));
  const subject =
    JSON.stringify([known, ...["group", "part", "prefix", "first", "filter", "from"].map((key) => parameters[key])]);
  tabs.forEach((a) => (a.ariaCurrent = a === tab ? "page" : null));
  const page = needReading.includes(known) && caller.operates && caller.readable.length + caller.writable.length === 0
    ? cannotRead
    : pages.get(known);
  keepScroll(() => show(tab.textContent, (signal) => page({parameters, caller, signal})), subject === shown);
  shown = subject;
}

// A button often gives its place to another, as "Read more" does to "Stop". A double click or a held key must not press
// that one.
function ignoreRepeat(event) {
  const secondClick = event.detail > 1 && event.target.matches("button");
  const heldEnter = event.repeat && event.key === "Enter" && !event.target.matches("textarea");
  if (!secondClick && !heldEnter) return;
  event.preventDefault();
  event.stopPropagation();
}

for (const type of ["click", "keydown"]) addEventListener(type, ignoreRepeat, {capture: true});
addEventListener("hashchange", route);
manageSession({show, route});
