// Numbers, sizes and times as text.

export const count = (n) => Math.round(n).toLocaleString("en");

// digits shows a number with about three significant digits.
export const digits = (n) => n.toLocaleString("en", { maximumFractionDigits: n >= 100 ? 0 : n >= 10 ? 1 : 2 });

export const compact = (n) => n.toLocaleString("en", { notation: "compact", maximumSignificantDigits: 3 });

export const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;

export const percent = (share) => (share > 0 && share < 0.01 ? "<1 %" : `${Math.round(100 * share)} %`);

export function bytes(n) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  for (; n >= 1023.5 && unit < units.length - 1; unit++) n /= 1024;
  return `${digits(n)} ${units[unit]}`;
}

export function duration(seconds) {
  if (seconds < 1) return `${digits(seconds * 1000)} ms`;
  const [size, unit] = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]].find(([size]) => seconds >= size);
  return `${(seconds / size).toLocaleString("en", { maximumFractionDigits: seconds < 10 * size ? 1 : 0 })} ${unit}`;
}

export const ago = (time) => `${duration(Math.max(1, Math.round((Date.now() - new Date(time)) / 1000)))} ago`;

// timestamp shows a time in the browser's zone, as 2026-01-31 09:00:00.000. The Swedish locale has that form.
export function timestamp(time) {
  const date = new Date(time);
  return `${date.toLocaleString("sv")}.${String(date.getMilliseconds()).padStart(3, "0")}`;
}

export const sum = (list, value) => list.reduce((total, item) => total + value(item), 0);
