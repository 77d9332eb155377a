// The form that publishes a message, on the Messages page.

import {post} from "./api.js";
import {runChange} from "./confirm.js";
import {field, form, h, link, nameInput, select, textArea, update} from "./dom.js";

// formats maps each format of the form to a function that checks a payload, and returns its fields for the API.
const formats = {
  text: (payload) => ({payload}),
  json(payload) {
    try {
      JSON.parse(payload);
    } catch (error) {
      throw new Error(`the payload isn't JSON (${error.message}): correct it, or choose the format Text`);
    }
    return {payload}; // as it was typed, because parsing rounds large numbers
  },
  base64(payload) {
    try {
      return {payload_base64: btoa(atob(payload))};
    } catch {
      throw new Error("the payload isn't Base64: correct it, or choose the format Text");
    }
  },
};

function parseHeaders(text) {
  return text.split("\n").filter((line) => line.trim()).map((line) => {
    const [, key, value] = line.match(/^([^=]+)=(.*)$/s) ?? [];
    if (!key) throw new Error(`“${line}” isn't a header: write one KEY=VALUE per line`);
    return {key, value};
  });
}

// publishCard returns a card that opens to the form. The filter suggests the topic.
export function publishCard(filter) {
  const outcome = h("div.stack", {role: "status"}), button = h("button.primary", "Publish");
  let sending = false;

  // The button stays disabled until the message is edited, because a publish can end between two clicks of a double
  // click.
  async function publish({topic, headers, payload, format}) {
    if (sending) return;
    sending = button.disabled = true;
    update(outcome);
    const {made, report} = await runChange(async () => {
      const message = {topic, headers: parseHeaders(headers), ...formats[format](payload)};
      const {seq} = await post("messages", {atomic: true}, message);
      return ["Published as ", h("a", {href: link("messages", {filter: topic, from: seq})}, `#${seq}`), "."];
    });
    sending = false;
    if (made === false) button.disabled = false;
    const again = h("button", {onclick: () => publish({topic, headers, payload, format})}, "Publish it again");
    update(outcome, report, made !== false && h("div", again));
  }

  const editor = form(publish, field("Topic", nameInput("topic", filter.split("*")[0], "a/b/c", {required: true})),
    field("Format", select({name: "format"}, {text: "Text", json: "JSON", base64: "Base64"})),
    h("div.pair.uneven", field("Payload", textArea("payload", 4)),
      field("Headers", textArea("headers", 4, "one KEY=VALUE per line"))),
    button);
  editor.oninput = () => (button.disabled = false);
  return h("details.card", h("summary", "Publish a message"), h("div.message", editor, outcome));
}
