// The settings of the cluster on the Operate page.

import {get, post} from "./api.js";
import {confirmChange} from "./confirm.js";
import {card, form, h, notice, table} from "./dom.js";
import {exactBytes, plural} from "./format.js";
import {refreshing} from "./freshness.js";
import {
  changedLimits,
  changeParameters,
  clearLimits,
  counts,
  describeChange,
  durations,
  limitFields,
  newValues,
  sizes,
  switches
} from "./limits.js";

const settings = [
  {
    name: "payload_limit",
    label: "Payload limit",
    unit: sizes,
    about: "Larger payloads are refused. The limit can be up to 16 MiB."
  },
  {
    name: "segment_size",
    label: "Segment size",
    unit: sizes,
    about: "Each new segment holds this much before compression, from 64 KiB to 4 GiB."
  },
  {
    name: "topic_limit",
    label: "Topic limit",
    unit: counts,
    about: "At this limit, messages to new topics are refused. Existing topics aren't affected."
  },
  {
    name: "erase_interval_seconds",
    label: "Erase interval",
    unit: durations,
    about: "The shortest time between two batches of erasures. One rewrite of the files serves a whole batch."
  },
  {
    name: "erase_wait_seconds",
    label: "Erase wait",
    unit: durations,
    about: "How long an erasure waits for the groups that handle deletions."
  },
  {
    name: "record_publisher",
    label: "Record publisher",
    unit: switches,
    about: "If this is on, each new message names the token that has published it. All its readers see that name."
  },
];

async function memberStatus(signal) {
  const status = await get("status", {}, signal);
  if (!status.settings) throw new Error("this node hasn't joined a cluster yet");
  return status;
}

export function settingsCard({caller, signal}) {
  const render = async () => {
    const values = (await memberStatus(signal)).settings;
    return table(
      [
        {title: "Setting", cell: (s) => h("strong", s.label)},
        {title: "Value", cell: (s) => s.unit.format(values[s.name])},
        {title: "Meaning", kind: "text", cell: (s) => s.about},
      ],
      settings);
  };
  const editor =
    caller.operates && form((values) => askToChange(values, editor), limitFields(settings), h("button", "Preview…"));
  return card("Settings", "All nodes share these settings. A change takes effect at once, and survives restarts.",
    refreshing(signal, render),
    editor || h("p.about", "To change a setting, you need a token that operates the cluster."));
}

// refusalWarnings warns of each new limit that can refuse messages which the cluster accepts now.
function refusalWarnings(status, {payload_limit, topic_limit}) {
  const warn = (title, text) => notice("warn", h("strong", title), " ", text);
  return [
    payload_limit < status.settings.payload_limit &&
      warn(`Payloads of more than ${exactBytes(payload_limit)} will be refused`, "Check what your publishers send."),
    topic_limit <= status.topics &&
      warn(`The cluster has ${plural(status.topics, "topic")} already`, "Messages to new topics will be refused."),
  ];
}

function askToChange(values, editor) {
  async function preview() {
    const status = await memberStatus();
    const changes = await changedLimits(settings, status.settings, values), request = changeParameters(changes);
    if (changes.length === 0) throw new Error("nothing would change: enter a new value");
    if (changes.some((change) => change.after === 0)) throw new Error("a setting can't be 0: enter a higher value");
    await post("settings", {...request, dry_run: true});
    return {
      effects: [
        ...refusalWarnings(status, newValues(changes)),
        ...changes.map((change) => [h("strong", describeChange(change)), " ", change.about]),
      ],
      basis: changes,
      run: () => post("settings", request).then(() => "The settings are changed on all nodes."),
    };
  }
  const done = () => clearLimits(editor, settings);
  confirmChange({title: "Change the settings", action: "Change settings", preview, done});
}
