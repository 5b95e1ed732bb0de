// A key is unique in its queue, and the cluster knows nothing of tasks. So it would drop the call of one task as a
// duplicate of another task's job, or overwrite that job.

import { now } from "./clock.js";
import { hasReason, invalid } from "./errors.js";
import type { JobInfo } from "./job-status.js";
import type { JobOptions } from "./new-job.js";
import type { Queue } from "./queue.js";
import { scanJobs } from "./search.js";
import { checkTimeout, type Enqueued, type PutOptions } from "./submit.js";
import { CALL_BYTES_MAX, mayCall } from "./task-format.js";
import type { Data } from "./wire.js";

/** @internal Like `Queue.offer`, but rejects if a job of another task has the key. */
export async function offerTask(
  queue: Queue,
  task: string,
  body: Data,
  options: JobOptions & PutOptions,
): Promise<Enqueued> {
  const [{ engine }, { key, replace, signal, timeoutMs }] = [queue, options];
  if (!key) return queue.offer(body, options);
  checkTimeout(engine, timeoutMs);
  const end = now() + (timeoutMs ?? Infinity);
  const leftMs = (): number => Math.max(end - now(), 1);
  const check = async (number?: bigint): Promise<void> => {
    const holders = await engine.run(signal, leftMs(), (it) => holdersOf(queue, key, number, it));
    const other = holders.find((it) => !mayCall(it, task));
    if (!other) return;
    const cause = `the key ${JSON.stringify(key)} belongs to job ${other.number}, which is no call of this task`;
    const advice = `give each task its own keys, such as ${JSON.stringify(`${task}/${key}`)}`;
    throw invalid(`task ${JSON.stringify(task)}: ${cause}; ${advice}`);
  };
  if (replace) {
    await check();
    return queue.offer(body, { ...options, timeoutMs: timeoutMs && leftMs() });
  }
  const enqueued = await queue.offer(body, options);
  if (enqueued.duplicate) await check(enqueued.number);
  return enqueued;
}

/** The job with this number, or else all jobs with the key. None if the user may not read them. */
async function holdersOf(
  { engine, name }: Queue,
  key: string,
  number: bigint | undefined,
  signal: AbortSignal,
): Promise<JobInfo[]> {
  const start = { body_bytes_max: CALL_BYTES_MAX };
  try {
    if (number) {
      return (await engine.call<{ jobs: JobInfo[] }>("/v1/queue/show", { number: `${number}`, ...start }, signal)).jobs;
    }
    const jobs: JobInfo[] = [];
    for await (const job of scanJobs(engine, { queue: name, key, ...start }, signal)) jobs.push(job);
    return jobs;
  } catch (error) {
    if (hasReason(error, "NOT_FOUND", "PERMISSION_DENIED")) return [];
    throw error;
  }
}
