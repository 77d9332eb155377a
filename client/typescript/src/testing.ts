// The entry point chorale/testing: a real cluster for tests in Node.js, on Linux and macOS.

import {type ChildProcess, execFile, spawn} from "node:child_process";
import {randomInt} from "node:crypto";
import {once} from "node:events";
import {closeSync, mkdtempSync, openSync, readdirSync, readFileSync, rmSync} from "node:fs";
import * as http from "node:http";
import * as https from "node:https";
import {createServer, type Server} from "node:net";
import {tmpdir} from "node:os";
import {join} from "node:path";
import {json} from "node:stream/consumers";
import {setTimeout as sleep} from "node:timers/promises";
import {promisify} from "node:util";

import {checkFields} from "./check.js";
import {type Client, dial, type Filters, InvalidError, type Options} from "./node.js";
import {describe, encodeQuery} from "./wire.js";

export interface TestClusterOptions {
  /** From 1 (the default) to 9. A cluster needs 3 to keep working without its leader. */
  nodes?: number | undefined;
  /** The path of the chorale command. The default is $CHORALE_BINARY, or else the command in $PATH. */
  binary?: string | undefined;
  /** Makes the nodes require TLS and a token. Otherwise, a client without a token has all rights. */
  tls?: boolean | undefined;
}

/** What a token allows. */
export interface Rights {
  publish?: Filters | undefined;
  subscribe?: Filters | undefined;
  admin?: Filters | undefined;
  operate?: boolean | undefined;
}

/** The fields of the nodes' answers that this file reads. */
type Answer = Partial<Record<"not_ready" | "leader_id" | "secret" | "code" | "message", string>> & {retry?: boolean};

const patienceMs = 120_000; // long enough for a machine that runs many other tests
const pollMs = 20;
const logCharacters = 16 << 10;
const listeners = ["api", "http", "raft", "gossip"] as const;

// Each script waits for the end of its input, which comes when this process ends, even by SIGKILL.
const runUntilOrphaned = 'exec 3<&0; (read _ <&3; kill -KILL 0) & exec "$@" </dev/null 3<&-';
const removeOnceOrphaned = 'read _; sleep 1; rm -rf "$1"';

/**
 * A running cluster on free ports of the loopback interface. Its nodes are numbered from 0, and keep their addresses
 * when they restart. Close it when you are done. It never outlives the process, and doesn't keep it alive.
 */
export class TestCluster {
  /** The HTTP addresses, for `dial`. */
  readonly addresses: string[];
  /** The addresses for Go programs and the chorale command. */
  readonly grpcAddresses: string[];
  /** With TLS, the file of the CA. */
  readonly tlsCa: string | undefined;
  /** With TLS, the secret of a token that has all rights. */
  token: string | undefined;

  readonly #binary: string;
  readonly #ports: Ports;
  readonly #dir = mkdtempSync(join(tmpdir(), "chorale-"));
  readonly #janitor = startShell(removeOnceOrphaned, [this.#dir]);
  readonly #running = new Map<number, ChildProcess>();
  readonly #clients: Client[] = [];

  private constructor(binary: string, ports: Ports, nodes: number, tls: boolean) {
    this.#binary = binary;
    this.#ports = ports;
    this.addresses = Array.from({length: nodes}, (_, node) => this.#address(node, "http"));
    this.grpcAddresses = Array.from({length: nodes}, (_, node) => this.#address(node, "api"));
    this.tlsCa = tls ? this.#file("ca.crt") : undefined;
  }

  /** Starts a cluster, and resolves when all its nodes are ready. */
  static async start(options: TestClusterOptions = {}): Promise<TestCluster> {
    checkFields(options, ["nodes", "binary", "tls"]);
    const {nodes = 1, tls = false, binary = process.env.CHORALE_BINARY || "chorale"} = options;
    if (!Number.isInteger(nodes) || nodes < 1 || nodes > 9) throw new InvalidError(`nodes is ${nodes}: pass 1 to 9`);
    await run(binary, ["version"]).catch((cause: unknown) => {
      throw new InvalidError(`can't run the program ${binary}: build it with make, and set CHORALE_BINARY`, {cause});
    });

    const cluster = new TestCluster(binary, await reservePorts(nodes * listeners.length), nodes, tls);
    try {
      if (tls) await cluster.#createCertificates();
      await cluster.restart();
      if (tls) cluster.token = await cluster.createToken("test-cluster", {admin: "**", operate: true});
      return cluster;
    } catch (error) {
      await cluster.close();
      throw error;
    }
  }

  /** Returns a new client for all nodes, which has all rights unless you pass a token. It closes with the cluster. */
  client(options: Options = {}): Client {
    // Empty texts keep out the credentials of a real cluster, which the environment may have.
    const {token = this.token ?? "", tlsCa = this.tlsCa ?? "", tlsCert = "", tlsKey = ""} = options;
    const client = dial(this.addresses, {connectTimeoutMs: patienceMs, ...options, token, tlsCa, tlsCert, tlsKey});
    this.#clients.push(client);
    return client;
  }

  /** Creates a token, and returns its secret. */
  async createToken(name: string, rights: Rights): Promise<string> {
    checkFields(rights, ["publish", "subscribe", "admin", "operate"]);
    for (const deadline = performance.now() + patienceMs; ; await sleep(pollMs)) {
      const answer = await this.#ask(await this.leader(), "POST", `tokens/${encodeQuery({name, ...rights})}`);
      if (answer.secret) return answer.secret;

      const mayPass = answer.retry && performance.now() < deadline; // on a busy machine, the leader can change
      if (!mayPass) throw new InvalidError(`can't create the token ${name}: ${answer.message}`);
    }
  }

  /** Waits until a running node leads, and returns its number. */
  async leader(): Promise<number> {
    for (const deadline = performance.now() + patienceMs; performance.now() < deadline; await sleep(pollMs)) {
      for (const node of this.#running.keys()) {
        if ((await this.#status(node)).leader_id === nodeId(node)) return node;
      }
    }
    throw new Error("the cluster has no leader: a majority of the nodes must run");
  }

  /** Kills the leader, and returns its number. It doesn't wait for the next election. */
  async killLeader(): Promise<number> {
    const node = await this.leader();
    await this.kill(node);
    return node;
  }

  /** Kills a node, if it runs. It keeps its files. */
  async kill(node: number): Promise<void> {
    if (!this.addresses[node]) throw new InvalidError(`node is ${node}: pass 0 to ${this.addresses.length - 1}`);
    const child = this.#running.get(node);
    this.#running.delete(node);
    if (child) await kill(child);
  }

  /** Starts all nodes that were killed, and waits until they are ready. */
  async restart(): Promise<void> {
    const starting = [...this.addresses.keys()].filter((node) => !this.#running.has(node));
    for (const node of starting) this.#startNode(node);

    const deadline = performance.now() + patienceMs;
    for (const node of starting) {
      while (!isReady(await this.#status(node))) {
        const isHopeless = [...this.#running.values()].some(hasEnded) || performance.now() > deadline;
        if (isHopeless) throw new Error(`the nodes didn't become ready:\n${this.logs()}`);
        await sleep(pollMs);
      }
    }
  }

  /** Returns the end of each node's log. */
  logs(): string {
    const names = readdirSync(this.#dir).filter((name) => name.endsWith(".log"));
    return names.map((name) => `${name}:\n${readFileSync(this.#file(name), "utf8").slice(-logCharacters)}`).join("\n");
  }

  /** Closes the clients, kills the nodes, and deletes their files. */
  async close(): Promise<void> {
    await Promise.all(this.#clients.splice(0).map((client) => client.close()));
    await Promise.all([...this.#running.keys()].map((node) => this.kill(node)));
    rmSync(this.#dir, {recursive: true, force: true});
    await kill(this.#janitor);
    this.#ports.lock.close();
  }

  /** Closes the cluster at the end of an `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #file(name: string): string {
    return join(this.#dir, name);
  }

  #address(node: number, listener: (typeof listeners)[number]): string {
    return `127.0.0.1:${this.#ports.first + node * listeners.length + listeners.indexOf(listener)}`;
  }

  async #createCertificates(): Promise<void> {
    await run(this.#binary, ["certs", "ca", "--dir", this.#dir]);
    for (const node of this.addresses.keys()) {
      await run(this.#binary, ["certs", "node", nodeId(node), "--dir", this.#dir]);
    }
  }

  #startNode(node: number): void {
    const id = nodeId(node);
    const nodes = this.addresses.length;
    const command = [this.#binary, "serve", "--id", id, "--data", this.#file(id), "--tip-size", "16MiB"];
    command.push("--bootstrap-expect", String(nodes), "--election-timeout", nodes === 1 ? "200ms" : "500ms");
    command.push(...listeners.map((listener) => `--${listener}-addr=${this.#address(node, listener)}`));
    if (nodes > 1) command.push("--join", this.addresses.map((_, other) => this.#address(other, "gossip")).join(","));
    if (this.tlsCa) {
      command.push("--tls-ca", this.tlsCa, "--gossip-key-file", this.#file("gossip.key"));
      command.push("--tls-cert", this.#file(`${id}.crt`), "--tls-key", this.#file(`${id}.key`));
    } else {
      command.push("--allow-anonymous"); // or the node would refuse to create tokens
    }

    const log = openSync(this.#file(`${id}.log`), "a");
    this.#running.set(node, startShell(runUntilOrphaned, command, log));
    closeSync(log);
  }

  #status(node: number): Promise<Answer> {
    return this.#ask(node, "GET", "status").catch((error: unknown) => ({not_ready: describe(error)}));
  }

  /** Sends one request. With TLS, it uses the node's own certificate, which has all rights. */
  async #ask(node: number, method: string, target: string): Promise<Answer> {
    const options = {method, agent: false, signal: AbortSignal.timeout(method === "GET" ? 5000 : patienceMs)};
    const url = `://${this.addresses[node]}/v1/${target}`;
    const read = (name: string) => readFileSync(this.#file(name));
    const id = nodeId(node);
    const request = this.tlsCa
      ? https.request(`https${url}`, {...options, ca: read("ca.crt"), cert: read(`${id}.crt`), key: read(`${id}.key`)})
      : http.request(`http${url}`, options);

    const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
      request.on("response", resolve).on("error", reject).end();
    });
    return (await json(response)) as Answer;
  }
}

function nodeId(node: number): string {
  return `n${node + 1}`;
}

function isReady(status: Answer): boolean {
  return !status.code && !status.not_ready;
}

/** Returns the environment without settings for a real cluster. */
function environment(): Record<string, string | undefined> {
  return Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("CHORALE_")));
}

async function run(program: string, args: string[]): Promise<void> {
  await promisify(execFile)(program, args, {env: environment()});
}

/** Starts a script in a process group of its own. Its input is a pipe that only this process holds. */
function startShell(script: string, args: string[], output: number | "ignore" = "ignore"): ChildProcess {
  const options = {env: environment(), detached: true};
  const child = spawn("/bin/sh", ["-c", script, "sh", ...args], {...options, stdio: ["pipe", output, output]});
  child.unref();
  return child;
}

function hasEnded(child: ChildProcess): boolean {
  return child.exitCode !== null || child.signalCode !== null;
}

async function kill(child: ChildProcess): Promise<void> {
  if (hasEnded(child)) return;
  child.ref();
  child.kill("SIGKILL");
  await once(child, "exit");
}

/** A range of free ports. While `lock` listens on the port before them, no other test cluster takes them. */
interface Ports {
  first: number;
  lock: Server;
}

async function reservePorts(count: number): Promise<Ports> {
  for (let attempt = 0; attempt < 100; attempt++) {
    const start = 10_000 + 40 * randomInt(250); // operating systems don't assign ephemeral ports from this range
    const lock = await listen(start);
    if (!lock) continue;

    const probes = await Promise.all(Array.from({length: count}, (_, i) => listen(start + 1 + i)));
    for (const probe of probes) probe?.close();
    if (probes.every(Boolean)) return {first: start + 1, lock: lock.unref()};
    lock.close();
  }
  throw new Error("found no free ports between 10000 and 19999");
}

async function listen(port: number): Promise<Server | undefined> {
  const server = createServer().listen({port, host: "127.0.0.1", exclusive: true});
  return once(server, "listening").then(
    () => server,
    () => undefined,
  );
}
