// The entry point for Node.js.

import {readFileSync} from "node:fs";

import {Client} from "./client.js";
import {InvalidError} from "./errors.js";
import {NodeTransport} from "./node-transport.js";
import {checkOptions, type Options} from "./options.js";

export * from "./index.js";

/** Like `dial` in index.ts, but with TLS files, and with defaults from the environment. */
export function dial(addresses: string | readonly string[], options: Options = {}): Client {
  checkOptions(options);

  const {env} = process;
  const {tlsCa = env.CHORALE_TLS_CA, tlsCert = env.CHORALE_TLS_CERT, tlsKey = env.CHORALE_TLS_KEY} = options;
  if (Boolean(tlsCert) !== Boolean(tlsKey)) throw new InvalidError("only one of tlsCert and tlsKey is set: set both");

  const scheme = tlsCa || tlsCert ? "https" : "http";
  const transport = new NodeTransport(scheme, [tlsCa === "system" ? undefined : tlsCa, tlsCert, tlsKey]);

  // Nodes prefer a token to a certificate, so one from the environment must not override the caller's choice.
  const token = options.token ?? (options.tlsCert ? undefined : environmentToken());
  return new Client(addresses, {...options, token}, transport);
}

function environmentToken(): Options["token"] {
  const {CHORALE_TOKEN: token, CHORALE_TOKEN_FILE: file} = process.env;
  return token || (file && (() => readFileSync(file, "utf8")));
}
