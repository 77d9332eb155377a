// The tokens on the Operate page.

import {get, post, refreshing, remove} from "./api.js";
import {confirmChange} from "./confirm.js";
import {card, empty, field, form, h, levelList, notice, select, soft, table, textArea, textInput} from "./dom.js";
import {count, plural, timestamp} from "./format.js";

const mostShown = 200;
const rights = {
  publish: "Publish",
  subscribe: "Subscribe",
  admin: "Administer"
};

export function tokensCard({parameters: {search = ""}, caller, signal}, searchForm) {
  const isAdmin = caller.admin.length > 0;
  const render = async () => {
    const {tokens} = await get("tokens", {}, signal),
          found = tokens.filter((token) => token.name.toLowerCase().includes(search.toLowerCase()));
    if (found.length === 0) return empty(search ? `No token has “${search}” in its name.` : "There is no token yet.");
    return [
      tokenTable(found.slice(0, mostShown), caller),
      found.length > mostShown &&
        h("p.about", `The oldest ${mostShown} of ${count(found.length)}. Search to find the others.`)
    ];
  };
  return [
    !caller.name &&
      notice("warn", "This cluster accepts clients without a token. You can try tokens, but they protect nothing."),
    h("section.card", h("div.toolbar", h("h2", "Tokens"), searchForm("part of a name")),
      h("p.about", "A token stops working when its parent expires or is revoked. ",
        !isAdmin && "To create tokens, you need one that administers a filter."),
      refreshing(signal, render, () => 10)),
    isAdmin &&
      card("New token",
        "Write one filter per line. A token that administers a filter may also publish and subscribe to it.",
        form((values) => askToCreate(values, caller), field("Name", textInput("name", "", "billing", {required: true})),
          field("Valid for", textInput("ttl", "", "12h or 90d")),
          caller.operator &&
            field("Signs in with", select({name: "kind"}, {secret: "A secret", certificate: "A client certificate"})),
          caller.operator && field("Or for this OpenID Connect group", textInput("group", "", "data-team")),
          h("div.triple", Object.entries(rights).map(([right, label]) => field(label, textArea(right, 2, "a/b/**")))),
          caller.operator && h("label.check", h("input", {type: "checkbox", name: "operate"}), "Operate the cluster"),
          h("button", "Create…"))),
  ];
}

const filterList = (filters) => [h("span.topic", levelList(filters.slice(0, 10))),
  filters.length > 10 && ` and ${count(filters.length - 10)} more`];

function tokenTable(tokens, caller) {
  const granted = (token) => Object.entries(rights).map(
    ([right, label]) => token.rights[right].length > 0 && h("div", soft(label), " ", filterList(token.rights[right])));
  // The console can't change its own token: the session would end before the dialog could show the new secret.
  const buttons = (token) => {
    const disabled = caller.admin.length === 0 || caller.tokens.includes(token.name);
    return h("div.buttons",
      h("button", {
        "aria-label": `Rotate: ${token.name}`,
        disabled: disabled || token.certificate || token.group !== "",
        onclick: () => askToRotate(token.name)
      },
        "Rotate"),
      h("button.risky",
        {"aria-label": `Revoke: ${token.name}`, disabled, onclick: () => askToRevoke(token.name, caller)}, "Revoke"));
  };
  return table(
    [
      {
        title: "Name",
        cell: (token) => [h("strong", token.name), token.certificate && soft(" certificate"),
          token.group && soft(` (group ${token.group})`), caller.tokens.includes(token.name) && soft(" you")]
      },
      {
        title: "Rights",
        kind: "wide",
        cell: (token) => [token.rights.operate && h("div", soft("Operate the cluster")), granted(token)]
      },
      {title: "Parent", cell: (token) => token.parent || soft("none")},
      {
        title: "Expires",
        cell: (token) => (token.expire_time ? timestamp(token.expire_time).slice(0, 16) : soft("never"))
      },
      {title: "Changes", kind: "actions", cell: buttons},
    ],
    tokens);
}

function secretView({secret}) {
  const copy = ({target}) => navigator.clipboard.writeText(secret).then(
    () => (target.textContent = "Copied"), () => (target.textContent = "Copy it by hand"));
  return h("div.message", h("strong", "Save the secret now. The cluster can't show it again."),
    h("div.toolbar", h("code.secret", secret),
      navigator.clipboard && h("button", {type: "button", onclick: copy}, "Copy")));
}

function askToCreate({name, ttl, kind, group = "", operate, ...lists}, caller) {
  const granted = Object.fromEntries(
    Object.keys(rights).map((right) => [right, lists[right].split("\n").map((line) => line.trim()).filter(Boolean)]));
  const certificate = kind === "certificate";
  confirmChange({
    title: `Create the token ${name}`,
    action: "Create token",
    consequences() {
      if (!operate && Object.values(granted).flat().length === 0)
        throw new Error("the token has no rights: give it at least one filter");
      return [
        granted.admin.includes("**") &&
          notice(
            "warn", h("strong", "It will have all rights"), " It can read and delete everything, and remove nodes."),
        ...Object.entries({publish: "publish to", subscribe: "subscribe to", admin: "administer"}).map(([
          right, verb
        ]) => granted[right].length > 0 && [`It may ${verb} `, h("span.topic", granted[right].join(", ")), "."]),
        operate && "It may change members and settings. That right neither reads nor deletes messages.",
        certificate && `It applies to client certificates with the common name ${name}.`,
        group && `It applies to all members of the group ${group}.`,
        ttl.trim() ? `It expires after ${ttl}.` : !caller.name && "It never expires.",
        caller.person
          ? "It stops working when the token of your group expires or is revoked, but not when you leave that group."
          : caller.name && `It stops working when your token, ${caller.name}, expires or is revoked.`,
      ];
    },
    async run() {
      const answer = await (await post(`tokens/${encodeURIComponent(name)}`,
                              {...granted, ttl: ttl.trim(), certificate, group, operate: Boolean(operate)}))
                       .json();
      return certificate || group ? `The token ${name} was created.` : secretView(answer);
    },
  });
}

function askToRotate(name) {
  confirmChange({
    title: `Rotate the token ${name}`,
    action: "Rotate",
    typed: name,
    consequences:
      () => ["It gets a new secret. The old one stops working at once, and its subscriptions and publishers end.",
        "Its rights, its quota and its descendants stay.",
  ],
    run: async () => secretView(await (await post(`rotate/${encodeURIComponent(name)}`)).json()),
  });
}

function askToRevoke(name, caller) {
  confirmChange({
    title: `Revoke the token ${name}`,
    action: "Revoke",
    typed: name,
    async consequences() {
      const lost = new Set([name]);
      for (const token of (await get("tokens")).tokens) { // parents come before their children
        if (lost.has(token.parent)) lost.add(token.name);
      }
      const descendants = [...lost].slice(1);
      return [
        caller.tokens.some((own) => lost.has(own)) &&
          notice("warn", h("strong", "Your own token descends from it"), " You will be signed out."),
        descendants.length > 0 &&
          h("strong", `This also revokes ${plural(descendants.length, "descendant")}: `, filterList(descendants), "."),
        "Its subscriptions and publishers end on all nodes. You can't undo this.",
      ];
    },
    run: () => remove(`tokens/${encodeURIComponent(name)}`).then(() => `The token ${name} was revoked.`),
  });
}
