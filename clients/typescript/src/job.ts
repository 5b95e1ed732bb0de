import type { Batcher } from "./batcher.js";
import { ClaimLost, hasReason } from "./errors.js";
import { encodeJob, type NewJob } from "./new-job.js";
import type { Session } from "./session.js";
import type { Logger } from "./settings.js";
import { pause } from "./signals.js";
import { type Data, encode, encodeGuard, type Guard, rejectUnknown } from "./wire.js";

/** What had become of a batch's jobs when it stopped holding a job. */
export interface BatchOutcome {
  readonly done: number;
  /** Above zero only for a job with `evenIfFailed`. */
  readonly dead: number;
  /** Cancelled or purged. */
  readonly cancelled: number;
}

/** A claimed job. */
export interface Job {
  readonly queue: string;
  readonly number: bigint;
  /** Counts from 1. */
  readonly attempt: number;
  readonly body: Buffer;
  readonly headers: Readonly<Record<string, string>>;
  /** Empty if it has none, like `key`. */
  readonly group: string;
  readonly key: string;
  /** The run time for which a schedule has enqueued it. */
  readonly scheduledFor: Date | undefined;
  /** The batches of `after` that held it, by name. One that had finished before it was enqueued is absent. */
  readonly awaited: ReadonlyMap<string, BatchOutcome>;
  /** Aborted with `ClaimLost` when the job is cancelled, times out or loses its session, or a stop times out. */
  readonly signal: AbortSignal;
  /**
   * Completes the job, and atomically enqueues others. The handler's return value is then ignored.
   * Rejects with `ClaimLost` or `SessionLost` if the claim has ended. A second later, the handler no
   * longer counts towards the concurrency, and a stop does not wait for it. If the cluster has no space
   * for the new jobs, it waits for 30 seconds or until a stop, gives the job back and rejects with `ClaimLost`.
   */
  complete(result?: Data, options?: { enqueue?: readonly NewJob[]; guard?: Guard }): Promise<void>;
}

export interface Claim {
  number: string;
  token: string;
}

export interface TakenJob extends Claim {
  attempt: number;
  job: Pick<Job, "queue" | "headers" | "group" | "key"> & {
    body: string;
    scheduled_ms: string;
    /** Members before 0.1.4 omit it. */
    awaited?: Record<"batch" | keyof BatchOutcome, string>[];
  };
}

export interface Result {
  claim: Claim;
  result: string;
  dropped: boolean;
}

/** What a job needs from its worker. */
export interface Runner {
  logger: Logger;
  stopping: AbortSignal;
}

const RESULT_BYTES_MAX = 64 * 1024;
const SPACE_RETRY_PAUSE = 1000;
// How long a job waits for space, and then makes way for others, which may be what frees some.
const SPACE_WAIT = 30_000;

/** Ends a handler whose follow-up jobs found no space. That is no failure of its job. */
export class GivenBack extends ClaimLost {}

/** Sends reports, and returns the claims among them that had ended. */
export async function sendReports(session: Session, body: object): Promise<Claim[]> {
  return (await session.ask<{ stale: Claim[] }>("/v1/queue/complete", body)).stale;
}

/** A job as its worker sees it. */
export class ClaimedJob implements Job {
  readonly queue: string;
  readonly number: bigint;
  readonly attempt: number;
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
  #isCancelled = false;
  #report?: Promise<void>;

  /** `results` tells for each result whether its claim had ended. */
  constructor(taken: TakenJob, session: Session, results: Batcher<Result, boolean>, runner: Runner, onEnd: () => void) {
    const { number, token, attempt, job } = taken;
    ({ queue: this.queue, headers: this.headers, group: this.group, key: this.key } = job);
    this.number = BigInt(number);
    this.attempt = attempt;
    this.body = Buffer.from(job.body, "base64");
    this.scheduledFor = job.scheduled_ms === "0" ? undefined : new Date(Number(job.scheduled_ms));
    for (const { batch, done, dead, cancelled } of job.awaited ?? []) {
      this.awaited.set(batch, { done: Number(done), dead: Number(dead), cancelled: Number(cancelled) });
    }
    this.#claim = { number, token };
    this.#session = session;
    this.#results = results;
    this.#runner = runner;
    this.#onEnd = onEnd;
  }

  get signal(): AbortSignal {
    this.#session.check();
    return this.#ended.signal;
  }

  get claim(): Claim {
    return this.#claim;
  }

  get session(): Session {
    return this.#session;
  }

  get isCancelled(): boolean {
    return this.#isCancelled;
  }

  /** Whether a report was accepted or is in flight. */
  get isReporting(): boolean {
    return this.#report !== undefined;
  }

  toString(): string {
    return `job ${this.number} of ${JSON.stringify(this.queue)} (attempt ${this.attempt})`;
  }

  cancel(why: string): void {
    this.#isCancelled = true;
    this.#ended.abort(new ClaimLost(`${this} ${why}`, "STALE_CLAIMS"));
    this.#onEnd();
  }

  async complete(result: Data = "", options: Parameters<Job["complete"]>[1] = {}): Promise<void> {
    const { enqueue = [], guard, ...unknown } = options;
    rejectUnknown(unknown);
    const body = { results: [this.#result(result)], jobs: enqueue.map(encodeJob), guard: encodeGuard(guard) };
    await this.#sendWithSpace(body);
    this.#onEnd();
  }

  async #sendWithSpace(body: object): Promise<void> {
    const { logger, stopping } = this.#runner;
    for (let tries = 1; tries === 1 || (!stopping.aborted && tries * SPACE_RETRY_PAUSE <= SPACE_WAIT); tries++) {
      try {
        return await this.#send(async () => (await sendReports(this.#session, body)).length > 0);
      } catch (error) {
        if (!hasReason(error, "QUEUE_FULL") || error.metadata.cause !== "shared_space") throw error;
        if (tries === 1) logger.warn(`${this} is waiting for space: ${error.message}`);
      }
      await pause(SPACE_RETRY_PAUSE, stopping);
    }
    await this.snooze(stopping.aborted ? 0 : SPACE_WAIT);
    throw new GivenBack(`${this} was given back, since there is no space`, "STALE_CLAIMS");
  }

  /** Completes it in a batch with others. Without a result, it counts as dropped. */
  succeed(result: Data | undefined): Promise<void> {
    const report = this.#result(result);
    return this.#send(() => this.#results.add(report, report.result.length + 100));
  }

  fail(error: string, dead: boolean): Promise<void> {
    // The conversion replaces unpaired surrogates, which the server rejects.
    return this.#sendAlone({
      nacks: [{ claim: this.#claim, error: Buffer.from(error.slice(0, 1024)).toString(), dead }],
    });
  }

  snooze(delayMs: number): Promise<void> {
    return this.#sendAlone({ snoozes: [{ claim: this.#claim, delay_ms: delayMs }] });
  }

  /** Waits for a report in flight, which a later one could overtake. */
  async isReported(): Promise<boolean> {
    await this.#report?.catch(() => {});
    return this.isReporting;
  }

  #result(result: Data | undefined): Result {
    const bytes = Buffer.byteLength(result ?? "");
    if (bytes > RESULT_BYTES_MAX) {
      this.#runner.logger.warn(`the result of ${this} was dropped: it has ${bytes} bytes, and the limit is 64 KiB`);
    }
    const dropped = result === undefined || bytes > RESULT_BYTES_MAX;
    return { claim: this.#claim, result: dropped ? "" : encode(result), dropped };
  }

  #sendAlone(body: object): Promise<void> {
    // A session needs no permission to give up a claim that it holds.
    const denied = (error: unknown): boolean | Promise<never> =>
      hasReason(error, "PERMISSION_DENIED") || Promise.reject(error);
    return this.#send(() => sendReports(this.#session, body).then((stale) => stale.length > 0, denied));
  }

  async #send(isStale: () => Promise<boolean>): Promise<void> {
    if (this.#report) throw new ClaimLost(`${this} is already reported`, "STALE_CLAIMS");
    const send = async (): Promise<void> => {
      if (await isStale()) throw new ClaimLost(`${this} is no longer claimed`, "STALE_CLAIMS");
    };
    this.#report = send().catch((error) => {
      this.#report = undefined;
      throw error;
    });
    await this.#session.cleanUp(this.#report);
  }
}
