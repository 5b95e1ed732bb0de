// Sends jobs to the cluster. A caller whose time runs out must know whether they may exist: a web request can then
// tell its user to try again, or that the outcome is unknown. So each request records whether an attempt may have
// applied, and its end also ends its retries.

import { warnOfSeconds } from "./durations.js";
import type { CallOptions, Engine } from "./engine.js";
import { hasReason, invalid, Unavailable } from "./errors.js";
import type { Delivery } from "./transport.js";
import { encodeGuard, type Guard } from "./wire.js";

export interface PutOptions extends CallOptions {
  /** Enqueues only while this grant is held, and otherwise rejects with `LockLost`. */
  guard?: Guard;
  /**
   * Rejects with `Unavailable` after this time, even without a server. If that error's `mayHaveApplied` is false,
   * nothing was enqueued, and nothing will be. By default, a put is retried until the client's session is lost.
   * It does not limit the job, as `attemptTimeoutMs` does.
   */
  timeoutMs?: number;
}

/** What has become of a put. */
export interface Enqueued {
  readonly number: bigint;
  /** Another job had its `key`, and `number` is that job's. It was left unchanged, unless the put had `replace`. */
  readonly duplicate: boolean;
}

interface PutResponse {
  numbers: string[];
  known?: string[];
}

/** @internal Throws if the timeout of a put is invalid, and warns if it looks like seconds. */
export function checkTimeout(engine: Engine, timeoutMs: number | undefined): void {
  if (timeoutMs === undefined) return;
  if (typeof timeoutMs !== "number" || !(timeoutMs > 0)) throw invalid("timeoutMs must be a positive number");
  warnOfSeconds(engine.logger, "put", { timeoutMs });
}

/** @internal Enqueues encoded jobs atomically and exactly once. */
export async function submit(engine: Engine, jobs: object[], options: PutOptions): Promise<Enqueued[]> {
  const { guard, signal, timeoutMs = Infinity } = options;
  const body = { jobs, guard: encodeGuard(guard) };
  const delivery: Delivery = { mayHaveApplied: false };
  try {
    return await engine.run(signal, timeoutMs, async (it) => {
      const session = await engine.session(it);
      return decodePut(await session.ask("/v1/queue/put", body, it, delivery));
    });
  } catch (error) {
    if (!hasReason(error, "DEADLINE_EXCEEDED") || error === signal?.reason) throw error;
    const outcome = delivery.mayHaveApplied ? "the job may have been enqueued" : "nothing was enqueued";
    throw new Unavailable(`${error.message}; ${outcome}`, error.reason, delivery.mayHaveApplied);
  }
}

/** `known` has a number once for each duplicate. Of the jobs that share a key within a request, the first may be new. */
function decodePut({ numbers, known = [] }: PutResponse): Enqueued[] {
  const jobs = numbers.map((it) => ({ number: BigInt(it), duplicate: false }));
  for (const number of known)
    jobs[numbers.findLastIndex((it, at) => it === number && !jobs[at].duplicate)].duplicate = true;
  return jobs;
}
