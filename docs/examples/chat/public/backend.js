import {DeniedError} from "./chorale/index.js";

// DEMO LOGIN: the user is in the URL, so that each tab can have its own. A real page has a session cookie instead.
export const demoUser = new URLSearchParams(location.search).get("user");

// Calls server.mjs. A refusal is a DeniedError, which tells Chorale's client to stop asking for a token.
export async function callBackend(method, path) {
  const response = await fetch(`/api/${path}`, {method, headers: {"Demo-User": demoUser}});
  const body = await response.json();
  if (response.status === 401 || response.status === 403) throw new DeniedError(body.error);
  if (!response.ok) throw new Error(body.error);
  return body;
}
