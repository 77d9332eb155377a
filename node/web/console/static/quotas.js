// The quotas on the Operate page.

import {get, post, refreshing, remove} from "./api.js";
import {confirmChange, removed} from "./confirm.js";
import {card, empty, field, form, h, levels, meter, notice, select, soft, table, textInput} from "./dom.js";
import {bytes, count} from "./format.js";
import {changedLimits, changeParameters, counts, describeChange, limitFields, limitText, sizes} from "./limits.js";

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
        editor.element),
  ];
}

function quotaTable(quotas, editor) {
  const value = ({name, unit}) => (quota) => {
    if (!quota[name]) return null;
    if (name !== "stored_bytes" || quota.default) return unit.format(quota[name]);
    return [
      meter(quota.stored_bytes_used / quota[name]), ` ${bytes(quota.stored_bytes_used)} of ${bytes(quota[name])}`
    ];
  };
  const name = (quota) => (quota.default ? h("strong", "New tenants")
      : quota.token                      ? [soft("token "), h("strong", quota.token)]
                                         : h("span.topic", levels(quota.subtree)));
  const buttons = (quota) => h("div.buttons",
    h("button",
      {"aria-label": `Edit the quota of ${owner(quota)}`, disabled: !editor, onclick: () => editor.load(quota)},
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

// quotaForm returns the form, and a function that fills it with a quota.
function quotaForm(caller) {
  const kinds = {token: "A token", subtree: "A subtree", ...(caller.operator && {default: "New tenants"})};
  const name = textInput("owner", "", "billing or a/b/**", {required: true});
  const kind = select({name: "kind", onchange: () => (name.disabled = kind.value === "default")}, kinds);
  const element = form(askToSet, field("For", kind), field("Name or filter", name),
    h("div.fields", limitFields(limits)), h("button", "Preview…"));
  function load(quota) {
    [kind.value, name.value] = [Object.keys(scopeOf(quota))[0], quota.token || quota.subtree];
    kind.onchange();
    limits.forEach((limit) => (element.elements[limit.name].value = limitText(limit, quota[limit.name])));
    element.elements[limits[0].name].focus();
  }
  return {element, load};
}

function askToSet({kind, owner: name, ...texts}) {
  const scope = {[kind]: kind === "default" || name.trim()};
  let changes;
  confirmChange({
    title: `Set the quota of ${owner(scope)}`,
    action: "Set quota",
    async consequences() {
      const old = (await get("quotas")).quotas.find((quota) => quota[kind] === scope[kind]) ?? {};
      changes = changedLimits(limits, old, texts);
      if (changes.length === 0) throw new Error("nothing would change: enter a new limit, or 0 to remove one");
      const stored = changes.find((change) => change.name === "stored_bytes")?.after;
      return [
        stored > 0 && stored <= old.stored_bytes_used &&
          notice("warn", h("strong", `${bytes(old.stored_bytes_used)} are stored already`),
            " New messages will be refused."),
        ...changes.map(describeChange),
        scope.default
          ? "Each token that an operator creates from now on gets a copy, unless it administers **. Existing " +
            "tokens don't change."
          : "A client that exceeds a rate is slowed down. Beyond the other limits, new subscriptions or messages " +
            "are refused.",
      ];
    },
    async run() {
      const {warning} = await (await post("quotas", {...scope, ...changeParameters(changes)})).json();
      const report = `The quota of ${owner(scope)} is set`;
      return warning ? notice("warn", `${report}, but ${warning}.`) : `${report}.`;
    },
  });
}

function askToRemove(quota) {
  confirmChange({
    title: `Remove the quota of ${owner(quota)}`,
    action: "Remove quota",
    consequences: () => limits.filter(({name}) => quota[name])
                          .map((limit) => describeChange({...limit, before: quota[limit.name], after: 0})),
    run: () => remove("quotas", scopeOf(quota)).then(removed(`The quota of ${owner(quota)} was removed.`)),
  });
}
