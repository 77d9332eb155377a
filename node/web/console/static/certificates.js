// The certificates on the Operate page.

import {get, post} from "./api.js";
import {confirmChange} from "./confirm.js";
import {empty, h, notice, soft, table} from "./dom.js";
import {ago, count, timestamp} from "./format.js";
import {refreshing} from "./freshness.js";

const mostShown = 200;

export function certificatesCard({parameters: {search = ""}, caller, signal}, searchForm) {
  if (!caller.operates)
    return notice("plain", "To see and revoke certificates, you need a token that operates the cluster.");
  const render = async () => {
    const {certificates, more, silent_nodes: silent} = await get("certificates", {search}, signal);
    if (certificates.length === 0)
      return empty(
        search ? `No certificate has “${search}” in its name, fingerprint or nodes.` : "This cluster doesn't use TLS.");
    return [
      silent.length > 0 &&
        notice("warn", `The clients of ${silent.join(", ")} are missing, because there was no answer.`),
      certificateTable(certificates.slice(0, mostShown), caller),
      (more || certificates.length > mostShown) &&
        h("p.about",
          `These are the first ${count(Math.min(certificates.length, mostShown))}. Search to find the others.`),
    ];
  };
  return h("section.card", h("div.toolbar", h("h2", "Certificates"), searchForm("name, fingerprint or node")),
    h("p.about",
      "The certificates of the nodes, the revoked ones, and those of clients. A node remembers its last " +
        "10,000 clients until it stops."),
    refreshing(signal, render, () => 10));
}

const short = ({fingerprint}) => `${fingerprint.slice(0, 16)}…`;

function users({members, former_nodes: former, connect_address: address, connect_time: time}) {
  if (members.length > 0) return `member ${members.join(", ")}`;
  if (former.length > 0) return `formerly ${former.join(", ")}`;
  return address ? [address, " ", soft(ago(time))] : soft("unknown");
}

function certificateTable(certificates, caller) {
  const button = (c) => {
    const allowed = c.members.length === 0 && (caller.operator || c.former_nodes.length > 0);
    return !c.revoke_time &&
      h("div.buttons",
        h("button.risky", {"aria-label": `Revoke: ${c.name}`, disabled: !allowed, onclick: () => askToRevoke(c)},
          "Revoke"));
  };
  return table(
    [
      {title: "Name", cell: (c) => [h("strong", c.name), " ", h("span", {title: c.fingerprint}, soft(short(c)))]},
      {title: "Used by", kind: "wide", cell: users},
      {
        title: "State",
        cell: (c) => (c.revoke_time ? h("strong", `revoked ${ago(c.revoke_time)}`)
                                    : c.expire_time && `until ${timestamp(c.expire_time).slice(0, 10)}`)
      },
      {title: "Changes", kind: "actions", cell: button},
    ],
    certificates);
}

function askToRevoke(c) {
  const {fingerprint} = c;
  confirmChange({
    title: `Revoke the certificate of ${c.name || short(c)}`,
    action: "Revoke",
    typed: c.name,
    async preview() {
      const {certificates} = await post("revocations", {fingerprint, dry_run: true});
      if (certificates.every((found) => found.revoke_time)) throw new Error("the certificate is revoked already");

      const effects = [
        "All nodes refuse it, and any other certificate with the same key. Its connections end.",
        c.former_nodes.length > 0 && "The node also had the gossip key. If others may have it now, change it.",
      ];
      const run = () => post("revocations", {fingerprint}).then(() => "The certificate was revoked.");
      return {effects, basis: fingerprint, run}; // with a basis, the confirmation checks again
    },
  });
}
