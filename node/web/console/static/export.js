// The export of messages from the Messages page. The file has the format of "chorale export".

import {subscribe} from "./api.js";
import {confirmChange} from "./confirm.js";
import {download, h, notice, update} from "./dom.js";
import {bytes, plural, shellWords} from "./format.js";

// The browser holds the file until it is complete, so its size is limited.
const mostBytes = 256 << 20;

// exportButton exports the messages that the parameters of a subscription select. description says in words which these
// are.
export const exportButton = (parameters, description) =>
  h("button", {onclick: () => askToExport(parameters, description)}, "Export…");

function askToExport(parameters, description) {
  const progress = h("p.soft");
  const effects = [
    description,
    [
      "It has one JSON object per line, with the topic, the headers and the payload. ", h("code", "chorale import"),
      " reads it."
    ],
    [
      `A download can have ${bytes(mostBytes)}. For more, use this command. With a file named .parquet, it ` +
        "writes Parquet.",
      h("pre.payload", {tabindex: 0}, h("code", command(parameters))), progress
    ],
  ];
  const run = (signal) => exportMessages(parameters, signal,
    (text) => update(
      progress, text)).catch((error) => { throw new Error(`there is no file, because ${error.message}`); });
  confirmChange({title: "Export messages", action: "Download", stoppable: true, preview: () => ({effects, run})});
}

function command({filter, from, until, where, where_errors}) {
  const filters = [filter].flat();
  const flags = [
    from !== "first" && `--from=${from}`, until && `--until=${until}`, where && `--where=${where}`,
    where_errors && `--where-errors=${where_errors}`, "--file", "messages.jsonl"
  ];
  return filters.some((name) => name.startsWith("-")) // it must not pass for a flag
    ? shellWords("chorale", "export", ...flags, "--", ...filters)
    : shellWords("chorale", "export", ...filters, ...flags);
}

// withAllFields adds the fields that the HTTP API leaves out, with the values that chorale export gives them.
function withAllFields({seq, prev, time, topic, headers = [], ...rest}) {
  const message = {seq, prev, time, topic, publisher: "", headers, payload: null, payload_base64: "", ...rest};
  message.headers = headers.map((header) => ({key: null, key_base64: "", value: null, value_base64: "", ...header}));
  return message;
}

async function exportMessages(parameters, signal, report) {
  const chunks = [];
  let lines = "", messages = 0, size = 0, gaps = 0;
  const flush = () => {
    chunks.push(new Blob([lines]));
    [lines, size] = ["", size + chunks.at(-1).size];
    if (size > mostBytes)
      throw new Error(`the export has more than ${bytes(mostBytes)}: choose fewer messages, or use the command`);
    report(`${plural(messages, "message")} so far…`);
  };
  for await (
    const {event, position, ...message} of subscribe({until: "tip", ...parameters, allow_gaps: true}, signal)) {
    if (event === "expired") gaps++;
    if (event !== "message") continue;
    lines += `${JSON.stringify(withAllFields(message))}\n`;
    messages++;
    if (lines.length > 1 << 20) flush();
  }
  flush();
  if (messages === 0) return notice("warn", "No message matches, so there is no file.");
  download(new Blob(chunks), "messages.jsonl");
  return [
    `messages.jsonl has ${plural(messages, "message")} (${bytes(size)}).`,
    gaps > 0 && h("strong", ` It has ${plural(gaps, "gap")} where retention has removed messages.`)
  ];
}
