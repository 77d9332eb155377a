// The place that runs each change and reports its outcome, and the dialog that previews it first.

import {get} from "./api.js";
import {failure, field, h, notice, textInput, update} from "./dom.js";
import {capital} from "./format.js";
import {banner} from "./freshness.js";

const isNotice = (item) => item.matches?.(".notice");

// A node that refuses a change says so with a status below 500, or with 503.
const mayHaveWorked = ({unanswered, status}) => unanswered || (status >= 500 && status !== 503);

// runChange calls run, which makes a change and resolves to a text or a notice. It returns a notice in any case, and
// "made" is false only if the change surely wasn't made. A text becomes green, so a change that has done nothing, or
// less than its preview has promised, must resolve to a warning.
export async function runChange(run) {
  const stay = (event) => event.preventDefault(); // a reload would lose the report, which can have a secret
  addEventListener("beforeunload", stay);
  try {
    const report = await run();
    return {made: true, report: isNotice(report) ? report : notice("good", report)};
  } catch (error) {
    if (!mayHaveWorked(error)) return {made: false, report: failure(error)};
    const report = notice("bad", h("strong", "The outcome is unknown"),
      ` ${capital(error.message)}. The change may have been made, or may still be made. Check before you repeat it.`);
    return {report};
  } finally {
    removeEventListener("beforeunload", stay);
    dispatchEvent(new Event("refresh"));
  }
}

// confirmChange shows the consequences of a change, and makes it if the user agrees.
//
// preview() resolves to a plan, or rejects if the change would be refused. A plan has these fields:
//
//   - effects: a list of sentences. Notices in the list go above them.
//   - run(signal): makes exactly that change; see runChange. The signal is aborted when the dialog closes.
//   - basis: the facts that the effects depend on, if they can change. The confirmation then previews again. If the
//     basis differs, nothing is changed, and the user sees the new plan.
//   - drift: a sentence for a basis that may never hold still. The second plan says it, and isn't checked again.
//
// For a change that can't be undone, set "typed" to a text that the user must type. Set "stoppable" if closing the
// dialog really stops run. Otherwise the dialog stays until it has the outcome. "done" is called after a success.
export async function confirmChange({title, action, preview, typed, stoppable, done}) {
  const body = h("div.stack", h("p.soft", "Checking…")), state = h("div.stack");
  const closed = new AbortController();
  const proof = typed && textInput("proof", "", "", {oninput: () => (yes.disabled = proof.value !== typed)});
  const yes = h(typed ? "button.danger" : "button.primary", {disabled: true}, action);
  const no = h("button", {type: "button", autofocus: true, onclick: () => dialog.close()}, "Cancel");
  let plan, running = false;

  function offer(next, ...remarks) {
    plan = next;
    const {notices = [], sentences = []} =
      Object.groupBy(plan.effects.filter(Boolean), (item) => (isNotice(item) ? "notices" : "sentences"));
    body.replaceChildren(...remarks, ...notices, h("ul", sentences.map((text) => h("li", text))),
      proof ? field(`Type ${typed} to confirm`, proof) : "");
    if (proof) proof.value = "";
    yes.disabled = Boolean(proof);
  }

  function finish(...report) {
    body.replaceChildren(...report);
    yes.remove();
    no.textContent = "Close";
  }

  async function confirm() {
    if (plan.basis !== undefined) {
      const current = await preview();
      if (JSON.stringify(current.basis) !== JSON.stringify(plan.basis))
        return offer(current.drift ? {...current, basis: undefined} : current,
          notice("warn", h("strong", "This has changed since the preview"), " Nothing was done. Check it again. ",
            current.drift));
    }
    const {made, report} = await runChange(() => plan.run(closed.signal));
    finish(report);
    if (made) done?.();
  }

  // While a change runs, the dialog covers the page, so it repeats what the banner says.
  const showProgress = () => update(state, h("p.soft", "Waiting for the cluster. This can't be cancelled any more."),
    banner.firstChild && notice("warn", banner.querySelector("strong").textContent, "."));

  async function onsubmit(event) {
    event.preventDefault();
    if (yes.disabled) return;
    yes.disabled = true;
    running = no.hidden = !stoppable;
    if (running) showProgress();
    const timer = running && setInterval(showProgress, 1000);
    await confirm().catch((error) => finish(failure(error), h("p", "Nothing was changed.")));
    clearInterval(timer);
    update(state);
    running = no.hidden = false;
    no.focus();
  }

  function onclose() {
    if (running && dialog.isConnected) return dialog.showModal(); // a browser lets a second Escape through
    closed.abort();
    dialog.remove();
  }

  const oncancel = (event) => void (running && event.preventDefault());
  const dialog = h("dialog", {"aria-labelledby": "question", onclose, oncancel},
    h("form.stack", {onsubmit}, h("h2", {id: "question"}, title), h("div.stack", {role: "status"}, body, state),
      h("div.buttons", no, yes)));
  // The dialog is outside the page, so that an outcome survives the browser's Back button. A mere preview doesn't.
  addEventListener("hashchange", () => yes.isConnected && !running && dialog.close(), {signal: closed.signal});
  document.body.append(dialog);
  dialog.showModal();
  try {
    offer(await preview());
  } catch (error) {
    body.replaceChildren(failure(error));
  }
}

// impactNotice names the groups and backups that a change would affect.
export const impactNotice = (impacts) => impacts.length > 0 &&
  notice("warn", h("strong", "This can do harm"), impacts.map(({text}) => h("div", `${capital(text)}.`)));

// reasonOf returns the node's reason for a refusal, as a sentence without its full stop.
export const reasonOf = (error) => failure(error).textContent;

// missNotice shows the node's warning that a request has probably missed its target.
export const missNotice = (warning) => warning && notice("warn", `${capital(warning)}.`);

// removed returns the report of a removal, or the node's warning that there was nothing to remove.
export const removed = (report) => ({warning}) => missNotice(warning) ?? report;

// removalNotice resolves to the impactNotice for removing a group.
export const removalNotice = async (what) => impactNotice((await get("removals/preview", what)).impacts);
