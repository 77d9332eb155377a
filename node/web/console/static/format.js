// Numbers, sizes and times as text.

export const count = (n) => Math.round(n).toLocaleString("en");

// digits shows a number with about three significant digits.
export const digits = (n) => n.toLocaleString("en", {maximumFractionDigits: n >= 100 ? 0 : n >= 10 ? 1 : 2});

export const compact = (n) => n.toLocaleString("en", {notation: "compact", maximumSignificantDigits: 3});

export const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;

// nodeNames has the IDs of the nodes that the page knows.
export const nodeNames = new Set();

// capital begins a sentence, unless its first word is a name such as n1 or shop/orders. "N1" would be another node.
export function capital(text) {
  const [word] = text.split(" ", 1), isName = nodeNames.has(word) || /[\d/_]/.test(word);
  return isName ? text : text.charAt(0).toUpperCase() + text.slice(1);
}

// withoutRpcNoise rewrites the part of a node's error that comes from gRPC, if a call to another node has failed.
export const withoutRpcNoise = (text) =>
  text.replace(/rpc error: .*Error while dialing: ([^"]*)"/, "$1")
    .replace(/rpc error: code = Canceled desc = [^;]*/, "the connection was closed")
    .replace(/rpc error: code = DeadlineExceeded desc = [^;]*/, "no answer came in time")
    .replace(/rpc error: code = \w+ desc = /g, "");

export const percent = (share) => (share > 0 && share < 0.01 ? "<1 %" : `${Math.round(100 * share)} %`);

export function bytes(n) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  for (; n >= 1023.5 && unit < units.length - 1; unit++) n /= 1024;
  return `${digits(n)} ${units[unit]}`;
}

const sizeUnits = {
  TiB: 2 ** 40,
  TB: 1e12,
  GiB: 2 ** 30,
  GB: 1e9,
  MiB: 2 ** 20,
  MB: 1e6,
  KiB: 2 ** 10,
  kB: 1e3,
  B: 1
};

// exactBytes shows a size without rounding, in the largest unit that divides it.
export function exactBytes(n) {
  const [unit, size] = Object.entries(sizeUnits).find(([, size]) => n % size === 0);
  return `${count(n / size)} ${unit}`;
}

// exactDuration shows seconds without rounding, as in 10 d 10 h.
export function exactDuration(seconds) {
  const parts = {d: seconds / 86400, h: seconds / 3600 % 24, min: seconds / 60 % 60};
  const whole = Object.entries(parts).filter(([, n]) => n >= 1).map(([unit, n]) => `${Math.floor(n)} ${unit}`);
  return [...whole, seconds % 60 > 0 && `${Number((seconds % 60).toFixed(6))} s`].filter(Boolean).join(" ");
}

export function duration(seconds) {
  if (seconds < 1) return `${digits(seconds * 1000)} ms`;
  const [size, unit] = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]].find(([size]) => seconds >= size);
  return `${(seconds / size).toLocaleString("en", {maximumFractionDigits: seconds < 10 * size ? 1 : 0})} ${unit}`;
}

export const ago = (time) => `${duration(Math.max(1, Math.round((Date.now() - new Date(time)) / 1000)))} ago`;

// clock has the user's choice between UTC and the browser's zone.
export const clock = {
  utc: false
};
const localZone = Intl.DateTimeFormat().resolvedOptions().timeZone;
export const zoneName = () => (clock.utc ? "UTC" : localZone);

// timestamp shows a time in the chosen zone, as 2026-01-31 09:00:00.000. The Swedish locale has that form.
export function timestamp(time) {
  const date = new Date(time);
  return `${date.toLocaleString("sv", {timeZone: zoneName()})}.${String(date.getMilliseconds()).padStart(3, "0")}`;
}

// shellWords returns a command for a POSIX shell. It quotes the words, because a topic can contain anything.
export const shellWords = (...words) =>
  words.filter(Boolean)
    .map((word) => (/^[\w./:=,@+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`))
    .join(" ");

export const sum = (list, value) => list.reduce((total, item) => total + value(item), 0);
