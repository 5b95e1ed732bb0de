import { checkOptions, ignoreIndex, onlySignal, rejectUnknown, requireString } from "./arguments.js";
import { Batcher } from "./batcher.js";
import { warnOfSeconds } from "./durations.js";
import type { CallOptions, Engine } from "./engine.js";
import { ConclaveError, invalid } from "./errors.js";
import type { WaitOptions } from "./grant.js";
import {
  allGroups,
  checkGroup,
  encodeLimits,
  type GroupInfo,
  type GroupLimits,
  type GroupsOptions,
  largestGroups,
  listGroups,
} from "./groups.js";
import { JobRef } from "./job-ref.js";
import { encodeOptions, type JobOptions, type WireJob } from "./new-job.js";
import {
  decodeSettings,
  decodeStats,
  encodeSettings,
  type Ordering,
  type QueueInfo,
  type QueueSettings,
  type QueueStats,
} from "./queue-info.js";
import { QueueList } from "./queue-list.js";
import { changeJobs, type FoundJob, findJobs, type JobFilter, type Redriven } from "./search.js";
import { checkTimeout, type Enqueued, type PutOptions, submit } from "./submit.js";
import { currentTrace, enqueueTraced } from "./tracing.js";
import { type Data, encode, millis } from "./wire.js";
import { type Handler, Worker, type WorkOptions } from "./worker.js";

const MERGED_BYTES_MAX = 8000;
const batchers = new WeakMap<Engine, Batcher<object, Enqueued>>();

function batcherOf(engine: Engine): Batcher<object, Enqueued> {
  if (!batchers.has(engine)) batchers.set(engine, new Batcher((jobs: object[]) => submit(engine, jobs, {})));
  return batchers.get(engine) as Batcher<object, Enqueued>;
}

/** A queue. Each job is delivered to one worker at a time, until it is completed. */
export class Queue {
  readonly #engine: Engine;
  readonly name: string;

  /** @internal */
  constructor(engine: Engine, name: string) {
    requireString("the name of a queue", name);
    this.#engine = engine;
    // It is compared with the names in responses, so an ID with `toJSON` must become its text.
    this.name = typeof name === "string" ? name : JSON.parse(JSON.stringify(name));
  }

  /** @internal */
  get engine(): Engine {
    return this.#engine;
  }

  /**
   * Enqueues a job exactly once, and returns its number. Concurrent calls may apply in any order.
   * In a web request, pass `timeoutMs`, since a put otherwise waits out an outage until the session is lost.
   */
  async put(body: Data, options: JobOptions & PutOptions = {}, ...rest: never[]): Promise<bigint> {
    return (await this.offer(body, ignoreIndex(options, rest))).number;
  }

  /** Like `put`, and also tells whether the job was a duplicate: `const { number, duplicate } = await queue.offer(...)`. */
  async offer(body: Data, options: JobOptions & PutOptions = {}, ...rest: never[]): Promise<Enqueued> {
    const { guard, signal, timeoutMs, ...own } = checkOptions(ignoreIndex(options, rest));
    const [engine, job] = [this.#engine, { queue: this.name, body: encode(body), ...encodeOptions(own) }];
    warnOfSeconds(engine.logger, "a job", own);
    checkTimeout(engine, timeoutMs);
    engine.checkWrite();
    // A put that can end early has its own request, so that it is neither retried with others nor ends them.
    const isPlain = guard === undefined && !signal && timeoutMs === undefined && mayMerge(own);
    const send = (it: WireJob): Promise<Enqueued> => {
      const bytes = isPlain ? Buffer.byteLength(JSON.stringify(it)) : Infinity;
      if (bytes <= MERGED_BYTES_MAX) return batcherOf(engine).add(it, bytes);
      return submit(engine, [it], { guard, signal, timeoutMs }).then(([enqueued]) => enqueued);
    };
    if (!engine.spans && !currentTrace.getStore()) return send(job);
    return (await enqueueTraced(engine.spans, [job], async ([it]) => [await send(it)]))[0];
  }

  /** Starts a worker, which keeps the process alive until it is stopped. A job runs at least once. */
  work(handler: Handler, options: WorkOptions = {}): Worker {
    return new Worker(this.#engine, new QueueList([this.name]), handler, options);
  }

  /** The job with this number, if it belongs to this queue. It makes no call. */
  job(number: bigint): JobRef {
    return new JobRef(this, number);
  }

  /** Short for `job(number).result(options)`. */
  async result(number: bigint, options: WaitOptions = {}, ...rest: never[]): Promise<Buffer> {
    return this.job(number).result(ignoreIndex(options, rest));
  }

  /** Short for `job(number).cancel(options)`. */
  async cancel(number: bigint, options: CallOptions = {}, ...rest: never[]): Promise<boolean> {
    return this.job(number).cancel(ignoreIndex(options, rest));
  }

  /** @internal Tells callers without a type checker what to write. */
  tryCancel(): never {
    throw invalid("tryCancel is gone; write cancel, which returns whether the job existed");
  }

  /** Deletes the schedule of this name, if it belongs to this queue. The jobs that it has enqueued remain. */
  async unschedule(name: string, options: CallOptions = {}): Promise<void> {
    requireString("the name of a schedule", name);
    // The server would take it for any queue.
    if (this.name === "") throw new ConclaveError("the name of a queue must not be empty", "INVALID_NAME");
    await this.#engine.write("/v1/queue/unschedule", { name, queue: this.name }, onlySignal(options));
  }

  /**
   * Yields the matching jobs, oldest first, among those that the queue has when the search begins.
   * With `finished`, it yields the kept jobs, the last to finish first.
   */
  async *find(filter: JobFilter = {}, options: CallOptions = {}): AsyncGenerator<FoundJob, void> {
    yield* findJobs(this.#engine, this.name, filter, options);
  }

  /**
   * Cancels the matching jobs, including running and dead ones, and returns how many. They go in an order in which,
   * with the exceptions in the reference of guarantees, none starts because another was cancelled first.
   * The filter needs a condition. After a failure, call it again for the rest.
   */
  async cancelMatching(filter: JobFilter, options: CallOptions = {}): Promise<number> {
    return (await changeJobs(this.#engine, "cancel", this.name, filter, options)).count;
  }

  /**
   * Requeues the matching dead jobs as if never attempted, oldest first. The filter needs a condition, which may be
   * `dead` alone. After a failure, call it again for the rest.
   */
  async redriveMatching(filter: JobFilter, options: CallOptions = {}): Promise<Redriven> {
    return changeJobs(this.#engine, "redrive", this.name, filter, options);
  }

  /**
   * Changes the given settings atomically for all clients, and leaves the others. Zero restores a default.
   * Every process may call it at its start. The queue then exists even when it is empty.
   */
  async configure(settings: Partial<QueueSettings>, options: CallOptions = {}): Promise<void> {
    const [body, signal] = [{ queue: this.name, ...encodeSettings(settings) }, onlySignal(options)];
    warnOfSeconds(this.#engine.logger, "configure", settings);
    await this.#engine.write("/v1/queue/set_policy", body, signal);
  }

  /** Like `configure`, for the settings of groups. */
  async setOrdering(ordering: Ordering, options: CallOptions = {}): Promise<void> {
    if (ordering?.groupConcurrency === 0) throw invalid("the concurrency of a group must be a positive integer");
    await this.configure(ordering, options);
  }

  /** The effective settings, unless the queue has no jobs and was not configured. Linearizable. */
  async settings(options: CallOptions = {}): Promise<QueueSettings | undefined> {
    const info = await this.#info(options);
    return info && decodeSettings(info);
  }

  /** Counts the jobs. Linearizable. */
  async stats(options: CallOptions = {}): Promise<QueueStats> {
    return decodeStats(await this.#info(options));
  }

  /**
   * Starts no job of this group for `durationMs`, or else until `resumeGroup`. It never shortens a pause, so zero
   * pauses nothing. The group need not have jobs. It still accepts puts, and its running jobs go on.
   */
  async pauseGroup(group: string, options: CallOptions & { durationMs?: number } = {}): Promise<void> {
    const { durationMs, signal, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    warnOfSeconds(this.#engine.logger, "pauseGroup", { durationMs });
    await this.#configureGroup(group, { paused: true, pause_ms: millis(durationMs) }, signal);
  }

  /** Ends any pause of this group, including one from a `Snooze`. */
  async resumeGroup(group: string, options: CallOptions = {}): Promise<void> {
    await this.#configureGroup(group, { paused: false }, onlySignal(options));
  }

  /**
   * Changes the given limits of one group, and leaves the others. They apply at once, also to jobs that already wait,
   * and stay until they are set to zero or the queue is deleted.
   */
  async limitGroup(group: string, limits: Partial<GroupLimits>, options: CallOptions = {}): Promise<void> {
    const changes = encodeLimits(limits);
    warnOfSeconds(this.#engine.logger, "limitGroup", limits);
    await this.#configureGroup(group, changes, onlySignal(options));
  }

  /**
   * The groups that have jobs, a pause or limits of their own, with the most waiting jobs first. The server reads all
   * groups in steps for this, so the list is not a snapshot.
   */
  async groups(options: GroupsOptions = {}): Promise<GroupInfo[]> {
    return largestGroups(this.#engine, this.name, options);
  }

  /** The same groups without a limit, sorted by name. They are read as you iterate. */
  allGroups(options: CallOptions = {}): AsyncIterable<GroupInfo> {
    return allGroups(this.#engine, this.name, onlySignal(options));
  }

  /** One group, unless it has no jobs, no pause and no limits of its own. Linearizable. */
  async group(group: string, options: CallOptions = {}): Promise<GroupInfo | undefined> {
    const request = { queue: this.name, group: checkGroup(group) };
    return (await listGroups(this.#engine, request, onlySignal(options)))[0];
  }

  async #configureGroup(group: string, changes: object, signal: AbortSignal | undefined): Promise<void> {
    const body = { queue: this.name, group: checkGroup(group), ...changes };
    await this.#engine.write("/v1/queue/configure_group", body, signal);
  }

  async #info(options: CallOptions): Promise<QueueInfo | undefined> {
    const [body, signal] = [{ queue: this.name }, onlySignal(options)];
    const { queues } = await this.#engine.call<{ queues: QueueInfo[] }>("/v1/queue/list", body, signal);
    // An empty name lists all queues.
    return queues.find((it) => it.name === this.name);
  }
}

/**
 * The rule of all clients. Keys and batches are judged per request, so other jobs in it could change the result.
 * And a merged job is sent later than a lone one, so the jobs of a group could overtake each other.
 */
function mayMerge({ key, replace, group, batch, after }: JobOptions): boolean {
  return !(key || replace || group || batch || after?.length);
}
