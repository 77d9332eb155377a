// The retention policies on the Operate page.

import {get, post, refreshing, remove} from "./api.js";
import {confirmChange, impactNotice, missNotice, removed} from "./confirm.js";
import {card, empty, field, form, h, levels, soft, table, textInput} from "./dom.js";
import {bytes, count, duration, parseSize, plural} from "./format.js";

export function retentionCard({caller, signal}) {
  const isAdmin = caller.admin.length > 0;
  const render = async () => {
    const {policies} = await get("retention", {}, signal);
    const limit = (value, format) => (value ? format(value) : soft("no limit"));
    const age = ({max_age_seconds: own,
      effective_max_age_seconds:
        effective}) => [limit(effective, duration), (effective || 0) !== (own || 0) && soft(" (inherited)")];
    const removal = ({filter}) => h("button",
      {"aria-label": `Remove the policy for ${filter}`, disabled: !isAdmin, onclick: () => askToRemove(filter)},
      "Remove");
    return policies.length === 0
      ? empty("There is no policy, so all messages are kept.")
      : table(
          [
            {title: "Filter", cell: (p) => h("span.topic", levels(p.filter))},
            {title: "Age", kind: "number", cell: age},
            {title: "Size", kind: "number", cell: (p) => limit(p.max_bytes, bytes)},
            {title: "Messages per topic", kind: "number", cell: (p) => limit(p.keep_last, count)},
            {title: "Also limited by", cell: (p) => (p.limited_by?.length ? p.limited_by.join(", ") : soft("nothing"))},
            {title: "Changes", kind: "actions", cell: removal},
          ],
          policies);
  };
  return card("Retention",
    "A message is deleted when it exceeds a limit of any policy. A new policy replaces the one with the " +
      "same filter.",
    refreshing(signal, render),
    isAdmin ? form(askToSet, field("Filter", textInput("filter", "", "** or a/b/**")),
                field("Keep for", textInput("age", "", "12h or 30d")),
                field("Keep at most", textInput("size", "", "500MiB or 2GiB")),
                field("Keep per topic", textInput("last", "", "number of messages")), h("button", "Preview…"))
            : h("p.about", "To change a policy, you need a token that administers its filter."));
}

// change adds the current version to a request, so that it can't take effect after a newer one.
async function change(send, policy) {
  const {version} = await get("retention", {});
  return send("retention", {...policy, version});
}

function askToSet({filter, age, size, last}) {
  const policy = () => ({filter, age: age.trim(), bytes: parseSize(size.trim()), keep_last: last.trim()});
  confirmChange({
    title: `Set the retention of ${filter}`,
    action: "Set policy",
    typed: "delete",
    async consequences() {
      const {messages, bytes: freed, impacts, warning} = await get("retention/preview", policy());
      const limits = [
        age && `are older than ${age}`, size && `exceed ${size}`, last && `aren't among the last ${last} of their topic`
      ].filter(Boolean).join(" or ");
      return [
        missNotice(warning),
        impactNotice(impacts),
        messages.high === 0
          ? "No message would be deleted now."
          : h("strong",
              `About ${plural(messages.estimate, "message")} (${bytes(freed.estimate)}) would be deleted now.`),
        `From now on, the oldest messages of ${filter} are deleted when they ${limits}.`,
        "Deleted messages can't be restored. Subscribers that haven't read them miss them.",
      ];
    },
    run: () => change(post, policy()).then(() => `The policy for ${filter} is set.`),
  });
}

function askToRemove(filter) {
  confirmChange({
    title: `Remove the policy for ${filter}`,
    action: "Remove policy",
    consequences:
      () => ["Its messages are kept from now on, unless another policy deletes them. They need more disk space.",
        "Deleted messages don't come back.",
  ],
    run: () => change(remove, {filter}).then(removed(`The policy for ${filter} was removed.`)),
  });
}
