// The busiest tenants, on the Cluster page.

import {get} from "./api.js";
import {card, h, notice, soft, table} from "./dom.js";
import {bytes, digits, percent} from "./format.js";
import {refreshing} from "./freshness.js";

const mostRows = 10;

export const tenantsCard = (signal) =>
  card("Busiest tenants", "Who has loaded each node in the last 5 to 10 seconds, including short reads. Experimental.",
    refreshing(signal, async () => tenantTable(await get("tenants", {}, signal))));

function tenantTable({tenants, silent_nodes}) {
  const name = (t) => [h("div", h("strong", t.tenant)),
    t.busiest_client && soft(`${percent(t.busiest_client_share)} from ${t.busiest_client}`),
  ];
  const rate = (title, field, format) =>
    ({title, kind: "number", cell: (t) => (t[field] > 0 ? `${format(t[field])}/s` : soft("–"))});
  return [
    table(
      [
        {title: "Tenant", cell: name},
        {title: "Node", cell: (t) => t.node_id},
        rate("Calls", "call_rate", digits),
        rate("Published", "published_byte_rate", bytes),
        rate("Delivered", "delivered_byte_rate", bytes),
        rate("Examined", "examined_byte_rate", bytes),
      ],
      tenants.slice(0, mostRows)),
    tenants.length > mostRows && h("p.about", h("code", "chorale status --tenants"), " shows more."),
    silent_nodes.length > 0 &&
      notice("warn", `No answer from ${silent_nodes.join(", ")}, so this list may be incomplete.`),
  ];
}
