import {callBackend, Sender} from "./backend.js";

const pageSize = 50;
const maxPayloadBytes = 50_000; // the backend takes 8,000 bytes of text, and JSON needs up to six bytes for each
const timeFormat = new Intl.DateTimeFormat(undefined, {dateStyle: "medium", timeStyle: "short"});

const fromTemplate = (id) => document.getElementById(id).content.firstElementChild.cloneNode(true);

// Returns the author and the text of a message, or null if the backend can't have written it. Any program with the
// right to publish can write to the topic, and an exception here would hide the whole conversation from all members.
function parseContent(message) {
  if (message.payload.length > maxPayloadBytes) return null;
  try {
    const {author, text} = message.json();
    return typeof author === "string" && typeof text === "string" ? {author, text} : null;
  } catch {
    return null;
  }
}

// Shows the messages of one topic, and sends new ones. All text goes through textContent, so it can't run a script.
export class Conversation {
  constructor({topic, title, members}, session) {
    this.topic = topic;
    this.session = session;
    this.sender = new Sender(topic);

    this.link = Object.assign(document.createElement("a"), {href: `#${topic}`, textContent: title});
    document.querySelector("nav").append(this.link);

    this.section = fromTemplate("conversation");
    this.$("h2").textContent = title;
    this.$(".members").textContent = members.join(", ");
    this.$(".older").onclick = () => this.loadOlder();
    this.$(".erase").onclick = () => confirm(`Erase "${title}" for all members?`) && this.erase();
    this.$("form").onsubmit = (event) => {
      event.preventDefault();
      this.send();
    };
    document.querySelector("#chat").append(this.section);
  }

  // Shows the last messages up to a seq. The caller passes all later ones to `add`.
  start(client, seq) {
    this.client = client;
    this.before = seq + 1n;
    this.paging = new AbortController();
    this.$(".send").disabled = false;
    this.loadOlder();
  }

  add(message) {
    this.$(".live").append(this.render(message));
    this.link.classList.toggle("unread", this.section.hidden);
  }

  async loadOlder() {
    const {signal} = this.paging;
    const button = this.$(".older");
    button.hidden = false;
    button.disabled = true;

    try {
      const messages = await this.client.page(this.topic, {limit: pageSize, before: this.before, signal});
      this.$(".history").prepend(...messages.map((message) => this.render(message)));
      this.before = messages[0]?.seq;
      button.hidden = messages.length < pageSize || messages[0].prev === 0n;
    } catch (error) {
      if (signal.aborted) return;
      this.report(`Can't load older messages: ${error.message}`);
    }
    button.disabled = false;
  }

  // The draft stays until the message is stored. The subscription then shows it, in the same place for everyone.
  async send() {
    const input = this.$("input");
    if (input.readOnly) return;
    input.readOnly = true;
    this.$(".send").textContent = "Sending";
    this.report("");

    try {
      await this.sender.post(input.value);
      input.value = "";
      this.$(".scroller").scrollTop = 0; // the bottom; see chat.css
    } catch (error) {
      this.report(error.message);
    }
    input.readOnly = false;
    this.$(".send").textContent = "Send";
  }

  // This page learns of the erasure like all others, from its subscription.
  async erase() {
    this.report("");
    try {
      await callBackend("DELETE", `conversation?topic=${encodeURIComponent(this.topic)}`);
    } catch (error) {
      this.report(`Can't erase the conversation: ${error.message}`);
    }
  }

  render(message) {
    const content = parseContent(message);
    const {author, text} = content ?? {author: "", text: "This message can't be shown."};

    const article = fromTemplate("message");
    article.classList.toggle("foreign", !content);
    article.classList.toggle("own", author === this.session.user);
    article.querySelector("b").textContent = author;
    article.querySelector("time").textContent = timeFormat.format(message.time);
    article.querySelector("p").textContent = text;
    return article;
  }

  select(selected) {
    this.section.hidden = !selected;
    this.link.setAttribute("aria-current", selected);
    if (selected) this.link.classList.remove("unread");
  }

  // Drops all messages, also those that are being loaded.
  clear() {
    this.paging?.abort();
    this.$(".older").hidden = true;
    this.$(".history").replaceChildren();
    this.$(".live").replaceChildren();
  }

  remove() {
    this.link.remove();
    this.section.remove();
  }

  report(problem) {
    this.$(".problem").textContent = problem;
  }

  $(selector) {
    return this.section.querySelector(selector);
  }
}
