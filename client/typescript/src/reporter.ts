import {sleep} from "./async.js";
import type {Cluster} from "./cluster.js";
import type {Json} from "./wire.js";

const minIntervalMs = 100;

/**
 * Tells the node of one stream how far the application has handled it, so that operators see the real lag. The node
 * itself knows only what it has sent, which may still wait in buffers. A stream without new messages causes no reports.
 */
export class Reporter {
  readonly #path: string;
  readonly #stopped = new AbortController();
  #intervalSeconds: number;
  #handled = 0n;
  #reported = 0n;
  #isRunning = false;

  /** `opened` is the stream's first event. */
  constructor(private readonly cluster: Cluster, private readonly node: URL, opened: Json) {
    this.#path = "handled/" + encodeURIComponent(opened.subscription_id);
    this.#intervalSeconds = opened.report_every_seconds;
  }

  /** Notes that the application has handled a message. It never waits. */
  handled(seq: bigint): void {
    this.#handled = seq;
    if (this.#isRunning) return;

    this.#isRunning = true;
    this.#run().catch(() => {}); // it rejects only after `stop`
  }

  stop(): void {
    this.#stopped.abort();
  }

  async #run(): Promise<void> {
    while (this.#reported < this.#handled) {
      await sleep(Math.max(1000 * this.#intervalSeconds || 0, minIntervalMs), [this.#stopped.signal]);
      await this.#report(this.#handled);
    }
    this.#isRunning = false;
  }

  /** Makes one attempt. A failure does no harm, because the next report repeats it. */
  async #report(seq: bigint): Promise<void> {
    const request = {path: this.#path, query: {seq}, body: "", signal: this.#stopped.signal};
    const answer = await this.cluster.tryOnce(this.node, request);
    if (!answer) return;

    const isUnwanted = [403, 404, 405].includes(answer.head.status); // the stream has ended, or a proxy refuses reports
    if (isUnwanted) this.stop();
    if (answer.error) return;

    this.#reported = seq;
    this.#intervalSeconds = answer.lines[0].report_every_seconds;
  }
}
