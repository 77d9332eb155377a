// The tokens on the Operate page.

import {get, parse, post, remove} from "./api.js";
import {confirmChange} from "./confirm.js";
import {
  badge,
  card,
  empty,
  field,
  form,
  h,
  levelList,
  nameInput,
  notice,
  select,
  soft,
  table,
  textArea,
  textInput,
  typedName
} from "./dom.js";
import {count, exactDuration, plural, timestamp} from "./format.js";
import {refreshing} from "./freshness.js";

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
    !caller.name && notice("warn", "This cluster accepts clients without a token. Tokens protect nothing here."),
    h("section.card", h("div.toolbar", h("h2", "Tokens"), searchForm("part of a name")),
      h("p.about", "A token stops working when its parent expires or is revoked. ",
        !isAdmin && "To create tokens, you need one that administers a filter."),
      refreshing(signal, render, () => 10)),
    isAdmin &&
      card("New token",
        "Write one filter per line. A token that administers a filter may also publish and subscribe to it.",
        form((values) => askToCreate(values, caller), field("Name", nameInput("name", "", "billing", {required: true})),
          field("Valid for", textInput("ttl", "", "12h or 90d")),
          caller.operator &&
            field("Signs in with", select({name: "kind"}, {secret: "A secret", certificate: "A client certificate"})),
          caller.operator && field("Or for this OpenID Connect group", nameInput("group", "", "data-team")),
          h("div.triple", Object.entries(rights).map(([right, label]) => field(label, textArea(right, 2, "a/b/**")))),
          caller.operator && h("label.check", h("input", {type: "checkbox", name: "operate"}), "Operate the cluster"),
          h("button", "Create…"))),
    isAdmin &&
      card("Renew a token", "It gets a new secret, and the old one keeps working while you deploy the new one.",
        form(askToRenew, field("Token to renew", nameInput("renewed", "", "billing", {required: true})),
          field("Grace period", textInput("grace", "1h", "", {required: true})),
          field("New lifetime", textInput("lifetime", "", "90d, or empty to keep the expiry")), h("button", "Renew…"))),
  ];
}

const filterList = (filters) => [h("span.topic", levelList(filters.slice(0, 10))),
  filters.length > 10 && ` and ${count(filters.length - 10)} more`];

const hasExpired = (token) => Date.parse(token.expire_time) <= Date.now();

function tokenTable(tokens, caller) {
  const granted = (token) => Object.entries(rights).map(
    ([right, label]) => token.rights[right].length > 0 && h("div", soft(label), " ", filterList(token.rights[right])));
  // The console can't change its own token: the session would end before the dialog could show the new secret.
  const buttons = (token) => {
    const disabled = caller.admin.length === 0 || caller.tokens.includes(token.name);
    return h("div.buttons",
      h("button", {
        "aria-label": `Rotate: ${token.name}`,
        disabled: disabled || token.certificate || token.group !== "" || hasExpired(token),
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
          token.group && soft(` (group ${token.group})`), caller.tokens.includes(token.name) && soft(" you"),
          hasExpired(token) && [" ", badge("bad", "Expired")],
          Date.parse(token.grace_end_time) > Date.now() &&
            soft(` (old secret until ${timestamp(token.grace_end_time).slice(0, 16)})`)]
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

// severalFilters matches a line that looks like a list: "a, b" or "a/x b/x". A topic's name can have such characters.
const severalFilters = /,|\/.*[;\s].*\//;

function parseFilters(text) {
  return text.split("\n").map((line) => line.trim()).filter(Boolean).map((line) => {
    if (typedName(line) === line ? severalFilters.test(line) : /["'”][,;\s]+["'“]/.test(line))
      throw new Error(`“${line}” looks like several filters: write one per line, or put a single filter in quotes`);
    return typedName(line);
  });
}

// expiry says when a token with a new lifetime in seconds expires. The node shortens that to the expiry of its parent,
// which is one of the named tokens. A user with several groups has several.
async function expiry(seconds, parentNames) {
  const {tokens} = await get("tokens");
  const wanted = seconds ? Date.now() + 1000 * seconds : Infinity;
  const [sooner] =
    tokens.filter(({name, expire_time}) => parentNames.includes(name) && Date.parse(expire_time) < wanted)
      .sort((a, b) => Date.parse(a.expire_time) - Date.parse(b.expire_time));
  const minute = (time) => timestamp(time).slice(0, 16);
  if (!sooner)
    return seconds ? `It expires after ${exactDuration(seconds)}, at ${minute(wanted)}.` : "It never expires.";

  const verb = parentNames.length > 1 ? "may expire" : "expires";
  const real = `It ${verb} at ${minute(sooner.expire_time)}, together with its parent ${sooner.name}.`;
  return seconds ? notice("warn", h("strong", "It can't outlive its parent"), ` ${real}`) : real;
}

function askToCreate({name, ttl, kind, group = "", operate, ...lists}, caller) {
  const certificate = kind === "certificate", path = `tokens/${encodeURIComponent(name)}`;
  async function preview() {
    const granted = Object.fromEntries(Object.keys(rights).map((right) => [right, parseFilters(lists[right])]));
    if (!operate && Object.values(granted).flat().length === 0)
      throw new Error("the token has no rights: give it at least one filter");
    const seconds = ttl && await parse("duration", ttl, "Valid for");
    const request = {...granted, ttl: ttl && `${seconds}s`, certificate, group, operate: Boolean(operate)};
    await post(path, {...request, dry_run: true});
    const may = (right, verb) =>
      granted[right].length > 0 && [`It may ${verb} `, h("span.topic", levelList(granted[right])), "."];
    return {
      effects: [
        granted.admin.includes("**") &&
          notice(
            "warn", h("strong", "It will have all rights"), " It can read and delete everything, and remove nodes."),
        may("publish", "publish to"),
        may("subscribe", "subscribe to"),
        may("admin", "administer"),
        operate && "It may change members and settings. That right neither reads nor deletes messages.",
        certificate && `It applies to client certificates with the common name ${name}.`,
        group && `It applies to all members of the group ${group}.`,
        await expiry(seconds, caller.tokens),
        caller.person
          ? "It stops working when the token of your group expires or is revoked, but not when you leave that group."
          : caller.name && `It stops working when your token, ${caller.name}, expires or is revoked.`,
      ],
      async run() {
        const answer = await post(path, request);
        return certificate || group ? `The token ${name} was created.` : secretView(answer);
      },
    };
  }
  confirmChange({title: `Create the token ${name}`, action: "Create token", preview});
}

// family returns a token and its descendants. Their IDs tell them from later tokens with the same names.
async function family(name) {
  const found = new Map();
  for (const token of (await get("tokens")).tokens) { // parents come before their children
    if (token.name === name || found.has(token.parent)) found.set(token.name, token.id);
  }
  if (found.size === 0) throw new Error(`the token ${name} no longer exists`);
  return found;
}

function askToRotate(name) {
  const path = `rotate/${encodeURIComponent(name)}`;
  async function preview() {
    await post(path, {dry_run: true});
    return {
      effects: [
        "It gets a new secret. The old one stops working at once, and its subscriptions and publishers end.",
        "Its rights, its quota, its producers and its descendants stay.",
      ],
      basis: (await family(name)).get(name),
      run: () => post(path).then(secretView),
    };
  }
  confirmChange({title: `Rotate the token ${name}`, action: "Rotate", typed: name, preview});
}

function askToRenew({renewed: name, grace, lifetime: ttl}) {
  const path = `rotate/${encodeURIComponent(name)}`;
  async function preview() {
    const graceSeconds = await parse("duration", grace, "Grace period");
    const seconds = ttl && await parse("duration", ttl, "New lifetime");
    const request = {grace: `${graceSeconds}s`, ttl: ttl && `${seconds}s`};
    await post(path, {...request, dry_run: true});
    const parent = (await get("tokens")).tokens.find((token) => token.name === name)?.parent;
    return {
      effects: [
        `It gets a new secret. The old one stops working after ${exactDuration(graceSeconds)}, or when it expires.`,
        ttl && await expiry(seconds, [parent]),
        "Its rights, its quota, its producers and its descendants stay.",
      ],
      basis: (await family(name)).get(name),
      run: () => post(path, request).then(secretView),
    };
  }
  confirmChange({title: `Renew the token ${name}`, action: "Renew token", preview});
}

function askToRevoke(name, caller) {
  async function preview() {
    const lost = await family(name), descendants = [...lost.keys()].slice(1);
    return {
      effects: [
        caller.tokens.some((own) => lost.has(own)) &&
          notice("warn", h("strong", "Your own token descends from it"), " You will be signed out."),
        descendants.length > 0 &&
          h("strong", `This also revokes ${plural(descendants.length, "descendant")}: `, filterList(descendants), "."),
        "Its subscriptions and publishers end on all nodes. You can't undo this.",
      ],
      basis: [...lost],
      run: () => remove(`tokens/${encodeURIComponent(name)}`).then(() => `The token ${name} was revoked.`),
    };
  }
  confirmChange({title: `Revoke the token ${name}`, action: "Revoke", typed: name, preview});
}
