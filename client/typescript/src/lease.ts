// A member's work on one slot. One loop reads and handles messages. Another commits what was handled meanwhile, so a
// commit covers more messages the longer the previous one took.

import {abortable, onAbort, sleep, type Timer, yieldIfBusy} from "./async.js";
import type {Cluster} from "./cluster.js";
import {encodeBody, encodeMessage} from "./encode.js";
import {ChoraleError, DeniedError, ExpiredError, InvalidError, RefusedError} from "./errors.js";
import type {Failure, Group, Outputs} from "./group.js";
import {copyMessage, type Delivery} from "./message.js";
import {Reader, type Step} from "./reader.js";
import {defaultAttempts, Streak} from "./streak.js";
import type {Bytes} from "./values.js";
import {concat, describe, type Json, type Query} from "./wire.js";

/** Something to handle and commit: a step of the slot, which has a position, or a dead letter. */
interface Task {
  seq: bigint;
  position?: string;
  letter?: bigint;
  message?: Delivery;
  /** The messages to commit, once the task is handled. */
  outputs?: Bytes;
  /** Its output is a dead letter. */
  hasFailed?: boolean;
}

// The handler waits while it is this far ahead of the commit in flight.
const maxUncommittedTasks = 10_000;
const maxUncommittedBytes = 4 << 20;

const positionIntervalMs = 1000; // for this long after a commit, a position without outputs waits for later ones
const slowHandlerMs = 5000; // a call is reported to operators after once to twice this time

export class Lease {
  readonly slot: number;
  readonly token: bigint;
  /** It resolves when the lease has ended, and rejects with an error that must end the member. */
  readonly done: Promise<void>;

  readonly #finishing = new AbortController(); // start no more calls of the handler
  readonly #canceled = new AbortController(); // also stop committing; it implies #finishing
  #mustRelease = false;
  #isRenewing = false;

  #handling: Promise<void> = Promise.resolve(); // steps and dead letters take turns; never rejects
  #running?: Task; // the handler is in its first attempt at this task
  #lastLetter?: bigint;

  #committing?: Promise<void>; // the loop of commits, while it runs; never rejects
  #committedSeq: bigint;
  #uncommitted: Task[] = [];
  #uncommittedBytes = 0;

  #positionDueAt = -Infinity;
  #isUrgent = false; // the next commit must not wait for that time
  #endWait?: () => void;

  /** Starts the work, given the event "leased". */
  constructor(private readonly cluster: Cluster, private readonly group: Group, leased: Json) {
    this.slot = leased.slot;
    this.token = BigInt(leased.lease);
    this.#committedSeq = BigInt(leased.seq);
    this.done = this.#run(leased);
  }

  /** Lets the handler finish its message, and commits. */
  finish(): void {
    this.#finishing.abort(new LeaseEnded());
  }

  /** Finishes, and then passes the slot on to another member. */
  release(): void {
    this.#mustRelease = true;
    this.finish();
  }

  /** Ends the work at once, and drops what isn't committed. */
  cancel(reason: unknown = new LeaseEnded()): void {
    this.#canceled.abort(reason);
    this.#endWait?.(); // its timer would keep the process alive
    this.finish();
  }

  renew(): void {
    if (this.#isRenewing) return;
    this.#isRenewing = true;
    void this.#guard(this.#send({})).then(() => (this.#isRenewing = false));
  }

  retryLetter(letter: bigint, message: Delivery): void {
    if (letter === this.#lastLetter) return; // the node offers it until it is committed
    this.#lastLetter = letter;
    void this.#inTurn(() => this.#handleMessage({seq: message.seq, letter, message}));
  }

  async #run(leased: Json): Promise<void> {
    const watchdog = this.#watchHandler();
    try {
      await abortable(this.#work(leased), [this.#canceled.signal]); // the handler may ignore its signal
    } catch (error) {
      const isLost = error instanceof ChoraleError && error.code === "LEASE_LOST";
      if (!isLost && !(error instanceof LeaseEnded)) throw error;
    } finally {
      clearInterval(watchdog);
      this.cancel();
    }
  }

  async #work(leased: Json): Promise<void> {
    await this.#guard(this.#read(leased));
    await this.#handling;
    await this.#flush();
    if (this.#mustRelease) await this.#send({release: true});
  }

  /** Waits for a part of the work. If that fails, it cancels the lease with the error. */
  async #guard(work: Promise<void>): Promise<void> {
    try {
      await work;
    } catch (error) {
      if (!(error instanceof LeaseEnded)) this.cancel(error);
    }
  }

  #inTurn(work: () => Promise<void>): Promise<void> {
    this.#handling = this.#guard(this.#handling.then(work));
    return this.#handling;
  }

  // Handling

  async #read(leased: Json): Promise<void> {
    const {signal} = this.#finishing;
    const query = {
      filter: leased.filters,
      name: this.group.name,
      group: this.group.name,
      slot: this.slot,
      slots: leased.slots,
      key_levels: leased.key_levels,
      lease: this.token,
      allow_gaps: this.group.options.onExpired && true,
    };
    let last = {seq: this.#committedSeq, position: leased.position as string};
    const reader = new Reader(query, {position: last.position});

    try {
      for await (const steps of reader.steps(this.cluster, {signal, retryForever: true})) {
        await this.#inTurn(() => this.#handleSteps(steps));
        signal.throwIfAborted(); // some of the steps may be unhandled
        last = steps[steps.length - 1];
      }
    } catch (error) {
      if (!(error instanceof ExpiredError)) throw error;
      await this.#waitAtGap(last.seq, last.position, error);
    }
  }

  async #handleSteps(steps: Step[]): Promise<void> {
    const {onExpired, onDeleted} = this.group.options;

    for (const {seq, position, gaps, deletions, batch} of steps) {
      const task: Task = {seq: batch?.firstSeq ?? seq, position};
      for (const gap of gaps) await this.#call(task, () => onExpired?.(gap));
      for (const deletion of deletions) await this.#call(task, () => onDeleted?.(deletion));

      while (batch?.hasMore()) {
        const message = batch.take();
        await this.#handleMessage({seq: message.seq, position: message.position, message});
      }
      if (!batch && (gaps.length > 0 || deletions.length > 0)) {
        await this.#commitLater(task); // mere progress isn't committed, so an idle group writes nothing
      }
    }
  }

  async #handleMessage(task: Task): Promise<void> {
    await this.#call(task, async (attempt) => {
      const context = {slot: this.slot, lease: this.token, attempt, letter: task.letter, signal: this.#canceled.signal};

      // If the handler changes its input, the next attempt and the dead letter must still have the stored message.
      const input = Object.assign(copyMessage(task.message!), context);
      task.outputs = encodeOutputs(await this.group.handler(input), task.message!);
      this.group.stats.handled++;
    });
    await this.#commitLater(task);
  }

  /** Calls the application until it succeeds, or the task becomes a dead letter. */
  async #call(task: Task, callback: (attempt: number) => unknown): Promise<void> {
    const {signal} = this.#finishing;
    let streak;

    for (let attempt = 1; ; attempt++) {
      for (let wait; (wait = this.group.pause.ended ?? yieldIfBusy());) await abortable(wait, [signal]);
      signal.throwIfAborted();

      let error;
      try {
        if (attempt === 1) this.#running = task;
        await callback(attempt);
        return;
      } catch (thrown) {
        error = thrown;
      } finally {
        this.#running = undefined;
      }

      await this.#notify({error, seq: task.seq, topic: task.message?.topic, attempt});
      streak ??= this.#newStreak(task);
      if (streak?.givesUp(error, attempt)) {
        Object.assign(task, asDeadLetter(task, error));
        return;
      }

      // A message that may soon be a dead letter needs no operator. An error for a deletion may name what was erased.
      if (!streak || attempt >= defaultAttempts) {
        await this.#flush();
        await this.#report(task, task.message ? error : "the member can't handle a gap or a deletion: see its log");
      }
      await this.#pause(attempt);
    }
  }

  // Failures

  async #notify(failure: Failure): Promise<void> {
    this.#canceled.signal.throwIfAborted(); // the handler was interrupted, so the message isn't to blame

    const {name, options, stats} = this.group;
    stats.failures++;
    if (options.onFailure) {
      await options.onFailure(failure);
    } else {
      logFailure(name, failure);
    }
  }

  /** Returns the judge of a task's failures, unless the task can't become a dead letter. */
  #newStreak({message, letter}: Task): Streak | undefined {
    return message && (this.group.options.deadLetter || letter) ? new Streak(this.group, Boolean(letter)) : undefined;
  }

  #pause(attempt: number): Promise<void> {
    return sleep(Math.min(100 * 2 ** (attempt - 1), 10_000), [this.#finishing.signal]);
  }

  /** Tells the cluster what holds up the slot, so that an operator can see and skip it. */
  async #report(task: Task, error: unknown): Promise<void> {
    if (task.letter || task.seq <= this.#committedSeq) return;
    await this.#send({failed: task.seq, topic: task.message?.topic, reason: encodeReason(error)});
  }

  /** Starts a timer that reports a call of the handler that doesn't return. */
  #watchHandler(): Timer {
    let seen: Task | undefined;
    let reported: Task | undefined;
    return setInterval(() => {
      const task = this.#running;
      if (task && task === seen && task !== reported && !this.#committing) {
        reported = task;
        void this.#guard(this.#report(task, "the handler hasn't returned yet"));
      }
      seen = task;
    }, slowHandlerMs);
  }

  /** Commits the position before a gap, and reports the gap. A skip then ends the lease. */
  async #waitAtGap(seq: bigint, position: string, error: ExpiredError): Promise<void> {
    await this.#inTurn(() => this.#commitLater({seq, position}));
    await this.#flush();

    const topic = error.gap.certain ? error.gap.filter : undefined;
    const reason = "retention has deleted messages before the group handled them";
    await this.#send({failed: seq + 1n, gap: true, topic, reason});
    await this.#notify({error, seq: seq + 1n, attempt: 1});
    await new Promise((resolve) => onAbort([this.#finishing.signal], resolve));
  }

  // Committing

  /** Queues a handled task. It waits only if too much is uncommitted. */
  async #commitLater(task: Task): Promise<void> {
    if (!task.outputs) task.message = undefined; // it is kept only in case that its outputs are refused

    // A dead letter has no position, so it needs a commit of its own.
    if (task.letter) await this.#flush();

    // A position replaces the one before it, so positions never fill the queue while they wait.
    const previous = this.#uncommitted.at(-1);
    if (previous && isOnlyPosition(previous) && isOnlyPosition(task)) this.#uncommitted.pop();

    this.#uncommitted.push(task);
    this.#uncommittedBytes += (task.outputs?.length ?? 0) + (task.message?.payload.length ?? 0);
    if (!isOnlyPosition(task)) this.#commitSoon();
    this.#committing ??= this.#guard(this.#commitAll());

    const isFull = this.#uncommitted.length >= maxUncommittedTasks || this.#uncommittedBytes >= maxUncommittedBytes;
    if (isFull || task.letter) await this.#flush();
  }

  /** Commits all queued tasks without delay, and waits for that. */
  async #flush(): Promise<void> {
    if (this.#uncommitted.length > 0) this.#commitSoon();
    await this.#committing;
  }

  #commitSoon(): void {
    this.#isUrgent = true;
    this.#endWait?.();
  }

  /** Waits until a position without outputs is due, or #endWait is called. */
  async #awaitPositionDue(): Promise<void> {
    this.#canceled.signal.throwIfAborted();

    let timer: Timer | undefined;
    await new Promise<void>((resolve) => {
      this.#endWait = resolve;
      timer = setTimeout(resolve, Math.max(this.#positionDueAt - performance.now(), 0));
    });
    clearTimeout(timer);
    this.#endWait = undefined;
  }

  /** Empties the queue. If it throws, #committing stays set, so that no later commit passes the failed task. */
  async #commitAll(): Promise<void> {
    while (this.#uncommitted.length > 0) {
      if (!this.#isUrgent) await this.#awaitPositionDue();
      this.#isUrgent = false;
      this.#positionDueAt = performance.now() + positionIntervalMs;

      this.#uncommittedBytes = 0;
      await this.#commit(this.#uncommitted.splice(0));
    }
    this.#committing = undefined;
  }

  /** Commits tasks. If the cluster refuses outputs, halving finds their task, and commits those before it. */
  async #commit(tasks: Task[]): Promise<void> {
    const last = tasks[tasks.length - 1];
    const streak = this.#newStreak(last);

    for (let attempt = 1; ; attempt++) {
      const error = await this.#tryCommit(tasks);
      if (!error) return;
      if (tasks.length > 1) break;

      await this.#notify({error, seq: last.seq, topic: last.message?.topic, attempt});
      if (streak?.givesUp(error, attempt) && !(await this.#tryCommit([asDeadLetter(last, error)]))) return;
      await this.#report(last, `the outputs were refused: ${error.message}`);
      await this.#pause(attempt);
    }

    const half = tasks.length >> 1;
    await this.#commit(tasks.slice(0, half));
    await this.#commit(tasks.slice(half));
  }

  /** Returns an error that the outputs may have caused, and throws any other. */
  async #tryCommit(tasks: Task[]): Promise<Error | undefined> {
    const {seq, position, letter} = tasks[tasks.length - 1];
    const encoded = tasks.map(({outputs}) => outputs).filter((outputs) => outputs !== undefined);
    const outputs = encoded.length > 0 ? encodeBody(encoded) : undefined;
    const progress = letter ? {letter} : {position, after: this.#committedSeq};
    try {
      await this.#send({...progress, dead_letter: this.group.options.deadLetter}, outputs);
    } catch (error) {
      const isRefusal = error instanceof InvalidError || error instanceof DeniedError || error instanceof RefusedError;
      if (outputs && isRefusal && !["LEASE_LOST", "NO_GROUP", "POSITION_DIFFERS"].includes(error.code)) return error;
      throw error;
    }

    if (!letter) this.#committedSeq = seq;
    this.group.stats.deadLetters += tasks.filter(({hasFailed}) => hasFailed).length;
    return undefined;
  }

  async #send(parameters: Query, body: Bytes | "" = ""): Promise<void> {
    const query = {group: this.group.name, slot: this.slot, lease: this.token, ...parameters};
    await this.cluster.ask({path: "commit/", query, body, signal: this.#canceled.signal, retryForever: true});
  }
}

/** The reason with which a lease aborts its own work. It is no failure. */
class LeaseEnded extends Error {
  override name = "AbortError";
  override message = "the lease has ended";
}

function isOnlyPosition({outputs, letter}: Task): boolean {
  return !outputs && !letter;
}

function logFailure(group: string, {attempt, seq, error}: Failure): void {
  const text = `group ${group}: attempt ${attempt} for seq ${seq} has failed:`;
  try {
    console.warn("chorale:", text, error);
  } catch {
    console.warn("chorale:", text, describe(error)); // a getter of the error has thrown
  }
}

/** Encodes a handler's result. Each output names its input, so that it can't undo an erasure of that input. */
function encodeOutputs(outputs: Outputs, input: Delivery): Bytes | undefined {
  if (!outputs) return undefined;

  const encoded = (Array.isArray(outputs) ? outputs : [outputs]).map((output) => {
    if (typeof output?.topic !== "string" || output.expectedLastSeq !== undefined || output.unchanged) {
      throw new InvalidError("the handler's result is invalid: return nothing, or messages without conditions");
    }
    return encodeMessage(output, input);
  });
  return encoded.length > 0 ? concat(encoded) : undefined;
}

/** Returns a task whose output asks the node to store its message as a dead letter. */
function asDeadLetter(task: Task, error: unknown): Task {
  const origin = {seq: task.seq, topic: "", failure: encodeReason(error)};
  return {...task, outputs: encodeMessage(task.message!, origin), hasFailed: true};
}

/** Returns a text that nodes accept: short, not empty, and without a lone surrogate. */
function encodeReason(error: unknown): string {
  return describe(error).slice(0, 300).toWellFormed() || "an error without a message";
}
