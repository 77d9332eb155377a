// The dialog that every change goes through.

import {failure, get} from "./api.js";
import {field, h, notice, textInput, update} from "./dom.js";

// confirmChange shows the consequences of a change, and makes it if the user agrees.
//
// consequences() resolves to a list of sentences, or rejects if the change would be refused. Notices in the list go
// above the sentences. run(signal) makes the change and resolves to a report, which is a text or a notice; the signal
// is aborted when the dialog closes. For a change that can't be undone, set the option "typed" to a text that the user
// must type to confirm.
export async function confirmChange({title, action, consequences, run, typed}) {
  const body = h("div.stack", h("p.soft", "Checking…")), trouble = h("div");
  const closed = new AbortController();
  const proof = typed && textInput("proof", "", "");
  const yes = h(typed ? "button.danger" : "button.primary", {disabled: true}, action);
  const no = h("button", {type: "button", autofocus: true, onclick: () => dialog.close()}, "Cancel");

  async function onsubmit(event) {
    event.preventDefault();
    yes.disabled = true;
    try {
      const report = await run(closed.signal);
      body.replaceChildren(report.matches?.(".notice") ? report : notice("good", report));
      trouble.remove();
      yes.remove();
      no.textContent = "Close";
    } catch (error) {
      update(trouble, failure(error));
    }
    no.focus();
    dispatchEvent(new Event("refresh"));
  }

  const onclose = () => {
    closed.abort();
    dialog.remove();
  };
  const dialog = h("dialog", {"aria-labelledby": "question", onclose},
    h("form.stack", {onsubmit}, h("h2", {id: "question"}, title), h("div", {role: "status"}, body), trouble,
      h("div.buttons", no, yes)));
  document.querySelector("main").append(dialog);
  dialog.showModal();
  try {
    const all = (await consequences()).filter(Boolean);
    const {notices = [], sentences} =
      Object.groupBy(all, (item) => (item.matches?.(".notice") ? "notices" : "sentences"));
    body.replaceChildren(...notices, h("ul", sentences.map((text) => h("li", text))),
      proof ? field(`Type ${typed} to confirm`, proof) : "");
    yes.disabled = Boolean(proof);
    if (proof) proof.oninput = () => (yes.disabled = proof.value !== typed);
  } catch (error) {
    body.replaceChildren(failure(error));
  }
}

// impactNotice names the groups and backups that a change would affect.
export const impactNotice = (impacts) => impacts.length > 0 &&
  notice("warn", h("strong", "This can do harm"),
    impacts.map(({text}) => h("div", `${text[0].toUpperCase()}${text.slice(1)}.`)));

// removed returns the report of a removal, or the node's warning that there was nothing to remove.
export const removed = (report) => async (response) => missNotice((await response.json()).warning) ?? report;

// missNotice shows the node's warning that a request has probably missed its target.
export const missNotice = (warning) => warning && notice("warn", `${warning[0].toUpperCase()}${warning.slice(1)}.`);

// removalNotice resolves to the impactNotice for removing a group.
export const removalNotice = async (what) => impactNotice((await get("removals/preview", what)).impacts);
