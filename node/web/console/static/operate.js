// The Operate page. It has one part for each task; this file has the part for members.

import {get, post} from "./api.js";
import {backupCard} from "./backup.js";
import {certificatesCard} from "./certificates.js";
import {confirmChange} from "./confirm.js";
import {deletionCard} from "./deletion.js";
import {card, field, form, h, link, notice, soft, table, textInput} from "./dom.js";
import {plural, withoutRpcNoise} from "./format.js";
import {refreshing} from "./freshness.js";
import {majority, members, role, sighting, stateBadge, voters} from "./health.js";
import {quotasCard} from "./quotas.js";
import {retentionCard} from "./retention.js";
import {settingsCard} from "./settings.js";
import {tokensCard} from "./tokens.js";

// Each part is like a page. It also receives a function that returns a form for the parameter "search".
const parts = {
  members: ["Members", membersCard],
  retention: ["Retention", retentionCard],
  deletion: ["Deletion", deletionCard],
  tokens: ["Tokens", tokensCard],
  certificates: ["Certificates", certificatesCard],
  quotas: ["Quotas", quotasCard],
  settings: ["Settings", settingsCard],
  backup: ["Backup", backupCard],
};

export function operatePage(page) {
  const {parameters} = page, chosen = Object.hasOwn(parts, parameters.part) ? parameters.part : "members";
  const tab = ([part, [label]]) =>
    h("a", {id: `part-${part}`, href: link("operate", {part}), "aria-current": part === chosen && "true"}, label);
  const searchForm = (placeholder) =>
    form(({search}) => (location.hash = link("operate", {part: chosen, search: search})),
      field("Search", textInput("search", parameters.search, placeholder)), h("button", "Search"));
  return [h("nav.parts", {"aria-label": "Tasks"}, Object.entries(parts).map(tab)), parts[chosen][1](page, searchForm)];
}

function membersCard({caller, signal}) {
  return [
    !caller.operates && notice("plain", "You can look, but changing members needs a token that operates the cluster."),
    card("Members",
      "Drain a node for maintenance. Demote it if it may be away for long, and remove it if it won't " +
        "return. Each change shows its consequences first.",
      refreshing(signal, async () => memberTable(await get("cluster", {}, signal), caller)),
      h("p.about", "To add a node, start it with an empty data directory and ", h("code", "--join"),
        ". It normally votes within seconds, and is ready when it has copied enough to read all messages.")),
  ];
}

function memberTable(cluster, caller) {
  const buttons = (node) => h("div.buttons", changes.map((change) => {
    const id = node.member.node_id, label = change.label(node);
    const attributes = {
      "aria-label": `${label}: ${id}`,
      disabled: !caller.operates || !change.applies(node),
      onclick: () => ask(change, node)
    };
    return h(change.permanent ? "button.risky" : "button", attributes, label);
  }));
  return table(
    [
      {
        title: "Node",
        cell: ({member}) => [h("strong", member.node_id), " ", soft(member.api_address && `API ${member.api_address}`)]
      },
      {title: "State", cell: (node) => stateBadge(cluster, node)},
      {title: "Role", cell: role},
      {title: "Changes", kind: "actions", cell: buttons},
    ],
    members(cluster));
}

const votes = (node) => node.member.desired_role === "voter";
const isVoter = (cluster, id) => voters(cluster).some((node) => node.member.node_id === id);
const tryRemoval = (id) => post(`members/${id}`, {change: "remove", dry_run: true});

// changes describes the buttons of a node. Each function "consequences" receives a fresh overview of the cluster, and
// may throw if the cluster would refuse the change.
const changes = [
  {
    label: () => "Make leader",
    name: () => "lead",
    applies: (node) => node.member.healthy && node.member.role === "voter" && !node.member.leader,
    consequences: (cluster, id) => [`${cluster.leader_id} hands the leadership to ${id}.`,
      "Publishers wait for a moment. No message is lost."],
    report: (id) => `${id} is the leader.`,
  },
  {
    label: () => "Drain",
    name: () => "drain",
    applies: (node) => node.status,
    consequences(cluster, id) {
      // A drain has no dry run. This is the rule of Voters.MayStop.
      const {safe, state, faults} = forecast(voters(cluster), id);
      if (!safe && isVoter(cluster, id)) throw new Error(`${id} can't be drained now: ${state}.${faults}`);

      return [
        `${id} answers its open publishes, sends its subscribers to other nodes, and stops.`,
        ...departure(cluster, id),
        tolerance(voters(cluster), id),
        "It stays a member. Start it again when you are done, and it catches up. A supervisor such as " +
          "Kubernetes may start it at once.",
      ];
    },
    report: (id) => `${id} is stopping.`,
  },
  {
    label: (node) => (votes(node) ? "Demote" : "Promote"),
    name: (node) => (votes(node) ? "demote" : "promote"),
    applies: () => true,
    async consequences(cluster, id, node) {
      if (!votes(node))
        return [`${id} votes as soon as it has caught up.`, tolerance([...otherVoters(cluster, id), node])];

      // A demotion has no dry run. It has the checks of a removal, except that the node keeps its copy of the files.
      if (isVoter(cluster, id))
        await tryRemoval(id).catch((error) => error.code === "LAST_COPY" || Promise.reject(error));
      return [
        wrongNode(cluster, node),
        `${id} becomes a non-voter. It keeps all messages and serves clients, but it doesn't vote. You ` +
          "can promote it again.",
        tolerance(otherVoters(cluster, id)),
      ];
    },
    report: (id) => `The role of ${id} is changing.`,
  },
  {
    label: () => "Remove",
    name: () => "remove",
    permanent: true,
    applies: () => true,
    async consequences(cluster, id, node) {
      await tryRemoval(id);
      const lacking =
        members(cluster).filter((other) => other.member.node_id !== id && other.status?.history.missing_files > 0);
      return [
        wrongNode(cluster, node),
        !node.status && `${id} is down. ${sighting(node)}`,
        `${id} leaves the cluster for good, and is shut down. It can only return as a new node, with an ` +
          "empty data directory.",
        !node.status && votes(node) &&
          "If the node might come back, demote it instead. It then no longer counts as a voter, and you can " +
            "promote it again later.",
        ...departure(cluster, id),
        tolerance(otherVoters(cluster, id)),
        node.status && votes(node) && otherVoters(cluster, id).length < 3 &&
          "To replace it without that risk, add the new node first, and wait until it votes.",
        lacking.length > 0 &&
          h("strong",
            `${lacking[0].member.node_id} still lacks files. ` +
              `Wait until it has them: ${id} may have the only copy.`),
        location.protocol === "https:" && "Its certificate keeps all rights until you revoke it under Certificates.",
        "Afterwards you can shut down its machine.",
      ];
    },
    report: (id) => `${id} was removed. You can shut down its machine.`,
  },
];

function ask(change, node) {
  const id = node.member.node_id;
  confirmChange({
    title: `${change.label(node)}: ${id}`,
    action: change.label(node),
    typed: change.permanent && id,
    async preview() {
      const cluster = await get("cluster"), current = cluster.nodes.find((other) => other.member.node_id === id);
      // The table may be a few seconds old.
      const outdated = current && (change.name(current) !== change.name(node) || !change.applies(current));
      if (outdated) throw new Error(`the role or the state of ${id} has changed meanwhile: check the table again`);

      return {
        effects: await change.consequences(cluster, id, {...node, status: current?.status}),
        basis: voters(cluster).map(({member}) => [member.node_id, member.healthy]),
        drift: "The voters or their health have changed.",
        run: () => post(`members/${id}`, {change: change.name(node)}).then(() => change.report(id)),
      };
    },
  });
}

const otherVoters = (cluster, id) => voters(cluster).filter((node) => node.member.node_id !== id);

// wrongNode warns if the chosen node is running while other nodes are down. The user may have meant to choose one of
// those.
function wrongNode(cluster, {member, status}) {
  const down = members(cluster).filter((node) => !node.status).map((node) => node.member.node_id);
  if (!status || down.length === 0) return null;
  const others = `${new Intl.ListFormat("en").format(down)} ${down.length > 1 ? "are" : "is"} down`;
  return notice("warn", h("strong", `${member.node_id} is ${member.healthy ? "healthy" : "running"}, and ${others}`),
    " Check that you have chosen the right node.");
}

const departure = (cluster, id) => [id === cluster.leader_id && "It is the leader, so another voter takes over first.",
  id === cluster.node_id && "It serves this console. Continue in the console of another node.",
];

// forecast describes the health of the listed voters. The optional argument stopping is the ID of a voter that is about
// to stop. "safe" means that a majority is healthy, and "faults" has a sentence for each voter that isn't.
function forecast(list, stopping) {
  const staying = list.map((node) => node.member).filter((member) => member.node_id !== stopping);
  const healthy = staying.filter((member) => member.healthy).length, needed = majority(list.length);
  const fault = (member) => (member.unhealthy ? ` ${member.node_id} ${withoutRpcNoise(member.unhealthy)}.` : "");
  return {
    safe: healthy >= needed,
    spare: healthy + staying.filter((member) => member.copying).length - needed,
    state: `${healthy} of ${plural(list.length, "voter")} would be healthy, and the cluster needs ${needed}`,
    faults: staying.map(fault).join(""),
  };
}

// tolerance says how many more failures the voters of a forecast can survive.
function tolerance(list, stopping) {
  const {safe, spare, state, faults} = forecast(list, stopping);
  if (!safe) return notice("warn", h("strong", `This isn't safe now: ${state}.`), faults);
  if (spare === 0) return h("strong", `${state}. One more failure would stop it.`);
  return `${state}. It would survive ${plural(spare, "more failure")}.`;
}
