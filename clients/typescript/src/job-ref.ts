// All queues share one sequence of job numbers, and an application often gets a number from a user.
// The route `/exports/7/cancel` must not cancel job 7 of the queue `billing`.
// So each call first reads the job, and treats one of another queue as gone. A job never changes its queue.

import { onlySignal } from "./arguments.js";
import { now } from "./clock.js";
import type { CallOptions } from "./engine.js";
import { hasReason, JobFailed } from "./errors.js";
import type { WaitOptions } from "./grant.js";
import { decodeStatus, type JobInfo, type JobStatus } from "./job-status.js";
import type { Queue } from "./queue.js";
import { awaitDone, checkWait, type Done, decodeResult, notFound } from "./result.js";
import { CALL_BYTES_MAX, mayCall } from "./task-format.js";
import { encodeNumber } from "./wire.js";

/**
 * A job of one queue. A job of another queue, or one that the user may not read, looks like one that is gone.
 * If tenants share the queue, also check who owns the job, for example by its `group`.
 */
export class JobRef {
  readonly #queue: Queue;
  readonly #task: string | undefined;
  readonly number: bigint;

  /** @internal With `task`, a wait does not see the jobs of other tasks. */
  constructor(queue: Queue, number: bigint, task?: string) {
    this.#task = task;
    this.#queue = queue;
    this.number = BigInt(encodeNumber(number));
  }

  /**
   * The job's status, or `undefined` if it is gone. A job that is done or cancelled is gone at once, unless it is
   * kept, as with `keepResultMs`. Linearizable.
   */
  async status(options: CallOptions = {}): Promise<JobStatus | undefined> {
    const info = await this.#show(onlySignal(options));
    return info && decodeStatus(info);
  }

  /**
   * Waits for the result, which needs `keepResultMs`. Rejects with `JobFailed` if there is none: the job is dead,
   * cancelled or gone, or its result was not kept.
   */
  async result(options: WaitOptions = {}): Promise<Buffer> {
    return decodeResult(this.number, await this.#awaitDone(options));
  }

  /**
   * Like `result`, but only waits until the job is done. Without `keepResultMs`, a job that has finished before this
   * call is gone, and nobody can tell how it ended.
   */
  async wait(options: WaitOptions = {}): Promise<void> {
    await this.#awaitDone(options);
  }

  /**
   * Deletes the job, and aborts its signal if it is running. Returns false if it is done or gone, as it also is if this
   * call has deleted it, lost the response and tried again. A job that is done keeps its key and its result.
   */
  async cancel(options: CallOptions = {}): Promise<boolean> {
    const [{ engine }, signal] = [this.#queue, onlySignal(options)];
    if (!(await this.#show(signal))) return false;
    const body = { numbers: [String(this.number)] };
    return (await engine.write<{ numbers: string[] }>("/v1/queue/cancel", body, signal)).numbers.length > 0;
  }

  async #awaitDone(options: WaitOptions): Promise<Done> {
    const { engine } = this.#queue;
    const { waitMs, signal } = checkWait(engine, options);
    const end = now() + waitMs;
    const info = await this.#show(signal, waitMs);
    if (!info) throw notFound(this.number);
    if (this.#task !== undefined && !mayCall(info, this.#task)) {
      throw new JobFailed(`job ${this.number} is no call of the task ${JSON.stringify(this.#task)}`, "NOT_FOUND");
    }
    return awaitDone(engine, this.number, { waitMs: Math.max(end - now(), 0), signal });
  }

  /** It outlasts an outage for `waitMs` longer than other calls, as the wait for a result does. */
  async #show(signal: AbortSignal | undefined, waitMs = 0): Promise<JobInfo | undefined> {
    const { engine, name } = this.#queue;
    const body = { number: String(this.number), body_bytes_max: this.#task === undefined ? 1 : CALL_BYTES_MAX };
    const read = async (it: AbortSignal): Promise<JobInfo | undefined> => {
      // No job has such a number, and the server would reject it.
      if (this.number === 0n || this.number >= 2n ** 64n) return undefined;
      const { jobs } = await engine.transport.call<{ jobs: JobInfo[] }>("/v1/queue/show", body, it);
      return jobs.find(({ job }) => job.queue === name);
    };
    try {
      return await engine.runWait(signal, waitMs, read);
    } catch (error) {
      if (hasReason(error, "NOT_FOUND", "PERMISSION_DENIED")) return undefined;
      throw error;
    }
  }
}
