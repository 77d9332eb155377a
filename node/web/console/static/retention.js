// The retention policies on the Operate page.

import {get, post, remove} from "./api.js";
import {confirmChange, impactNotice, missNotice, removed} from "./confirm.js";
import {card, empty, field, form, h, levels, nameInput, notice, soft, table} from "./dom.js";
import {bytes, exactDuration, plural} from "./format.js";
import {refreshing} from "./freshness.js";
import {
  changedLimits,
  clearLimits,
  counts,
  describeChange,
  durations,
  editLimits,
  limitFields,
  limitText,
  newValues,
  sizes
} from "./limits.js";

// Typing 10 instead of 10GiB would delete nearly everything.
async function parseSizeWithUnit(text, label) {
  if (!/[a-z]$/i.test(text)) throw new Error(`${label} “${text}” has no unit: add one, as in 500MiB or 2GiB`);
  return sizes.parse(text, label);
}

const limits = [
  {name: "age", label: "Keep for", unit: durations, example: "12h or 30d"},
  {name: "size", label: "Keep at most", unit: {...sizes, parse: parseSizeWithUnit}, example: "500MiB or 2GiB"},
  {name: "last", label: "Keep per topic", unit: counts, example: "number of messages"},
];

const valuesOf = (p) => ({age: p?.max_age_seconds ?? 0, size: p?.max_bytes ?? 0, last: p?.keep_last ?? 0});

export function retentionCard({caller, signal}) {
  const editor = caller.admin.length > 0 &&
    form((values) => askToSet(values, editor),
      field("Filter", nameInput("filter", "", "** or a/b/**", {required: true})), limitFields(limits),
      h("button", "Preview…"));
  const render = async () => policyTable((await get("retention", {}, signal)).policies, editor);
  return card("Retention",
    "A message is deleted when it exceeds a limit of any policy. An empty field keeps the current limit, and 0 " +
      "removes it.",
    refreshing(signal, render),
    editor || h("p.about", "To change a policy, you need a token that administers its filter."));
}

function policyTable(policies, editor) {
  if (policies.length === 0) return empty("There is no policy, so all messages are kept.");
  const [age, size, last] = limits.map((limit) => (p) => {
    const value = valuesOf(p)[limit.name], text = limitText(limit, value);
    return value ? text : soft(text);
  });
  const inherited = (p) => (p.effective_max_age_seconds || 0) !== valuesOf(p).age &&
    soft(` (${exactDuration(p.effective_max_age_seconds)} inherited)`);
  const button = (label, {filter}, onclick) =>
    h("button", {"aria-label": `${label} the policy for ${filter}`, disabled: !editor, onclick}, label);
  const buttons = (p) =>
    h("div.buttons", button("Edit", p, () => editLimits(editor, limits, {filter: p.filter}, valuesOf(p))),
      button("Remove", p, () => askToRemove(p.filter)));
  return table(
    [
      {title: "Filter", cell: (p) => h("span.topic", levels(p.filter))},
      {title: "Age", kind: "number", cell: (p) => [age(p), inherited(p)]},
      {title: "Size", kind: "number", cell: size},
      {title: "Messages per topic", kind: "number", cell: last},
      {title: "Also limited by", cell: (p) => (p.limited_by?.length ? p.limited_by.join(", ") : soft("nothing"))},
      {title: "Changes", kind: "actions", cell: buttons},
    ],
    policies);
}

// current returns the limits of a filter. The node refuses a request with the version if they have changed since.
async function current(filter) {
  const {policies, version} = await get("retention", {});
  return {old: valuesOf(policies.find((p) => p.filter.normalize() === filter.normalize())), version};
}

function askToSet(values, editor) {
  const {filter} = values;
  async function preview() {
    const {old, version} = await current(filter), changes = await changedLimits(limits, old, values);
    if (changes.length === 0) throw new Error("nothing would change: enter a new limit, or 0 to remove one");
    const {age, size, last} = {...old, ...newValues(changes)};
    if (!age && !size && !last) throw new Error("the policy would have no limit left: use its button Remove");

    // The request replaces the policy, so it also has the limits that stay.
    const policy = {filter, age: age ? `${age}s` : null, bytes: size || null, keep_last: last || null};
    const kept = limits.filter(({name}) => old[name] && !(name in newValues(changes)));
    const {messages, bytes: freed, impacts, warning} = await get("retention/preview", policy);
    const conditions = [
      age && `are older than ${durations.format(age)}`, size && `exceed ${sizes.format(size)}`,
      last && `aren't among the last ${counts.format(last)} of their topic`
    ].filter(Boolean).join(" or ");
    const loss = `About ${plural(messages.estimate, "message")} (${bytes(freed.estimate)}) would be deleted now.`;
    return {
      effects: [
        missNotice(warning),
        messages.high > 0 && notice("warn", h("strong", loss)), // the impacts refer to these messages as "them"
        impactNotice(impacts),
        ...changes.map(describeChange),
        ...kept.map((limit) => `${limit.label}: stays at ${limitText(limit, old[limit.name])}.`),
        messages.high === 0 && "No message would be deleted now.",
        `From now on, the oldest messages of ${filter} are deleted when they ${conditions}.`,
        "Deleted messages can't be restored. Subscribers that haven't read them miss them.",
      ],
      basis: old,
      run: () => post("retention", {...policy, version}).then(() => `The policy for ${filter} is set.`),
    };
  }
  const done = () => clearLimits(editor, limits);
  confirmChange({title: `Set the retention of ${filter}`, action: "Set policy", typed: "delete", preview, done});
}

function askToRemove(filter) {
  async function preview() {
    const {old, version} = await current(filter);
    return {
      effects: [
        ...limits.filter(({name}) => old[name])
          .map((limit) => describeChange({...limit, before: old[limit.name], after: 0})),
        "Its messages are kept from now on, unless another policy deletes them. They need more disk space.",
        "Deleted messages don't come back.",
      ],
      basis: old,
      run: () => remove("retention", {filter, version}).then(removed(`The policy for ${filter} was removed.`)),
    };
  }
  confirmChange({title: `Remove the policy for ${filter}`, action: "Remove policy", preview});
}
