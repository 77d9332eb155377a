// Views of one message.

import {download, h, link, soft, update} from "./dom.js";
import {bytes, plural} from "./format.js";

// A view shows at most this many characters or bytes. The download contains the whole payload.
const mostShown = 100_000;

const decode = (text, base64) =>
  (base64 ? Uint8Array.from(atob(base64), (c) => c.charCodeAt(0)) : new TextEncoder().encode(text ?? ""));

// legible writes control characters as JSON does, because a browser draws them as boxes, or not at all.
const legible = (text) =>
  text.replace(/[^\P{Cc}\t\n\r]/gu, (control) => `\\u${control.charCodeAt(0).toString(16).padStart(4, "0")}`);

// preview returns the beginning of a payload, for a list.
export function preview({payload, payload_base64}) {
  if (payload_base64) return soft(`${bytes(atob(payload_base64).length)} of binary data`);
  return legible(payload.slice(0, 200)) || soft("empty");
}

// messageView shows the headers of a message, and its payload in the forms that fit it.
export function messageView(message) {
  const {payload, payload_base64, headers = [], prev, topic} = message, raw = decode(payload, payload_base64);
  const views = [
    isJSON(payload) && ["JSON", () => indentJSON(payload)],
    !payload_base64 && ["Text", () => legible(payload.slice(0, mostShown))],
    ["Hex", () => hexDump(raw.subarray(0, mostShown))],
  ].filter(Boolean);
  const output = h("pre.payload", {tabindex: 0}), tabs = h("span.tabs"), size = soft();
  const choose = (chosen) => {
    output.replaceChildren(h("code", chosen[1]()));
    const [length, unit] = chosen[0] === "Hex" ? [raw.length, "byte"] : [payload.length, "character"];
    update(size, bytes(raw.length), length > mostShown && `, of which the first ${plural(mostShown, unit)} are shown`);
    update(tabs,
      views.map(
        (view) => h("button", {"aria-pressed": String(view === chosen), onclick: () => choose(view)}, view[0])));
  };
  choose(views[0]);
  const header = (text, base64) => (base64 ? soft(`base64 ${base64}`) : legible(text ?? ""));
  return h("div.message",
    headers.length > 0 &&
      h("dl.headers",
        headers.map((x) => [h("dt", header(x.key, x.key_base64)), h("dd", header(x.value, x.value_base64))])),
    h("div.toolbar", tabs, size,
      h("button", { onclick: () => download(raw, `message-${message.seq}`) }, "Download")),
    output,
    h("p.about",
      prev ? ["The previous message of this topic is ",
        h("a", { href: link("messages", { filter: topic, from: prev }) }, `#${prev}`), "."]
      : "This is the first message of its topic, or all earlier ones have expired."));
}

function isJSON(text) {
  try {
    return text.length <= mostShown && typeof JSON.parse(text) === "object";
  } catch {
    return false;
  }
}

// indentJSON formats valid JSON token by token. Parsing it would round large numbers and reorder keys.
function indentJSON(text) {
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g);
  let depth = 0;
  const newLine = (change) => `\n${"  ".repeat(Math.min((depth += change), 40))}`;
  return tokens.map((token, i) => {
    if (token === "{" || token === "[") return token + newLine(1);
    if (token === "}" || token === "]") return newLine(-1) + token;
    if (token === ",") return token + newLine(0);
    if (token === ":") return ": ";
    return h(tokens[i + 1] === ":" ? "span.key" : token[0] === '"' ? "span.string" : "span.literal", token);
  });
}

function hexDump(data) {
  const hex = (n, width) => n.toString(16).padStart(width, "0"), perLine = innerWidth < 700 ? 8 : 16, lines = [];
  for (let at = 0; at < data.length; at += perLine) {
    const row = [...data.subarray(at, at + perLine)];
    const letters = row.map((b) => (b >= 32 && b < 127 ? String.fromCharCode(b) : "."));
    lines.push(`${hex(at, 5)}  ${row.map((b) => hex(b, 2)).join(" ").padEnd(3 * perLine)} ${letters.join("")}`);
  }
  return lines.join("\n");
}
