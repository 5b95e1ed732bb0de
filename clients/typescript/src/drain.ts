// A test cannot wait for delays and backoffs, and a worker never says that it has run out of jobs.
// So a drain runs the ready jobs, and whenever there is none, skips ahead to the one that is due next.
// The pause of a group is skipped like a delay, if it has an end.
// It counts the time that it has skipped, to keep the order of production: a job that always snoozes for an hour
// runs 24 times before one with a delay of a day.

import { checkOptions, rejectUnknown, requireBoolean, requireFunction } from "./arguments.js";
import type { CallOptions } from "./engine.js";
import { describe, invalid, JobFailed, Snooze } from "./errors.js";
import type { ClaimedJob } from "./job.js";
import type { JobInfo } from "./job-status.js";
import type { Queue } from "./queue.js";
import { QueueList } from "./queue-list.js";
import { scanJobs } from "./search.js";
import { onAbort } from "./signals.js";
import { requireConnection, type SqlConnection } from "./sql-connection.js";
import { checkDrainable } from "./test-clusters.js";
import { TestRelay } from "./test-relay.js";
import { type Handler, Worker } from "./worker.js";

export interface DrainOptions extends CallOptions {
  /** Also drains a cluster that keeps its data. That runs its real jobs with this handler, including the delayed ones. */
  allowRealCluster?: boolean;
  /** Rejects if jobs can still run after this many attempts in total, including snoozed ones; 1,000 by default. */
  maxAttempts?: number;
  /**
   * A client or pool of PostgreSQL, whose role owns Conclave's schema. Before each job, the drain moves all rows that
   * it sees in the outbox into the cluster, in place of a relay. That includes the rows of its open transaction.
   */
  outbox?: SqlConnection;
}

/** How the attempts of a drain have ended. */
export interface Drained {
  completed: number;
  /** Includes attempts that timed out or were cancelled. */
  failed: number;
  snoozed: number;
  /**
   * What the handler has thrown, other than `Snooze`, or else why its attempt failed; oldest first. It also has a
   * `JobFailed` for a dropped result that should have been kept, and for each job that is dead without having run.
   */
  errors: unknown[];
  /** The jobs that are left and not dead, such as blocked ones and those of a paused queue or group. */
  remaining: number;
}

/** A job's delay or a group's pause. */
interface Wait {
  key: string;
  leftMs: number;
  skip(): Promise<unknown>;
}

const jobKey = (number: string | bigint): string => `job ${number}`;
const groupKey = (name: string): string => `group ${name}`;

// How long to wait for a ready job. Without that, even a high rate limit would end a drain at random.
const TAKE_WAIT = 2000;

/** Passes over a group with a slow rate, which must not end the drain of the others. */
function canStartSoon({ status, group_info: group }: JobInfo): boolean {
  return status === "READY" && Number(group?.left_ms ?? 0) <= TAKE_WAIT;
}

/**
 * Runs a queue's jobs now, one at a time and as a worker does, until none is left that can run. For tasks, pass
 * their `router`. Delayed, snoozed and retrying jobs are made due, so one that always fails runs until it is dead.
 *
 * Dead jobs stay dead, and groups keep their order. A paused group is resumed if its pause has an end, and is
 * otherwise left alone, like one whose rate holds it back for more than two seconds. It returns early if the queue is
 * paused, or if a limit of the queue holds a job back that long. No other worker may serve the queue meanwhile.
 *
 * It refuses any server but a `Cluster` or another `conclave dev` without `--data-dir`. While `CONCLAVE_ENDPOINTS`
 * names a running `Cluster`, it refuses the latter too.
 */
export async function drain(queue: Queue, handler: Handler, options: DrainOptions = {}): Promise<Drained> {
  if (!queue?.engine) throw invalid("the first argument must be a queue, as from client.queue(name)");
  requireFunction("the handler", handler);
  const { allowRealCluster = false, maxAttempts = 1000, outbox, signal, ...unknown } = checkOptions(options);
  rejectUnknown(unknown);
  requireBoolean("allowRealCluster", allowRealCluster);
  if (!(maxAttempts >= 1)) throw invalid("maxAttempts must be at least 1");
  if (outbox !== undefined) requireConnection("outbox", outbox);
  if (!allowRealCluster) await checkDrainable(queue.engine, signal);
  return new Drain(queue, handler, maxAttempts, signal).run(outbox && new TestRelay(outbox, queue.engine));
}

class Drain {
  readonly #counts = { completed: 0, failed: 0, snoozed: 0 };
  readonly #errors: unknown[] = [];
  #attempts = 0;
  #skippedMs = 0;
  /** For the key of each wait, the time that had been skipped when it began. */
  readonly #postponedAt = new Map<string, number>();

  constructor(
    private readonly queue: Queue,
    private readonly handler: Handler,
    private readonly maxAttempts: number,
    private readonly signal: AbortSignal | undefined,
  ) {}

  async run(relay: TestRelay | undefined): Promise<Drained> {
    for (;;) {
      await relay?.move(this.signal);
      if ((await this.queue.settings({ signal: this.signal }))?.paused) break;
      const next = await this.#dueNext();
      if (!next) break;
      if (next !== "ready") await this.#skip(next);
      else if (!(await this.#attempt())) break;
    }
    await this.#noteNeverRun();
    const { ready, delayed, blocked, claimed, retrying } = await this.queue.stats({ signal: this.signal });
    return { ...this.#counts, errors: [...this.#errors], remaining: ready + delayed + blocked + claimed + retrying };
  }

  /** No attempt explains these dead jobs, such as the waiter of a cancelled batch. */
  async #noteNeverRun(): Promise<void> {
    for await (const { number, attempts, error } of this.queue.find({ dead: true }, { signal: this.signal })) {
      if (attempts === 0)
        this.#errors.push(new JobFailed(`job ${number} is dead without having run: ${error}`, "DEAD"));
    }
  }

  /** The wait that ends first, unless a job can start soon. */
  async #dueNext(): Promise<Wait | "ready" | undefined> {
    const { engine, name } = this.queue;
    const { ready, rateLimitedGroups } = await this.queue.stats({ signal: this.signal });
    if (ready > 0 && rateLimitedGroups === 0) return "ready";
    const waits: Wait[] = [];
    for await (const job of scanJobs(engine, { queue: name, body_bytes_max: 1 }, this.signal)) {
      if (canStartSoon(job)) return "ready";
      waits.push(...this.#waitsOf(job));
    }
    return waits.sort((a, b) => this.#dueMs(a) - this.#dueMs(b))[0];
  }

  /** None if the job's group is paused without an end. */
  *#waitsOf({ number, status, left_ms, group_info: group }: JobInfo): Generator<Wait> {
    const { queue, signal } = this;
    if (group?.paused) {
      if (group.left_ms === undefined) return;
      const skip = (): Promise<void> => queue.resumeGroup(group.name, { signal });
      yield { key: groupKey(group.name), leftMs: Number(group.left_ms), skip };
    }
    if (status === "DELAYED" || status === "RETRYING") {
      const skip = (): Promise<void> => queue.engine.write("/v1/queue/reschedule", { numbers: [number] }, signal);
      yield { key: jobKey(number), leftMs: Number(left_ms ?? 0), skip };
    }
  }

  async #skip(wait: Wait): Promise<void> {
    this.#skippedMs = Math.max(this.#skippedMs, this.#dueMs(wait));
    await wait.skip();
  }

  #dueMs({ key, leftMs }: Wait): number {
    const since = this.#postponedAt.get(key) ?? this.#skippedMs;
    this.#postponedAt.set(key, since);
    return since + leftMs;
  }

  /** Returns whether a job has run. */
  async #attempt(): Promise<boolean> {
    if (this.#attempts >= this.maxAttempts) throw this.#endless();
    let job: ClaimedJob | undefined;
    const errors: unknown[] = [];
    await this.#workOnce(async (it) => {
      job = it as ClaimedJob;
      try {
        return await this.handler.call(undefined, it);
      } catch (error) {
        if (!(error instanceof Snooze)) errors.push(error);
        throw error;
      }
    });
    if (!job) return false;
    this.#postponedAt.delete(jobKey(job.number));
    this.#postponedAt.delete(groupKey(job.group));
    const outcome = job.reportedAs ?? "failed";
    if (outcome === "failed" && errors.length === 0) {
      errors.push(job.isCancelled ? job.signal.reason : new Error(`the outcome of ${job} was rejected; see the log`));
    }
    if (job.hasLostResult) {
      const message = `the result of ${job} was dropped, since it is too large or would not survive JSON`;
      errors.push(new JobFailed(message, "RESULT_DROPPED"));
    }
    this.#errors.push(...errors);
    this.#counts[outcome]++;
    this.#attempts++;
    return true;
  }

  async #workOnce(handler: Handler): Promise<void> {
    const { engine, name } = this.queue;
    const worker = new Worker(engine, new QueueList([name]), handler, {}, { waitMs: TAKE_WAIT });
    const unsubscribe = onAbort(this.signal, () => void worker.stop({ timeoutMs: 0 }).catch(() => {}));
    await worker.done.finally(unsubscribe);
  }

  #endless(): Error {
    const counts = Object.entries(this.#counts)
      .map(([name, count]) => `${count} ${name}`)
      .join(", ");
    const state = `the queue ${JSON.stringify(this.queue.name)} still has jobs after ${this.#attempts} attempts`;
    const last = this.#errors.length > 0 ? `. The last error was ${describe(this.#errors.at(-1))}` : "";
    return new Error(
      `${state} (${counts}); a job may always snooze or enqueue itself, or maxAttempts is too low${last}`,
    );
  }
}
