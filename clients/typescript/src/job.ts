import { checkOptions, onlySignal, rejectUnknown } from "./arguments.js";
import type { Batcher } from "./batcher.js";
import { now } from "./clock.js";
import { Context } from "./context.js";
import { warnOfSeconds } from "./durations.js";
import type { CallOptions, Engine } from "./engine.js";
import { ClaimLost, GivenBack, hasReason, invalid } from "./errors.js";
import { encodeJobs, type NewJob } from "./new-job.js";
import { decodeProgress, encodeProgress, type Reported } from "./progress.js";
import type { Session } from "./session.js";
import { abortable, pause, settles } from "./signals.js";
import { currentTrace, sendTraced, type Trace, traceOf } from "./tracing.js";
import { type Data, decodeDate, encode, encodeGuard, type Guard, millis } from "./wire.js";

/** What had become of a batch's jobs when it stopped holding a job. */
export interface BatchOutcome {
  readonly done: number;
  /** Above zero only for a job with `evenIfFailed`. */
  readonly dead: number;
  /** Cancelled or purged. Without `evenIfFailed`, only those that were dead by then, unless it was redriven. */
  readonly cancelled: number;
}

/**
 * Why a handler is told to stop. `timed_out` is for `attemptTimeoutMs`, and `shutdown` for the timeout of
 * `Worker.stop`. `lost` is for any other end of the claim or the session, and for one whose cause the client has missed.
 */
export type StopReason = "cancelled" | "timed_out" | "lost" | "shutdown";

/** A claimed job. */
export interface Job {
  readonly queue: string;
  readonly number: bigint;
  /** Counts from 1. */
  readonly attempt: number;
  /**
   * Whether the job is dead if this run fails. That can be true in several runs, as after a snooze, and a job can
   * also die without its handler. So read it only where you catch an error.
   */
  readonly lastAttempt: boolean;
  /** How often it was snoozed with a delay. */
  readonly snoozes: number;
  /** By the cluster's clock. */
  readonly enqueuedAt: Date | undefined;
  readonly body: Buffer;
  readonly headers: Readonly<Record<string, string>>;
  /** Empty if it has none, like `key`. */
  readonly group: string;
  readonly key: string;
  /** The run time for which a schedule has enqueued it. */
  readonly scheduledFor: Date | undefined;
  /** The batches of `after` that held it, by name. One that was unknown, with `allowEmpty`, is absent. */
  readonly awaited: ReadonlyMap<string, BatchOutcome>;
  /**
   * Aborted with `ClaimLost` when the job is cancelled, times out or loses its session, or a stop times out. The
   * handler's waits for locks, results and leaders then reject with that error, without being given this signal.
   */
  readonly signal: AbortSignal;
  /**
   * `undefined` until `signal` is aborted, and then never changes. A handler that returns after that does not
   * complete its job.
   */
  readonly stopReason: StopReason | undefined;
  /** A copy of the last value of `setProgress`, at first from an earlier attempt; `undefined` if there is none. */
  readonly progress: unknown;
  /**
   * Sets a JSON value of up to 1,024 bytes, which `JobRef.status` shows and the next attempt receives. It never waits:
   * the latest value is saved about once a second, if the handler yields to the event loop, and also when the job
   * fails, snoozes or is given back. So after a crash, a job repeats its last steps. It does not extend the claim.
   *
   * Throws `INVALID_ARGUMENT` if the value is too large, or if JSON cannot represent it, as with `undefined`, `NaN` or
   * a `Map`. Nothing is saved once the claim has ended. If the cluster has no space, the value is not saved
   * either, which is logged once per session.
   */
  setProgress(value: unknown): void;
  /**
   * Completes the job, and atomically enqueues others. The handler's return value is then ignored.
   * Rejects with `ClaimLost` or `SessionLost` if the claim has ended. A second later, the handler no
   * longer counts towards the concurrency, and a stop does not wait for it. If the cluster has no space
   * for the new jobs, it waits for 30 seconds or until a stop, gives the job back and rejects with `ClaimLost`.
   */
  complete(result?: Data, options?: { enqueue?: readonly NewJob[]; guard?: Guard }): Promise<void>;
  /**
   * A heartbeat: the claim now expires in `timeoutMs`, unless it is extended again. The attempt then fails, and
   * `signal` is aborted. It does not extend `attemptTimeoutMs`. Rejects with `ClaimLost` or `SessionLost` if
   * the claim has ended.
   */
  extend(timeoutMs: number, options?: CallOptions): Promise<void>;
}

export interface Claim {
  number: string;
  token: string;
}

export interface TakenJob extends Claim {
  attempt: number;
  last_attempt: boolean;
  /** Empty if the job has none. */
  progress: string;
  snoozes: number;
  enqueued_ms: string;
  job: Pick<Job, "queue" | "headers" | "group" | "key"> & {
    body: string;
    scheduled_ms: string;
    result_kept_ms: string;
    awaited: Record<"batch" | keyof BatchOutcome, string>[];
  };
}

export interface Result {
  claim: Claim;
  result: string;
  dropped: boolean;
}

/** Why a handler is told to stop. `text` follows the job's name in the error. */
export interface Stop {
  reason: StopReason;
  text: string;
}

type ReportKind = "completed" | "failed" | "snoozed";

/** What a job needs from its worker. */
export interface Runner {
  engine: Pick<Engine, "logger" | "spans" | "run">;
  stopping: AbortSignal;
  /** How long a claim lasts unless it is extended; by default, as long as its session. */
  heartbeatTimeoutMs: number | undefined;
}

const RESULT_BYTES_MAX = 64 * 1024;
const SPACE_RETRY_PAUSE = 1000;
// How long a job waits for space, and then makes way for others, which may be what frees some.
const SPACE_WAIT = 30_000;

/** Sends reports, and returns the claims among them that had ended. */
export async function sendReports(session: Session, body: object, signal?: AbortSignal): Promise<Claim[]> {
  const response = await session.ask<Reported>("/v1/queue/finish", body, signal);
  session.progress.warnIfDropped(response);
  return response.stale;
}

/** Gives back jobs that have not started, with their attempts. That leaves a suspect a suspect. */
export async function release(session: Session, jobs: TakenJob[]): Promise<void> {
  if (jobs.length > 0) await sendReports(session, { releases: jobs.map(({ number, token }) => ({ number, token })) });
}

/** A job as its worker sees it. */
export class ClaimedJob implements Job {
  readonly queue: string;
  readonly number: bigint;
  readonly attempt: number;
  readonly lastAttempt: boolean;
  readonly snoozes: number;
  readonly enqueuedAt: Date | undefined;
  readonly body: Buffer;
  readonly headers: Readonly<Record<string, string>>;
  readonly group: string;
  readonly key: string;
  readonly scheduledFor: Date | undefined;
  readonly awaited = new Map<string, BatchOutcome>();
  readonly #claim: Claim;
  readonly #session: Session;
  readonly #results: Batcher<Result, boolean>;
  readonly #runner: Runner;
  readonly #ended = new AbortController();
  readonly #onEnd: () => void;
  /** Keeps what a handler enters into an `AsyncLocalStorage` from the jobs that start after it. */
  readonly #context = new Context();
  #trace: Trace | undefined;
  /** The timeout of the claim as it was last set. */
  #timeoutMs: number | undefined;
  #stopReason: StopReason | undefined;
  /** As far as is known here. A claim outlasts a `shutdown`, until its handler ends. */
  #isClaimed = true;
  /** As in `TakenJob`. */
  readonly #takenProgress: string;
  /** The JSON text that this attempt has last set. */
  #newProgress: string | undefined;
  #report?: Promise<void>;
  #reportedAs?: ReportKind;
  readonly #isKept: boolean;
  #isDropped = false;

  /** `results` tells for each result whether its claim had ended. */
  constructor(taken: TakenJob, session: Session, results: Batcher<Result, boolean>, runner: Runner, onEnd: () => void) {
    const { number, token, attempt, job } = taken;
    ({ queue: this.queue, headers: this.headers, group: this.group, key: this.key } = job);
    this.number = BigInt(number);
    this.attempt = attempt;
    this.lastAttempt = taken.last_attempt;
    this.snoozes = taken.snoozes;
    this.enqueuedAt = decodeDate(taken.enqueued_ms);
    this.body = Buffer.from(job.body, "base64");
    this.scheduledFor = decodeDate(job.scheduled_ms);
    for (const { batch, done, dead, cancelled } of job.awaited) {
      this.awaited.set(batch, { done: Number(done), dead: Number(dead), cancelled: Number(cancelled) });
    }
    this.#claim = { number, token };
    this.#isKept = Number(job.result_kept_ms) > 0;
    this.#takenProgress = taken.progress;
    this.#session = session;
    this.#results = results;
    this.#runner = runner;
    this.#onEnd = onEnd;
    this.#trace = traceOf(job.headers);
    this.#timeoutMs = runner.heartbeatTimeoutMs;
  }

  get signal(): AbortSignal {
    this.#session.check();
    return this.#ended.signal;
  }

  get stopReason(): StopReason | undefined {
    this.#session.check();
    return this.#stopReason;
  }

  get progress(): unknown {
    return decodeProgress(this.#newProgress ?? this.#takenProgress);
  }

  get claim(): Claim {
    return this.#claim;
  }

  get session(): Session {
    return this.#session;
  }

  get isCancelled(): boolean {
    return this.#stopReason !== undefined;
  }

  /** Whether a report was accepted or is in flight. */
  get isReporting(): boolean {
    return this.#report !== undefined;
  }

  /** The report that the cluster has accepted, if any. */
  get reportedAs(): ReportKind | undefined {
    return this.#reportedAs;
  }

  /** Whether it was completed without the result that it should keep. */
  get hasLostResult(): boolean {
    return this.#reportedAs === "completed" && this.#isKept && this.#isDropped;
  }

  toString(): string {
    return `job ${this.number} of ${JSON.stringify(this.queue)} (attempt ${this.attempt})`;
  }

  /** Calls the handler with the job's trace context, in a span if those are recorded. */
  run(handler: (job: Job) => unknown): unknown {
    const { spans } = this.#runner.engine;
    const handle = (trace = this.#trace): unknown => {
      this.#trace = trace;
      return trace === currentTrace.getStore() ? handler(this) : currentTrace.run(trace, handler, this);
    };
    return this.#context.runInAsyncScope(spans ? () => spans.process(this, handle) : handle);
  }

  cancel({ reason, text }: Stop): void {
    this.#stopReason ??= reason;
    if (reason !== "shutdown") this.#endClaim();
    this.#context.runInAsyncScope(() => this.#ended.abort(new ClaimLost(`${this} ${text}`, "STALE_CLAIMS")));
    this.#onEnd();
  }

  setProgress(value: unknown): void {
    this.#newProgress = encodeProgress(value);
    if (this.#isClaimed) this.#session.progress.set(this.#claim, this.#newProgress);
  }

  async complete(result: Data = "", options: Parameters<Job["complete"]>[1] = {}): Promise<void> {
    const { enqueue = [], guard, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    // The report would free the job's place for its successor, although the handler still runs.
    if (this.stopReason && !this.#isClaimed) throw this.signal.reason;
    const body = { results: [this.#result(result)], guard: encodeGuard(guard) };
    const followUps = encodeJobs(enqueue);
    for (const job of enqueue) warnOfSeconds(this.#runner.engine.logger, "a job", job);
    await sendTraced(this.#trace, followUps, (jobs) => this.#sendWithSpace({ ...body, jobs }));
    this.#onEnd();
  }

  async extend(timeoutMs: number, options: CallOptions = {}): Promise<void> {
    const [timeout_ms, signal] = [millis(timeoutMs), onlySignal(options)];
    if (!timeout_ms) throw invalid("the timeout must be positive");
    warnOfSeconds(this.#runner.engine.logger, "extend", { timeoutMs });
    const body = { extensions: [{ claim: this.#claim, timeout_ms }] };
    const [stale] = await this.#runner.engine.run(signal, Infinity, (it) => {
      // The handler may block the event loop next, and with it the completions of other jobs.
      const completions = abortable(settles(this.#results.sent(), timeout_ms / 10), it);
      return Promise.all([sendReports(this.#session, body, it), completions]);
    });
    if (stale.length > 0) throw new ClaimLost(`${this} is no longer claimed`, "STALE_CLAIMS");
    this.#timeoutMs = timeout_ms;
  }

  async #sendWithSpace(body: object): Promise<void> {
    const [{ engine, stopping }, end] = [this.#runner, now() + SPACE_WAIT];
    for (let tries = 1; tries === 1 || (!stopping.aborted && now() < end); tries++) {
      try {
        return await this.#send("completed", async () => (await sendReports(this.#session, body)).length > 0);
      } catch (error) {
        if (!hasReason(error, "QUEUE_FULL") || error.metadata.cause !== "shared_space") throw error;
        if (tries === 1) engine.logger.warn(`${this} is waiting for space: ${error.message}`);
      }
      // The handler cannot send heartbeats while it waits here.
      if (this.#timeoutMs && !stopping.aborted) await this.extend(this.#timeoutMs);
      await pause(Math.min(SPACE_RETRY_PAUSE, (this.#timeoutMs ?? Infinity) / 3), stopping);
    }
    await this.snooze(stopping.aborted ? 0 : SPACE_WAIT);
    throw new GivenBack(`${this} was given back, since there is no space`, "STALE_CLAIMS");
  }

  /** Completes it in a batch with others. Without a result, it counts as dropped. */
  succeed(result: Data | undefined): Promise<void> {
    const report = this.#result(result);
    return this.#send("completed", () => this.#results.add(report, report.result.length + 100));
  }

  /** Without `delayMs`, the queue's backoff applies. */
  fail(error: string, dead: boolean, delayMs?: number): Promise<void> {
    return this.#send("failed", () =>
      this.#giveUp({ nacks: [{ claim: this.#claim, error, dead, delay_ms: delayMs }] }),
    );
  }

  snooze(delayMs: number): Promise<void> {
    return this.#send("snoozed", () => this.#giveUp({ snoozes: [{ claim: this.#claim, delay_ms: delayMs }] }));
  }

  /** Snoozes only the job if the user may not pause its group, since the worker must go on. */
  snoozeGroup(delayMs: number): Promise<void> {
    const snooze = { claim: this.#claim, delay_ms: delayMs };
    return this.#send("snoozed", async () => {
      try {
        return await this.#sendAlone({ snoozes: [{ ...snooze, group: true }] });
      } catch (error) {
        if (!hasReason(error, "PERMISSION_DENIED")) throw error;
        this.#session.warnOnce(
          "a snooze of a group delays only its own job, since this user may not write to the queue",
        );
        return this.#giveUp({ snoozes: [snooze] });
      }
    });
  }

  /** Waits for a report in flight, which a later one could overtake. */
  async isReported(): Promise<boolean> {
    await this.#report?.catch(() => {});
    return this.isReporting;
  }

  #result(result: Data | undefined): Result {
    const bytes = typeof result === "string" ? Buffer.byteLength(result) : (result?.byteLength ?? 0);
    if (bytes > RESULT_BYTES_MAX) {
      this.#runner.engine.logger.warn(
        `the result of ${this} was dropped: it has ${bytes} bytes, and the limit is 64 KiB`,
      );
    }
    const dropped = result === undefined || bytes > RESULT_BYTES_MAX;
    this.#isDropped = dropped;
    return { claim: this.#claim, result: dropped ? "" : encode(result), dropped };
  }

  #endClaim(): void {
    this.#isClaimed = false;
    this.#session.progress.forget(this.#claim);
  }

  /**
   * Returns whether the claim had ended. The report carries the latest progress, since it may overtake the request
   * that has that value.
   */
  async #sendAlone(report: object): Promise<boolean> {
    const hasProgress = this.#newProgress !== undefined;
    const body = hasProgress ? { ...report, progress: [{ claim: this.#claim, value: this.#newProgress }] } : report;
    return (await sendReports(this.#session, body)).length > 0;
  }

  /** Like `#sendAlone`. A session needs no permission to give up a claim that it holds, so a denied one has ended. */
  #giveUp(report: object): Promise<boolean> {
    return this.#sendAlone(report).catch((error) => hasReason(error, "PERMISSION_DENIED") || Promise.reject(error));
  }

  async #send(kind: ReportKind, isStale: () => Promise<boolean>): Promise<void> {
    if (this.#report) throw new ClaimLost(`${this} is already reported`, "STALE_CLAIMS");
    const send = async (): Promise<void> => {
      const wasStale = await isStale();
      this.#endClaim();
      if (wasStale) throw new ClaimLost(`${this} is no longer claimed`, "STALE_CLAIMS");
      this.#reportedAs = kind;
    };
    this.#report = send().catch((error) => {
      this.#report = undefined;
      throw error;
    });
    await this.#session.cleanUp(this.#report);
  }
}
