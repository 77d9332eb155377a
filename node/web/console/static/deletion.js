// Deletion and erasure on the Operate page.

import {get, post} from "./api.js";
import {confirmChange, impactNotice, missNotice} from "./confirm.js";
import {badge, card, empty, failure, field, form, h, nameInput, notice, soft, table, typeable} from "./dom.js";
import {ago, bytes, plural, timestamp} from "./format.js";
import {refreshing} from "./freshness.js";

export function deletionCard({parameters, caller, signal}) {
  const refusal =
    caller.admin.length === 0 && notice("plain", "To delete topics, you need a token that administers them.");
  if (refusal && !caller.operates) return refusal;
  return [
    refusal ||
      card("Delete topics",
        "Deleted messages can't be read any more, but their bytes stay on disk until compaction gets to " +
          "them. An erasure also removes the bytes from all nodes.",
        form(askToDelete,
          field("Filter", nameInput("filter", parameters.filter, "a/b, a/b/** or a/*/c", {required: true})),
          h("label.check", h("input", {type: "checkbox", name: "erase"}), "Erase the bytes"),
          h("label.check", h("input", {type: "checkbox", name: "forgotten"}), "Even of forgotten topics"),
          h("button", "Preview…"))),
    card("Erasures",
      "The cluster collects erasures, and carries them out in batches. A finished batch shows no filters, " +
        "because the names are erased too.",
      refreshing(signal, async () => erasureTable(await get("erasures", {}, signal), caller))),
  ];
}

// about shows an estimate, or the exact number if it is known.
const about = ({low, high, estimate}, format) => (low === high ? format(estimate) : `about ${format(estimate)}`);

// nameList shows all names of the topics that a filter matches. The page is the first answer of /v1/topics.
function nameList(filter, page) {
  const list = h("div.names", {tabindex: 0, role: "group", "aria-label": "Topics"});
  function add({topics, next}) {
    const onclick = ({target}) => {
      target.remove();
      get("topics", {filter, after: next}).then(add, (error) => list.append(failure(error)));
    };
    list.append(
      ...topics.map(({name}) => h("div.topic", name)), next ? h("button", {type: "button", onclick}, "Show more") : "");
  }
  add(page);
  return list;
}

function askToDelete({filter, erase, forgotten}) {
  async function preview() {
    const {seq, topics, messages, bytes: size, examples, impacts, warning, refusal, dead_letter_topics: letters} =
      await get("deletions/preview", {filter, impacts: true, erase: Boolean(erase) || null});
    if (topics === 0 && !erase && !impacts?.length)
      throw new Error(warning || "the topics that match this filter are deleted already, or have expired");
    if (refusal && !forgotten) throw new Error(`${refusal}. Here, that option is “Even of forgotten topics”`);
    const request = {filter, unless_deleted_since: seq, erase: erase && true, forgotten: erase && forgotten && true};

    const page = topics > examples.length ? await get("topics", {filter}) : {topics: examples.map((name) => ({name}))};
    const amount = `${plural(topics, "topic")} with ${about(messages, (n) => plural(n, "message"))}`;
    return {
      effects: [
        missNotice(warning),
        impactNotice(impacts),
        topics === 0
          ? `No topic matches now. This ${erase ? "erases only what was deleted earlier" : "deletes only copies"}.`
          : [h("strong", `This deletes ${amount} (${bytes(size.estimate)}):`), nameList(filter, page)],
        letters > 0 && h("strong", `It also deletes their copies in ${plural(letters, "dead-letter topic")}.`),
        "Deleted messages can't be restored. Subscribers get the deletion as an event.",
        "Messages that arrive in these topics before you confirm are deleted, too. Afterwards, publishers " +
          "can begin the topics again.",
        erase ? "The bytes leave all nodes with the next batch of erasures. Existing backups keep them."
              : "The bytes stay on disk for some time, and in backups.",
      ],
      basis: [topics, page.topics.map(({name}) => name)],
      drift: "If more matching topics appear before you confirm, they are deleted too.",
      run: () => post("deletions", request).then((answer) => outcome(answer, topics)),
    };
  }
  confirmChange({
    title: `${erase ? "Erase" : "Delete"} ${typeable(filter)}`,
    action: erase ? "Delete and erase" : "Delete",
    typed: erase ? "erase" : "delete",
    preview,
  });
}

// outcome compares the node's answer with the number of topics in the preview.
function outcome({topics, erasure, warning}, previewed) {
  const progress = erasure ? ` This is erasure ${erasure}. The list on this page shows when it is done.` : "";
  if (topics === 0 && previewed > 0) {
    return notice("warn", h("strong", "Nothing was deleted"),
      " The topics of the preview were deleted before you confirmed. Any that were written again since then are " +
        "still readable: preview the deletion again.",
      warning && ` The node says: ${warning}.`, progress);
  }

  const deleted = topics > 0 ? `Deleted ${plural(topics, "topic")}` : "No topic was deleted";
  if (warning) return notice("warn", `${deleted}${topics > 0 ? ", but" : ", because"} ${warning}.${progress}`);
  return topics > 0 || erasure ? `${deleted}.${progress}`
                               : notice("warn", `${deleted}. The groups that handle deletions get its event.`);
}

const minute = (time) => timestamp(time).slice(0, 16);

const states = {
  waiting: {
    tone: "plain",
    label: "Waiting",
    detail: (batch) => (batch.due_time ? `It begins at ${minute(batch.due_time)}.` : "It begins as soon as possible.")
  },
  rewriting:
    {tone: "warn", label: "Rewriting", detail: () => "The nodes replace the data files that have the messages."},
  purging: {tone: "warn", label: "Purging", detail: () => "The nodes remove old files, logs and snapshots."},
  awaiting: {tone: "warn", label: "Awaiting", detail: () => "The nodes are finished, but others still have copies."},
  done: {tone: "good", label: "Done", detail: (batch) => `No node has had the bytes since ${minute(batch.done_time)}.`},
};

const groupStates = {
  awaited: (x) => `may have copies, and is awaited until ${minute(x.deadline_time)}.`,
  late: () => "has missed the deadline. It erases its copies when it continues.",
  keeps: () => "keeps its copies. Erase them yourself.",
};

function erasureTable({batches}, caller) {
  if (batches.length === 0) return empty("Nothing has been erased.");
  const numbers = ({first,
    last,
    filters}) => [h("div", h("strong", first === last ? `Erasure ${first}` : `Erasures ${first} to ${last}`)),
    filters.slice(0, 5).map((filter) => h("div.topic", filter)),
    filters.length > 5 && soft("and more"),
  ];
  const state = (batch) => [h("div", badge(states[batch.state].tone, states[batch.state].label), " ",
                              soft(states[batch.state].detail(batch))),
    batch.problem && h("div.risky", batch.problem),
    batch.groups.map((x) => h("div.risky", "The group ", h("span.topic", x.name), ` ${groupStates[x.state](x)}`)),
    batch.nodes.map(
      (node) => h("div", h("strong", node.node_id),
        node.down ? " is down. Start it, or remove it from the cluster." : `: ${node.reason || "not done yet"}`)),
  ];
  const backups = (batch) =>
    (batch.backups.length === 0 ? soft("none known")
                                : batch.backups.map((backup) => h("div", h("span.topic", backup.place || "A backup"),
                                                      " ", soft(`taken ${ago(backup.taken_time)}`))));
  const waiting = batches.find((batch) => batch.state === "waiting" && batch.due_time);
  return [
    table(
      [
        {title: "Batch", cell: numbers},
        {title: "State", kind: "wide", cell: state},
        {
          title: "Rewritten",
          kind: "number",
          cell: (batch) =>
            (batch.state === "waiting" ? soft("–")
                                       : `${plural(batch.rewritten_files, "file")}, ${bytes(batch.rewritten_bytes)}`)
        },
        {title: "Backups that may have the bytes", cell: backups},
      ],
      batches),
    waiting && caller.operates && h("div.buttons", h("button", {onclick: askToBegin}, "Begin now…")),
  ];
}

function askToBegin() {
  async function preview() {
    const waiting = (await get("erasures")).batches.find((batch) => batch.state === "waiting");
    if (!waiting) throw new Error("no erasure waits any more");
    return {
      effects: [
        `The cluster carries out ${plural(waiting.last - waiting.first + 1, "erasure")} as soon as it can.`,
        "It rewrites the data files that have their messages. Each batch does that again, so frequent " +
          "batches cost more.",
      ],
      basis: waiting.first,
      run: () => post("erasures/begin").then(() => "The batch begins."),
    };
  }
  confirmChange({title: "Begin the waiting erasures", action: "Begin", preview});
}
