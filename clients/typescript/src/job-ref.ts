// All queues share one sequence of job numbers, and an application often gets a number from a user.
// The route `/exports/7/cancel` must not cancel job 7 of the queue `billing`.
// So each call first reads the job, and treats one of another queue as gone. A job never changes its queue.

import { onlySignal } from "./arguments.js";
import { now } from "./clock.js";
import type { CallOptions } from "./engine.js";
import { hasReason } from "./errors.js";
import type { WaitOptions } from "./grant.js";
import { decodeStatus, type JobInfo, type JobStatus } from "./job-status.js";
import type { Queue } from "./queue.js";
import { awaitResult, checkWait, notFound } from "./result.js";
import { encodeNumber } from "./wire.js";

/**
 * A job of one queue. A job of another queue, or one that the user may not read, looks like one that is gone.
 * If tenants share the queue, also check who owns the job, for example by its `group`.
 */
export class JobRef {
  readonly #queue: Queue;
  readonly number: bigint;

  /** @internal */
  constructor(queue: Queue, number: bigint) {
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

  /** Like `Queue.result`. If the job is gone, it rejects with `JobFailed` and the reason `NOT_FOUND`. */
  async result(options: WaitOptions = {}): Promise<Buffer> {
    const { engine } = this.#queue;
    const { waitMs, signal } = checkWait(engine, options);
    const end = now() + waitMs;
    if (!(await this.#show(signal, waitMs))) throw notFound(this.number);
    return awaitResult(engine, this.number, { waitMs: Math.max(end - now(), 0), signal });
  }

  /** Like `Queue.tryCancel`: deletes the job, and returns false if it is done or gone. */
  async cancel(options: CallOptions = {}): Promise<boolean> {
    const signal = onlySignal(options);
    if (!(await this.#show(signal))) return false;
    return this.#queue.tryCancel(this.number, { signal });
  }

  /** It outlasts an outage for `waitMs` longer than other calls, as the wait for a result does. */
  async #show(signal: AbortSignal | undefined, waitMs = 0): Promise<JobInfo | undefined> {
    const { engine, name } = this.#queue;
    const body = { number: String(this.number), body_bytes_max: 1 };
    const read = async (it: AbortSignal): Promise<JobInfo | undefined> => {
      // No job has such a number, and the server would reject it.
      if (this.number === 0n || this.number >= 2n ** 64n) return undefined;
      const { jobs } = await engine.transport.call<{ jobs: JobInfo[] }>("/v1/queue/show", body, it);
      return jobs.find(({ job }) => job.queue === name);
    };
    try {
      return await engine.run(signal, waitMs + engine.transport.settings.timeoutMs, read);
    } catch (error) {
      if (hasReason(error, "NOT_FOUND", "PERMISSION_DENIED")) return undefined;
      throw error;
    }
  }
}
