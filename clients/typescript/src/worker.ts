import { checkOptions, ignoreStray, rejectUnknown, requireFunction } from "./arguments.js";
import { Batcher } from "./batcher.js";
import { checkBlocks, type Handling, handling } from "./blocks.js";
import { now } from "./clock.js";
import { warnOfSeconds } from "./durations.js";
import { type Engine, STOP_TIMEOUT } from "./engine.js";
import { describe, invalid, LockLost, WaitTimeout } from "./errors.js";
import {
  ClaimedJob,
  type Job,
  type Result,
  type Runner,
  release,
  type Stop,
  sendReports,
  type TakenJob,
} from "./job.js";
import type { QueueList } from "./queue-list.js";
import { type Outcome, report } from "./report.js";
import type { Session } from "./session.js";
import { abortable, onAbort, pause, settles } from "./signals.js";
import { after, keepingAlive, nextTurn } from "./timers.js";
import { millis, tooOld } from "./wire.js";

/**
 * Returning completes the job: text or bytes become its result, and other values do as JSON. A result over 64 KiB is
 * dropped and logged, like one whose content JSON would lose. Throwing fails the attempt; see also `Permanent` and
 * `Snooze`.
 */
export type Handler = (job: Job) => unknown;

export interface WorkOptions {
  /** How many jobs run at a time, up to 1,000; one by default. As many more may await their completion's response. */
  concurrency?: number;
  /**
   * Fails an attempt whose handler has not called `job.extend` within this time, which detects a stuck handler.
   * By default a claim lasts as long as its session.
   */
  heartbeatTimeoutMs?: number;
  /** Stops the worker like `stop()`. */
  signal?: AbortSignal;
}

export interface SeveralQueuesOptions extends WorkOptions {
  /**
   * Takes from a later queue only what the earlier ones cannot supply, so the later ones can starve. By default,
   * the queues that have ready jobs take turns.
   */
  inOrder?: boolean;
}

// How long a handler has to end after its job was cancelled, or after `complete`.
const GRACE = 1000;
// How many handlers may run beyond that without counting towards the concurrency.
const STRAGGLERS_MAX = 64;
// How long the handlers of one take may block the event loop, and with it the reports of finished jobs.
const BLOCKING_MAX = 50;
const TAKE = "/v1/queue/take";
const SHUTDOWN: Stop = { reason: "shutdown", text: "was interrupted, since its worker is stopping" };

/** Runs a handler for each job of its queues, and reports how it ended. Outlasts outages. */
export class Worker implements AsyncDisposable {
  /**
   * Resolves once it has stopped. Rejects, also after the running jobs, if the cluster rejects it for good, or
   * if it runs in the block of a lost grant. It waits for the handlers, so they must not wait for it.
   */
  readonly done: Promise<void>;
  readonly #engine: Engine;
  readonly #queues: QueueList;
  readonly #handler: Handler;
  readonly #runner: Runner;
  readonly #stopping = new AbortController();
  readonly #overdue = new AbortController();
  readonly #running = new Map<ClaimedJob, Promise<void>>();
  /** Those of `#running` whose handler has returned, and that only wait for the response to their report. */
  readonly #completing = new Set<ClaimedJob>();
  #claiming?: Promise<void>;
  #current?: { session: Session; results: Batcher<Result, boolean> };
  #stragglers = 0;
  /** How long the end waits for the jobs of a take in flight to be given back, unless a stop times out first. */
  #giveBackMs = STOP_TIMEOUT;
  /** How many jobs to take at once. It is small while handlers block the event loop. */
  #takeMax = Infinity;
  #madeRoom = (): void => {};

  /** @internal With `once`, it waits that long for one job, runs it and stops. */
  constructor(engine: Engine, queues: QueueList, handler: Handler, options: WorkOptions, once?: { waitMs: number }) {
    requireFunction("the handler", handler);
    const { concurrency = 1, heartbeatTimeoutMs, signal, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    if (!Number.isInteger(concurrency) || concurrency < 1 || concurrency > 1000) {
      throw invalid("the concurrency must be between 1 and 1,000");
    }
    engine.checkOpen();
    warnOfSeconds(engine.logger, "work", { heartbeatTimeoutMs });
    this.#engine = engine;
    this.#queues = queues;
    this.#handler = handler;
    this.#runner = {
      engine,
      stopping: this.#stopping.signal,
      heartbeatTimeoutMs: millis(heartbeatTimeoutMs) || undefined,
    };
    onAbort(this.#stopping.signal, () => this.#madeRoom());
    const claim = (): Promise<void> => (once ? this.#claimOne(once.waitMs) : this.#claim(concurrency));
    this.done = engine.busy(() => this.#run(claim, signal));
  }

  /**
   * Takes no more jobs, waits for those that run, and gives back those that have not started. After `timeoutMs`
   * it aborts the signals of running jobs, and returns within 3 seconds even without a server. Each such job is
   * given back with its progress when its handler ends. Without a timeout, it waits 5 seconds for a server to take
   * back the others.
   *
   * A handler may await it. If that handler's own worker is stopping, the call waits only a second for running jobs,
   * since they may be waiting for it. They are still reported when they end, and `done` resolves after that.
   */
  async stop(options: { timeoutMs?: number } = {}): Promise<void> {
    if (typeof options === "number") throw invalid(`stop takes options; write stop({ timeoutMs: ${options} })`);
    const { timeoutMs, ...unknown } = ignoreStray(options);
    rejectUnknown(unknown);
    warnOfSeconds(this.#engine.logger, "stop", { timeoutMs });
    const cancel = after(millis(timeoutMs) ?? Infinity, () => this.#overdue.abort());
    this.#giveBackMs = Math.max(this.#giveBackMs, timeoutMs ?? 0);
    this.#stopping.abort();
    const [stopped, isCallerHoldingUp] = [this.done.finally(cancel), handling.getStore()?.isHoldingUp];
    while (isCallerHoldingUp && !(await settles(stopped, GRACE))) {
      if (isCallerHoldingUp()) return this.#givenBack();
    }
    await stopped;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  async #run(claim: () => Promise<void>, signal: AbortSignal | undefined): Promise<void> {
    const subscriptions = [signal, this.#engine.closed].map((it) => onAbort(it, () => this.#stopping.abort()));
    const claiming = claim();
    this.#claiming = claiming;
    this.#engine.takers.add(claiming);
    try {
      await claiming;
    } finally {
      this.#engine.takers.delete(claiming);
      for (const unsubscribe of subscriptions) unsubscribe();
      // A closed client no longer keeps the process alive, but `done` must still resolve.
      await keepingAlive(this.#finish());
    }
  }

  async #claim(concurrency: number): Promise<void> {
    while (!this.#stopping.signal.aborted) {
      // A take does not wait for the response to completions, unless those pile up.
      const busy = this.#running.size - Math.min(this.#completing.size, concurrency);
      const free = concurrency - busy - Math.max(this.#stragglers - STRAGGLERS_MAX, 0);
      await (free > 0 ? this.#fill(free) : this.#room());
      // The jobs that end in one turn of the event loop share one report and one take.
      await nextTurn();
    }
  }

  async #claimOne(waitMs: number): Promise<void> {
    const { signal } = this.#stopping;
    await this.#engine
      .run(signal, Infinity, (it) => this.#take(1, waitMs, it))
      .catch((error) => signal.aborted || Promise.reject(error));
  }

  #room(): Promise<void> {
    return new Promise((resolve) => {
      this.#madeRoom = resolve;
    });
  }

  async #fill(free: number): Promise<void> {
    const [engine, { signal }] = [this.#engine, this.#stopping];
    try {
      await engine.run(signal, Infinity, (it) =>
        engine.takes.run((ms) => this.#take(free, ms, it), Infinity, this.#queues.label, it),
      );
    } catch (error) {
      if (signal.aborted) return;
      // The block reports its loss itself, so an unhandled rejection must not end the process.
      if (error instanceof LockLost) this.done.catch(() => {});
      if (!engine.isTransient(error)) throw error;
      engine.logger.warn(`failed to claim jobs of ${this.#queues.label}; retrying: ${describe(error)}`);
      await pause(500, signal);
    }
  }

  async #take(free: number, waitMs: number, signal: AbortSignal): Promise<void> {
    checkBlocks(this.#engine);
    const session = await this.#engine.session(signal);
    const body = {
      queues: this.#queues.names,
      max: Math.min(free, this.#takeMax),
      timeout_ms: this.#runner.heartbeatTimeoutMs,
    };
    const jobs = await session.wait(TAKE, body, waitMs, signal, {
      accept: (response: { jobs: TakenJob[] }) => response.jobs,
      undo: (request) => withdraw(session, body, request),
    });
    if (jobs.length === 0 && waitMs === 0) throw new WaitTimeout("no job is ready");
    try {
      // The cluster would reject some of their reports, which costs the session.
      if (jobs.some((it) => it.progress === undefined)) throw tooOld("the cluster has not finished its upgrade");
      // After a loss during the wait, the handlers could write nothing, and would only use up attempts.
      checkBlocks(this.#engine);
    } catch (error) {
      void session.giveBack(release(session, jobs));
      throw error;
    }
    const last = jobs.at(-1);
    if (last) this.#queues.endTurn(last.job.queue);
    await this.#startAll(session, jobs, signal);
  }

  /** If handlers block for long, reports their jobs, and gives the others back before they time out. */
  async #startAll(session: Session, jobs: TakenJob[], signal: AbortSignal): Promise<void> {
    const end = now() + BLOCKING_MAX;
    for (const [index, job] of jobs.entries()) {
      // A handler may have stopped the worker.
      if (signal.aborted) return void session.giveBack(release(session, jobs.slice(index)));
      this.#start(session, job);
      if (now() < end) continue;
      this.#takeMax = index + 1;
      void session.giveBack(release(session, jobs.slice(index + 1)));
      await nextTurn();
      return abortable(this.#engine.settle(GRACE), signal);
    }
    this.#takeMax *= 2;
  }

  #start(session: Session, taken: TakenJob): void {
    // The job of a lost session may already run elsewhere.
    if (session.check()) return;
    if (this.#current?.session !== session) {
      this.#current = { session, results: new Batcher((it) => complete(session, it)) };
    }
    const [{ claims }, { results }] = [session, this.#current];
    let giveUp = (): void => {};
    const job = new ClaimedJob(taken, session, results, this.#runner, () => after(GRACE, giveUp));
    const ended = new Promise<undefined>((resolve) => {
      giveUp = () => resolve(undefined);
    });
    claims.add(job);
    const processed = this.#process(job, ended).finally(() => {
      claims.delete(job);
      this.#running.delete(job);
      this.#completing.delete(job);
      this.#madeRoom();
    });
    this.#running.set(job, processed);
  }

  async #process(job: ClaimedJob, givenUp: Promise<undefined>): Promise<void> {
    const { logger } = this.#engine;
    const handled = this.#handle(job);
    const outcome = await Promise.race([handled, givenUp]);
    if (outcome && "value" in outcome) {
      this.#completing.add(job);
      this.#madeRoom();
    }
    if (outcome) return report(job, outcome, this.#overdue.signal, logger);
    const limit = ++this.#stragglers > STRAGGLERS_MAX ? `; with ${this.#stragglers} of them, it takes fewer jobs` : "";
    logger.warn(`the handler of ${job} still runs, although the job was completed or aborted${limit}`);
    // After a stop the claim may be live, and no other worker must get the job while it runs here.
    void handled.then((late) => {
      this.#stragglers--;
      this.#madeRoom();
      return report(job, late, this.#overdue.signal, logger);
    });
  }

  async #handle(job: ClaimedJob): Promise<Outcome> {
    const isHoldingUp = (): boolean => this.#stopping.signal.aborted && this.#running.has(job) && !job.isReporting;
    const call: Handling = { job, isHoldingUp };
    try {
      // The end of its claim may have overtaken the take's response.
      return { value: job.isCancelled || (await job.run(() => handling.run(call, this.#handler, job))) };
    } catch (error) {
      return { error };
    } finally {
      call.job = undefined;
    }
  }

  async #finish(): Promise<void> {
    const finished = Promise.all(this.#running.values());
    await abortable(finished, this.#overdue.signal).catch(() => {
      for (const job of this.#running.keys()) job.cancel(SHUTDOWN);
      return settles(finished, 1.5 * GRACE);
    });
    await this.#givenBack();
  }

  /** Waits until the jobs that have not started are given back. */
  async #givenBack(): Promise<void> {
    await this.#claiming?.catch(() => {});
    const givenBack = this.#engine.settle(this.#giveBackMs);
    await abortable(givenBack, this.#overdue.signal).catch(() => settles(givenBack, GRACE));
  }
}

/** Tells for each result whether its claim had ended. */
async function complete(session: Session, results: Result[]): Promise<boolean[]> {
  const stale = await sendReports(session, { results });
  return results.map(({ claim }) => stale.some((it) => it.number === claim.number && it.token === claim.token));
}

/** Ends a take. It may have claimed jobs already, which only its response names. */
async function withdraw(session: Session, body: object, request: number): Promise<void> {
  await session.repeat("/v1/session/withdraw", () => session.requestFields(request));
  const again = (): object => ({ ...body, wait_ms: 0, ...session.requestFields(request) });
  const { jobs } = await session.repeat<{ jobs: TakenJob[] }>(TAKE, again);
  await release(session, jobs);
}
