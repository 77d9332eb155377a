// The login at an OpenID Connect provider. The provider sends the user back to this page, which passes the code to the
// node.

import {post} from "./api.js";

const redirect_uri = location.origin + location.pathname;

// The provider drops the part of the URL that names the console's page. The tab remembers it meanwhile.
export async function beginLogin() {
  const {url} = await post("login", {}, {redirect_uri});
  sessionStorage.setItem("page", location.hash);
  location.assign(url);
}

// finishLogin reports whether the user has just come back from the provider. It throws if the login has failed.
export async function finishLogin() {
  const {code, state, error} = Object.fromEntries(new URLSearchParams(location.search));
  if (!state || !(code || error)) return false;
  history.replaceState(null, "", redirect_uri + (sessionStorage.getItem("page") ?? ""));
  sessionStorage.removeItem("page");
  // Anybody can make such a link, so the page shows no free text from it.
  if (error) throw new Error(`the provider refused the login (${error.match(/^\w{0,40}/)[0]})`);
  await post("login", {}, {redirect_uri, code, state});
  return true;
}
