// Whether the page is fresh. All figures that can change are loaded by a loop from this file, and a heartbeat watches
// the node. If either is late, the banner says so, and the style sheet takes back what claims to be current.

import {get, node, sleep} from "./api.js";
import {failure, h, notice, update} from "./dom.js";
import {ago, nodeNames, timestamp} from "./format.js";

// In milliseconds. The banner appears at most heartbeatPause + patience + 1000 after the node has frozen.
const heartbeatPause = 2000, patience = 5000;
const retrySeconds = 2;

// banner belongs at the top of each page. It is empty while the page is fresh.
export const banner = h("div.banner");

const parts = new Set(); // the loops whose figures the page shows

// heartbeat has the time at which the open one was sent, and the time at which the last one failed.
const idle = {
  sent: Infinity,
  failed: 0
};
let heartbeat = idle;

// A heartbeat can wait in the browser for one of the six connections that all tabs share. If another node is frozen,
// each report about the cluster takes 2 s, and ten tabs make that wait longer than the patience. So any answer shows
// that this node runs, even one to another tab.
const otherTabs = new BroadcastChannel("chorale.heard");
let heardElsewhere = 0;
otherTabs.onmessage = ({data}) => (heardElsewhere = Math.max(heardElsewhere, data));
setInterval(() => otherTabs.postMessage(node.heard), 1000);

const isSilent = () =>
  heartbeat.failed > node.heard || Date.now() > Math.max(heartbeat.sent, node.heard, heardElsewhere) + patience;
const isLate = (loop) => loop.error !== undefined || Date.now() > loop.due + patience;

// ticking shows the age of a time, and keeps it up to date without the node.
export const ticking = (time) => h("time.ago", {datetime: time}, ago(time));

function judge() {
  const silent = isSilent(), old = [...parts].filter((part) => part.loaded && (silent || isLate(part)));
  for (const part of parts) part.element.classList.toggle("stale", old.includes(part));
  document.querySelectorAll("time.ago").forEach((time) => update(time, ago(time.dateTime)));

  const since = Math.min(node.heard, ...old.map((part) => part.loaded));
  const title = silent ? `${node.name} doesn't answer` : "This page is out of date";
  update(banner,
    (silent || old.length > 0) &&
      notice("bad", h("strong", title), " What you see is from ",
        h("span", {"aria-live": "off"}, `${ago(since)} (${timestamp(since).slice(11, 19)})`),
        ", and may no longer be true.", silent && " Check that the node runs, or open another node's console."));
}

setInterval(judge, 1000);
document.addEventListener("visibilitychange", judge);

// watchNode sends heartbeats until the signal is aborted. It goes on in a hidden tab, because the answer also tells
// whether the session has ended.
export async function watchNode(signal) {
  const mine = (heartbeat = {...idle});
  signal.addEventListener("abort", () => (heartbeat = idle));
  while (!signal.aborted) {
    mine.sent = Date.now();
    const answer = await get("status", {members_only: true}, signal).catch((error) => error);
    node.name = answer.node_id ?? node.name;
    answer.members?.forEach((member) => nodeNames.add(member.node_id));
    [mine.sent, mine.failed] = [Infinity, answer.unanswered ? Date.now() : 0];
    judge();
    await sleep(heartbeatPause);
  }
}

// visible waits until the tab is visible, so that a hidden tab puts no load on the cluster. It relies on browsers
// drawing no frames for a hidden tab.
const visible = () => new Promise(requestAnimationFrame);

// repeat calls load until the signal is aborted, and returns the state of that loop. The function pause receives the
// seconds that a call takes, and returns the seconds to wait, or Infinity to stop. The event "refresh" ends the wait.
function repeat(signal, load, pause, changed) {
  const loop = {};
  let tookBefore = 0;
  async function attempt() {
    const start = Date.now();
    try {
      await load();
      [loop.loaded, loop.error] = [start, undefined];
    } catch (error) {
      loop.error = error;
      return retrySeconds;
    }

    // One slow answer may have waited for an election, and says nothing about the cost of the next.
    const took = (Date.now() - start) / 1000, usual = Math.min(took, tookBefore);
    tookBefore = took;
    return pause(usual);
  }

  (async () => {
    while (!signal.aborted) {
      let wake;
      const woken = new Promise((resolve) => addEventListener("refresh", (wake = resolve)));
      const milliseconds = 1000 * await (loop.attempt = attempt());
      loop.due = Date.now() + milliseconds;
      if (!signal.aborted) changed?.(loop);
      if (milliseconds < Infinity) await Promise.race([woken, sleep(milliseconds)]);
      removeEventListener("refresh", wake);
      if (milliseconds === Infinity) return;
      await visible();
    }
  })();
  return loop;
}

// keepFresh calls load, which changes the content, every few seconds; see repeat. It returns an element for the
// last error, which belongs near the content. While the content is out of date, it has the class "stale".
export function keepFresh(signal, content, load, pause = () => 3) {
  const trouble = h("div");
  const part = repeat(signal, load, pause, ({error}) => {
    update(trouble, error && !(error.unanswered && isSilent()) && failure(error)); // otherwise the banner says it
    if (error) content.querySelector(".loading")?.remove();
    judge();
  });
  part.element = content;
  parts.add(part);
  signal.addEventListener("abort", () => {
    parts.delete(part);
    content.classList.remove("stale");
    judge();
  });
  return trouble;
}

export const loading = () => h("p.empty.loading", "Loading…");

// refreshing is like keepFresh, for content that the function render returns.
export function refreshing(signal, render, pause) {
  const content = h("div.stack", loading());
  return h("div.stack", keepFresh(signal, content, async () => update(content, await render()), pause), content);
}

// once is the pause for content that can't change, and is loaded again only after an error.
export const once = () => Infinity;

// inBackground is for a figure that a page can do without. It returns a function that resolves to the last result of
// load, or to undefined if that is out of date. The function waits for at most a second.
export function inBackground(signal, load, pause) {
  let value;
  const loop = repeat(signal, async () => (value = await load()), pause);
  return async () => {
    await Promise.race([loop.attempt, sleep(1000)]);
    return isLate(loop) ? undefined : value;
  };
}
