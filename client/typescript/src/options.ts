import {checkFields, checkPositive} from "./check.js";
import {type ChoraleError, InvalidError} from "./errors.js";
import type {State} from "./health.js";

/** The options of `dial`. */
export interface Options {
  /**
   * The secret of a token, a JWT, or a function that gets one. It needs TLS, except on loopback.
   *
   * The client calls the function before its first request, and again when a node no longer accepts the result. All
   * results must belong to the same user or token, because each has its own producers. If the function fails, or
   * a node refuses its new result, the client waits and retries as in an outage. To end the waiting calls instead, as
   * after a sign-out, throw DeniedError. A refused string fails at once.
   *
   * In Node.js, the default comes from $CHORALE_TOKEN or $CHORALE_TOKEN_FILE, unless you pass `tlsCert`.
   */
  token?: string | (() => string | Promise<string>) | undefined;
  /** Only in Node.js: the file of the CA, or "system" for the CAs of Node.js. The default is $CHORALE_TLS_CA. */
  tlsCa?: string | undefined;
  /** Only in Node.js: the file of a client certificate. The default is $CHORALE_TLS_CERT. */
  tlsCert?: string | undefined;
  /** Only in Node.js: the file of that certificate's key. The default is $CHORALE_TLS_KEY. */
  tlsKey?: string | undefined;
  /** How long a call retries if no node has ever answered, and none is busy. The default is 5,000. */
  connectTimeoutMs?: number | undefined;
  /**
   * How long a node may be silent before the client leaves it for one that answers. The default is 3,000. A node that
   * answers a ping is only busy, and gets 12 times as long.
   */
  stallTimeoutMs?: number | undefined;
  /**
   * How long a call retries, or waits for a silent node or a quota. By default, it gives up after 120,000, but waits as
   * long as a rate quota requires. An open subscription and a member of a group retry forever.
   */
  giveUpAfterMs?: number | undefined;
  /** How long closing the client or a publisher waits for pending publishes. The default is 10,000. */
  closeTimeoutMs?: number | undefined;
  /**
   * Is called when the cause of waiting changes, and with undefined when no call or subscription waits any more. By
   * default, the client calls console.warn after three seconds of waiting, and at most once per minute.
   */
  onWait?: ((wait: Wait | undefined) => void) | undefined;
  /** Gets each change of `Client.state`, in order. If it throws, the client logs the error. */
  onState?: ((state: State) => unknown) | undefined;
}

/** Why the client waits. It reports a quota only if no call waits for another reason. */
export interface Wait {
  /**
   * - "outage": a node or the token function has failed, or a node refuses its token, and the client tries again.
   * - "quota": a quota slows the client down.
   * - "connections": the node works, but the browser seems to have no free connection to it. Use HTTP/2.
   */
  reason: "outage" | "quota" | "connections";
  /** The cause: a QuotaError for a quota, and otherwise an UnavailableError. */
  error: ChoraleError;
}

/** Throws InvalidError for options that `dial` doesn't know, or can't use. */
export function checkOptions(options: Options): void {
  const timeouts = ["connectTimeoutMs", "stallTimeoutMs", "giveUpAfterMs", "closeTimeoutMs"] as const;
  checkFields(options, ["token", "tlsCa", "tlsCert", "tlsKey", ...timeouts, "onWait", "onState"]);
  for (const name of timeouts) checkPositive({[name]: options[name]});
}

/** Returns the URL of a node's API, which ends with /v1/. */
export function parseAddress(address: string, scheme: string, hasToken: boolean): URL {
  const invalid = () => new InvalidError("an address is invalid: want host:7071, a URL, or an array of them");
  let url;
  try {
    url = new URL(/^[^/]+:\d+$/.test(address) ? `${scheme}://${address}` : address);
  } catch {
    throw invalid();
  }
  if (!/^https?:$/.test(url.protocol) || url.username || url.password || url.search || url.hash) throw invalid();

  const loopback = /^(localhost|127(\.\d+){3}|\[::1\])$/.test(url.hostname);
  if (hasToken && url.protocol === "http:" && !loopback) {
    throw new InvalidError(`the token would go to ${url.hostname} in plain text: use https://, or set tlsCa`);
  }

  url.pathname = url.pathname.replace(/\/*$/, "/v1/");
  return url;
}
