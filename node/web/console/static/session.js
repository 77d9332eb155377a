// Signing in and out. All tabs with one host name share a session. Those with the same port tell each other when it
// changes, and the others learn it from their next request.

import {get, node, post, remove, sleep} from "./api.js";
import {failure, field, form, h, nameInput, notice, soft, update} from "./dom.js";
import {loading, watchNode} from "./freshness.js";
import {beginLogin, finishLogin} from "./login.js";

const otherTabs = new BroadcastChannel("chorale.session");

// caller describes the token that has signed in, or is null.
export let caller = null;

let session = new AbortController(), show, route;

// manageSession finds out who is signed in, now and after each change. It then calls the function route. As long as
// nobody is, it shows its own pages with the function show(title, build).
export function manageSession(pages) {
  ({show, route} = pages);
  otherTabs.onmessage = start;
  addEventListener("sessionlost", ({detail: error}) => caller && recover(error));
  finishLogin().then((loggedIn) => (loggedIn ? startEverywhere() : start()), showSignIn);
}

// recover handles a request that the node has refused because of its session.
async function recover(error) {
  if (error.code !== "SESSION_CHANGED") return showSignIn(error);

  const interrupted = document.querySelector("dialog");
  await start();
  if (caller) sayInHeader("warn", "Another tab has signed in.", interrupted && " Your open dialog was closed.");
}

function sayInHeader(tone, title, ...text) {
  const header = document.getElementById("caller");
  header.querySelector(".notice")?.remove();
  header.prepend(notice(tone, h("strong", title), text));
}

function startEverywhere() {
  otherTabs.postMessage(null);
  return start();
}

// forget removes all that the last session has shown. It returns a signal that the next call aborts.
function forget(title, content) {
  caller = null;
  session.abort();
  session = new AbortController();
  document.querySelector("dialog")?.remove();
  update(document.getElementById("caller"));
  show(title, () => content);
  return session.signal;
}

async function start() {
  const waiting = h("div", loading()), signal = forget("Console", waiting);
  const slow = setTimeout(() => update(waiting, notice("bad", `${node.name} doesn't answer.`)), 5000);
  const token = await get("session", {}, signal).catch((error) => error);
  clearTimeout(slow);
  if (signal.aborted) return;
  if (token.retry) { // the sign-in form would suggest that nobody is signed in
    update(waiting, failure(token));
    await sleep(2000);
    return signal.aborted || start();
  }
  if (token instanceof Error) return showSignIn(token.status === 401 ? null : token);

  caller = describe(token);
  update(document.getElementById("caller"), soft(caller.person || caller.name || "Authentication off"),
    caller.name && !caller.certificate && h("button", {onclick: signOut}, "Sign out"));
  watchNode(signal);
  route();
}

function describe({name, certificate, person, rights: {admin, publish, subscribe, operate}}) {
  const operator = admin.includes("**");
  return {
    name,
    person,
    certificate,
    admin,
    operator,
    tokens: name.split("+"),
    readable: [...admin, ...subscribe],
    writable: [...admin, ...publish],
    operates: operator || operate,
  };
}

// signOut needs the node, because a script can't delete the cookie.
async function signOut() {
  const say = (tone, text) => caller && sayInHeader(tone, "You are still signed in", text);
  const slow = setTimeout(() => say("warn", ` until ${node.name} answers.`), 1000);
  const error = await remove("session").then(() => null, (error) => error);
  clearTimeout(slow);

  const cookieIsGone = !error || error.code === "UNAVAILABLE";
  if (!cookieIsGone) return say("bad", `, because ${error.message}. Try again.`);
  otherTabs.postMessage(null);
  if (error)
    showSignIn(error);
  else if (caller)
    start(); // unless a refresh has noticed it first
}

async function showSignIn(error) {
  const signal = forget("Console", error ? failure(error) : loading());
  const {issuer} = await get("login", {}, signal).catch(() => ({}));
  if (signal.aborted) return;

  const trouble = h("div", error && failure(error)), report = (error) => update(trouble, failure(error));
  const signIn = ({token}) => (token ? post("session", {}, {token}).then(startEverywhere, report)
                                     : report(new Error("the field has only spaces: paste the secret of a token")));
  show("Sign in",
    () => h("section.card.narrow",
      issuer &&
        h("p",
          h("button.primary", {autofocus: true, onclick: () => beginLogin().catch(report)},
            `Log in at ${new URL(issuer).host}`)),
      h("p", issuer && "Or use a token. ",
        "The console has the rights of your token. An administrator can create one with ",
        h("code", "chorale tokens create"), "."),
      form(signIn,
        field("Token", nameInput("token", "", "chorale_…", {type: "password", required: true, autofocus: !issuer})),
        h(issuer ? "button" : "button.primary", "Sign in")),
      trouble,
      h("p.about", `Signing in or out applies to all tabs that show ${location.hostname}, on any port. `,
        "Under another host name, you have a separate session.")));
}
