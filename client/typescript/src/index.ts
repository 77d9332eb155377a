// The entry point for browsers, and for other runtimes with fetch. Node.js gets node.ts, which has the same exports.

import {Client} from "./client.js";
import {InvalidError} from "./errors.js";
import {checkOptions, type Options} from "./options.js";
import {fetchTransport} from "./transport.js";

export * from "./errors.js";
export type {Abortable} from "./async.js";
export type {
  Appended,
  Client,
  Entity,
  GetOptions,
  LoadOptions,
  PageOptions,
  PublishOptions,
  TopicsOptions,
  TopicStats,
  UserToken,
  UserTokenOptions,
} from "./client.js";
export type {ClientStats} from "./cluster.js";
export type {Consumer} from "./consumer.js";
export type {ConsumeOptions, ConsumerStats, Failure, Handler, Input, Lag, Outputs} from "./group.js";
export type {State} from "./health.js";
export {keyLevel} from "./keys.js";
export {Delivery} from "./message.js";
export type {Deletion, DeliveryFields, Filters, Message} from "./message.js";
export type {Options, Wait} from "./options.js";
export type {Publisher, PublisherOptions} from "./publisher.js";
export type {Start} from "./reader.js";
export type {SubscribeOptions, Subscription} from "./subscription.js";
export type {Ack, Bytes, Data, Gap} from "./values.js";

/**
 * Returns a client that fails over between these HTTP addresses, and uses no others. It connects at its first call.
 *
 * An address is a URL such as "https://example.org/chorale", or "host:7071". The short form uses TLS if the page
 * does or, in Node.js, if `tlsCa` or `tlsCert` is set.
 */
export function dial(addresses: string | readonly string[], options: Options = {}): Client {
  checkOptions(options);
  if (options.tlsCa || options.tlsCert || options.tlsKey) {
    throw new InvalidError("tlsCa, tlsCert and tlsKey work only in Node.js: install the certificates in the browser");
  }
  return new Client(addresses, options, fetchTransport);
}
