// The backups on the Operate page. The console doesn't take them; node/web/DESIGN.md says why.

import {get, subscribe} from "./api.js";
import {card, h, soft, update} from "./dom.js";
import {bytes, plural} from "./format.js";
import {refreshing, ticking} from "./freshness.js";
import {members} from "./health.js";

export function backupCard({caller, signal}) {
  const last = h("p", !caller.operator && "To take a backup, you need a token that administers **.");
  if (caller.operator) {
    lastBackup(signal).then(
      (text) => update(last, text), (error) => update(last, soft(`The audit log can't be read: ${error.message}`)));
  }
  return card("Backup", null, last,
    refreshing(signal, async () => h("div.message", instructions(await get("cluster", {}, signal)))));
}

// lastBackup describes the newest backup in the audit log. A cluster without TLS and tokens has no such log.
async function lastBackup(signal) {
  const newest = async (where) => {
    for await (const {event, payload, time} of subscribe({filter: "_audit", backward: true, limit: 1, where}, signal)) {
      if (event === "message") return {...JSON.parse(payload), time};
    }
  };
  const found = await newest('json.action == "ReadState" && json.result == "OK"');
  if (!found) return (await newest()) && h("strong", "The audit log shows no backup.");
  return [
    h("strong", "The last backup started ", ticking(found.time)),
    `, by ${found.by} at ${found.from}. Only its exit code says whether it finished.`
  ];
}

function instructions(cluster) {
  const {history} = cluster.nodes.find((node) => node.member.node_id === cluster.node_id).status;
  const addresses = members(cluster).map((node) => node.member.api_address).filter(Boolean).join(),
        secured = location.protocol === "https:";
  return [
    h("p",
      `A first backup copies ${bytes(history.bytes)} in ` +
        `${plural(history.segments + history.stores, "data file")}, and the newest messages, tokens and ` +
        "policies. Later ones copy only new files. Publishing goes on meanwhile. Run this on the machine " +
        "that will keep the backup:"),
    h("pre.payload", {tabindex: 0},
      h("code", `chorale backup /backup/chorale --addr ${addresses}`, secured && " --tls-ca chorale-certs/ca.crt")),
    h("p.about", secured && ["Set ", h("code", "CHORALE_TOKEN"), " to a token that administers **. "],
      "A backup is encrypted only if you add ", h("code", "--recipient"), ". ", h("code", "chorale restore"),
      " creates a new cluster from one."),
  ];
}
