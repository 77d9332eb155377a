// The quotas on the Operate page.

import {get, post, remove} from "./api.js";
import {confirmChange, removed} from "./confirm.js";
import {card, empty, field, form, h, levels, meter, nameInput, notice, select, soft, table} from "./dom.js";
import {bytes, count, plural} from "./format.js";
import {refreshing} from "./freshness.js";
import {
  changedLimits,
  changeParameters,
  clearLimits,
  counts,
  describeChange,
  editLimits,
  limitFields,
  newValues,
  sizes
} from "./limits.js";

const mostShown = 200;

const limits = [
  {name: "messages_per_second", label: "Publish messages/s", unit: counts},
  {name: "bytes_per_second", label: "Publish bytes/s", unit: sizes},
  {name: "read_bytes_per_second", label: "Read bytes/s", unit: sizes},
  {name: "subscriptions", label: "Subscriptions", unit: counts},
  {name: "topics", label: "Topics", unit: counts},
  {name: "stored_bytes", label: "Stored bytes", unit: sizes},
];

// scopeOf returns the parameters that say whose quota is meant.
const scopeOf = (quota) => (quota.default ? {default: true}
    : quota.token                         ? {token: quota.token}
                                          : {subtree: quota.subtree});
const owner = (quota) => (quota.default ? "new tenants" : quota.token ? `the token ${quota.token}` : quota.subtree);

export function quotasCard({parameters: {search = ""}, caller, signal}, searchForm) {
  const editor = caller.admin.length > 0 && quotaForm(caller);
  const render = async () => {
    const found = (await get("quotas", {}, signal))
                    .quotas.filter((quota) => owner(quota).toLowerCase().includes(search.toLowerCase()));
    if (found.length === 0) return empty(search ? "No quota matches." : "There is no quota.");
    return [
      quotaTable(found.slice(0, mostShown), editor),
      found.length > mostShown && h("p.about", `${mostShown} of ${count(found.length)}. Search to find the others.`)
    ];
  };
  return [
    h("section.card", h("div.toolbar", h("h2", "Quotas"), searchForm("token or subtree")),
      h("p.about",
        "Each node counts rates and subscriptions separately. A token shares its quota with its descendants. ",
        !editor && "To change a quota, you need a token that administers a filter."),
      refreshing(signal, render, () => 10)),
    editor &&
      card("Set a quota",
        "Write sizes as in 500MiB. An empty field keeps the current limit, and 0 removes it. Only a subtree " +
          "can have a limit on topics.",
        editor),
  ];
}

function quotaTable(quotas, editor) {
  const value = ({name, unit}) => (quota) => {
    if (!quota[name]) return null;
    if (name !== "stored_bytes" || quota.default) return unit.format(quota[name]);
    return [
      meter(quota.stored_bytes_used / quota[name]), ` ${bytes(quota.stored_bytes_used)} of ${unit.format(quota[name])}`
    ];
  };
  const name = (quota) => (quota.default ? h("strong", "New tenants")
      : quota.token                      ? [soft("token "), h("strong", quota.token)]
                                         : h("span.topic", levels(quota.subtree)));
  const buttons = (quota) => h("div.buttons",
    h("button",
      {"aria-label": `Edit the quota of ${owner(quota)}`, disabled: !editor, onclick: () => edit(editor, quota)},
      "Edit"),
    h("button",
      {"aria-label": `Remove the quota of ${owner(quota)}`, disabled: !editor, onclick: () => askToRemove(quota)},
      "Remove"));
  return table(
    [
      {title: "For", cell: name},
      ...limits.map((limit) => ({title: limit.label, kind: "number", cell: value(limit)})),
      {title: "Changes", kind: "actions", cell: buttons},
    ],
    quotas);
}

function quotaForm(caller) {
  const kinds = {token: "A token", subtree: "A subtree", ...(caller.operator && {default: "New tenants"})};
  const name = nameInput("owner", "", "billing or a/b/**", {required: true});
  const kind = select({name: "kind", onchange: () => (name.disabled = kind.value === "default")}, kinds);
  const editor = form((values) => askToSet(values, editor), field("For", kind), field("Name or filter", name),
    h("div.fields", limitFields(limits)), h("button", "Preview…"));
  return editor;
}

function edit(editor, quota) {
  const [[kind, owner]] = Object.entries(scopeOf(quota));
  editLimits(editor, limits, quota.default ? {kind} : {kind, owner}, quota);
}

async function current(scope) {
  const [[kind, name]] = Object.entries(scope);
  return (await get("quotas")).quotas.find((quota) => quota[kind] === name) ?? {};
}

// storedBytes returns how much a token or a subtree stores. The node counts that only while there is a limit.
async function storedBytes(scope, old) {
  if (old.stored_bytes) return old.stored_bytes_used;
  const rights = scope.token && (await get("tokens")).tokens.find((token) => token.name === scope.token)?.rights;
  const filter = scope.subtree ? [scope.subtree] : rights ? [...rights.publish, ...rights.admin] : [];
  if (filter.length === 0) return 0;
  return (await get("explain", {filter, from: "first"})).total.bytes.estimate;
}

// warnings names each new limit that is already reached, and a subtree that may be mistyped.
async function warnings(scope, old, {stored_bytes, topics}) {
  const warn = (title, text) => notice("warn", h("strong", title), " ", text);
  const stored = stored_bytes > 0 ? await storedBytes(scope, old) : 0;
  const prefix = scope.subtree?.replace(/\/?\*\*$/, "");
  const existing = prefix && (await get("tree", {prefix, limit: 1})).total.topics;
  return [
    existing === 0 && warn(`No topic matches ${scope.subtree}`, "Check its spelling, unless its topics come later."),
    stored > 0 && stored >= stored_bytes &&
      warn(`${bytes(stored)} are stored already`, "New messages will be refused."),
    existing > 0 && existing >= topics &&
      warn(`The subtree has ${plural(existing, "topic")} already`, "Messages to new topics will be refused."),
  ];
}

function askToSet(values, editor) {
  const scope = {[values.kind]: values.kind === "default" || values.owner};
  async function preview() {
    const old = await current(scope), changes = await changedLimits(limits, old, values);
    if (changes.length === 0) throw new Error("nothing would change: enter a new limit, or 0 to remove one");
    const request = {...scope, ...changeParameters(changes)};
    await post("quotas", {...request, dry_run: true});
    return {
      effects: [
        ...await warnings(scope, old, newValues(changes)),
        ...changes.map(describeChange),
        scope.default
          ? "Each token that an operator creates from now on gets a copy, unless it administers **. Existing " +
            "tokens don't change."
          : "A client that exceeds a rate is slowed down. Beyond the other limits, new subscriptions or messages " +
            "are refused.",
      ],
      basis: changes,
      async run() {
        const {warning} = await post("quotas", request), report = `The quota of ${owner(scope)} is set`;
        return warning ? notice("warn", `${report}, but ${warning}.`) : `${report}.`;
      },
    };
  }
  const done = () => clearLimits(editor, limits);
  confirmChange({title: `Set the quota of ${owner(scope)}`, action: "Set quota", preview, done});
}

function askToRemove(quota) {
  const scope = scopeOf(quota);
  async function preview() {
    const old = await current(scope);
    const changes =
      limits.filter(({name}) => old[name]).map((limit) => ({...limit, before: old[limit.name], after: 0}));
    if (changes.length === 0) throw new Error(`the quota of ${owner(scope)} has already been removed`);
    // A DELETE has no dry run, but it needs the same rights as setting each limit to 0.
    await post("quotas", {...scope, ...changeParameters(changes), dry_run: true});

    const effects = changes.map(describeChange);
    const run = () => remove("quotas", scope).then(removed(`The quota of ${owner(scope)} was removed.`));
    return {effects, basis: effects, run};
  }
  confirmChange({title: `Remove the quota of ${owner(scope)}`, action: "Remove quota", preview});
}
