// The picture of what a subscription would read: stores, segments and memory, from the oldest message to the newest.

import {get} from "./api.js";
import {empty, h, meter, soft, tiles} from "./dom.js";
import {bytes, count, percent, plural, sum} from "./format.js";
import {refreshing} from "./freshness.js";

const kinds = {
  stores: ["Stores", "Compacted files, split by topic"],
  segments: ["Segments", "Newer files, with all topics"],
  memory: ["Memory", "Waiting to be written to a file"],
  tip: ["Recent messages", "Kept in memory, in the tip of the stream"],
};

// A group shows at most mostRanges ranges, each with at most mostSquares squares. If there are more, neighbouring
// ranges are combined, and one square stands for several files.
const mostRanges = 12, mostSquares = 128;

export function explanation(parameters, signal) {
  const render = async () => {
    const {total, parts} = await get("explain", parameters, signal);
    return [summary(total, parts), picture(parts)];
  };
  return refreshing(signal, render, (took) => Math.min(Math.max(10, 50 * took), 60));
}

const about = ({estimate, low, high}, format) => (low === high ? "" : "≈ ") + format(estimate);

function summary({messages, bytes: delivered, read_bytes, cached_bytes, sizes_hidden}, parts) {
  const files = sum(parts, (p) => p.files);
  return tiles(
    [
      "Messages", about(messages, count),
      messages.low !== messages.high && `between ${count(messages.low)} and ${count(messages.high)}`
    ],
    ["To the client", about(delivered, bytes)],
    sizes_hidden
      ? ["From disk", "Hidden", "It depends on topics that you may not read"]
      : ["From disk", bytes(read_bytes), read_bytes > 0 && `${percent(cached_bytes / read_bytes)} of it is cached`],
    files > 0 ? ["Files read", `${count(sum(parts, (p) => p.files_read))} of ${count(files)}`]
              : ["Files read", "None", parts.length > 0 && "All from memory"],
  );
}

const kindOf = (part) => (part.source !== "files" ? part.source : part.tier > 0 ? "stores" : "segments");

function picture(parts) {
  if (parts.length === 0) return empty("There are no messages after this start.");
  const all = span(parts);
  const key = (use, text) => h("span", h(`i.file.${use}`), text);
  return h("figure",
    h("div.sources", [...Map.groupBy(parts, kindOf)].map(([kind, parts]) => group(kind, parts, span(parts) / all))),
    parts[0].files > 0 &&
      h("figcaption.legend", "Older messages come first. Each square is a file:", key("read", "read"),
        key("asked", "only its index is read"), key("skipped", "skipped")));
}

// span returns the number of messages that the parts cover, including those that the filter doesn't match.
const span = (parts) => sum(parts, (p) => p.last_seq - p.first_seq + 1);

// group draws the parts of one kind. Its width grows with its share of the stream.
function group(kind, parts, share) {
  const [title, meaning] = kinds[kind];
  const files = sum(parts, (p) => p.files);
  const [low, estimate, high] = ["low", "estimate", "high"].map((key) => sum(parts, (p) => p.messages[key]));
  const fromDisk = sum(parts, (p) => p.read_bytes);
  const step = Math.ceil(parts.length / mostRanges),
        runs = [...Map.groupBy(parts, (_, i) => Math.floor(i / step)).values()];
  return h("div.source", {style: {"--share": share}}, h("h3", title), soft(meaning),
    h("div.ranges", files > 0 ? runs.map(squares) : meter(estimate / span(parts))),
    h("span", h("strong", about({low, estimate, high}, count)), ` of ${plural(span(parts), "message")}`),
    files > 0 &&
      soft(`${count(sum(parts, (p) => p.files_read))} of ${plural(files, "file")} ` +
        `read${fromDisk > 0 ? `, ${bytes(fromDisk)} from disk` : ""}`),
    soft(`#${parts[0].first_seq} to #${parts.at(-1).last_seq}`));
}

// squares draws the files of neighbouring ranges.
function squares(parts) {
  const [files, asked, read] = ["files", "files_asked", "files_read"].map((key) => sum(parts, (p) => p[key]));
  const shown = Math.min(files, mostSquares),
        use = (file) => (file < read ? "read"
            : file < asked           ? "asked"
                                     : "skipped");
  const title = `#${parts[0].first_seq} to #${parts.at(-1).last_seq}: ${count(read)} of ${plural(files, "file")} read`;
  return h("div.range", {title}, Array.from({length: shown}, (_, i) => h(`i.file.${use((i * files) / shown)}`)));
}
