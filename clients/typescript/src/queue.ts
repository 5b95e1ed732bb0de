import { Batcher } from "./batcher.js";
import { now } from "./clock.js";
import type { CallOptions, Engine } from "./engine.js";
import { invalid, JobFailed, WaitTimeout } from "./errors.js";
import type { WaitOptions } from "./grant.js";
import { encodeOptions, type JobOptions } from "./new-job.js";
import { type FoundJob, type JobFilter, type Redriven, Search } from "./search.js";
import { type Data, encode, encodeGuard, type Guard, millis, rejectUnknown, withOptional } from "./wire.js";
import { type Handler, Worker, type WorkOptions } from "./worker.js";

export interface PutOptions extends CallOptions {
  /** Enqueues only while this grant is held, and otherwise rejects with `LockLost`. */
  guard?: Guard;
}

/** How the groups of a queue are run. All but `fair` apply to jobs that are enqueued from then on. */
export interface Ordering {
  /**
   * A dead job blocks its group and keeps its key until it is redriven, replaced or cancelled. Not with
   * `unordered`, a `groupConcurrency` above 1, or a limit on how long jobs wait or stay dead.
   */
  haltOnDead?: boolean;
  /** How many jobs of a group run at a time; at first, one. */
  groupConcurrency?: number;
  /** Within a priority, groups take turns. */
  fair?: boolean;
  /**
   * Groups serve only `fair` and `groupConcurrency`: a delayed or retrying job blocks nothing, and
   * priorities apply within a group. A group's jobs from before and after a change do not wait for each other.
   */
  unordered?: boolean;
}

interface WaitResponse {
  outcome: "PENDING" | "DONE" | "DEAD" | "CANCELLED" | "NOT_FOUND";
  result: string;
  result_dropped: boolean;
  error: string;
}

const MERGED_BYTES_MAX = 8000;
const batchers = new WeakMap<Engine, Batcher<object, bigint>>();

/** @internal Enqueues encoded jobs atomically and exactly once. */
export function submit(engine: Engine, jobs: object[], { guard, signal }: PutOptions): Promise<bigint[]> {
  const body = { jobs, guard: encodeGuard(guard) };
  return engine.run(signal, Infinity, async (it) => {
    const session = await engine.session(it);
    return (await session.ask<{ numbers: string[] }>("/v1/queue/submit", body, it)).numbers.map(BigInt);
  });
}

/** A queue. Each job is delivered to one worker at a time, until it is completed. */
export class Queue {
  readonly #engine: Engine;
  readonly name: string;

  /** @internal */
  constructor(engine: Engine, name: string) {
    this.#engine = engine;
    this.name = name;
  }

  /** Enqueues a job exactly once, and returns its number. Concurrent calls may apply in any order. */
  async put(body: Data, { guard, signal, ...options }: JobOptions & PutOptions = {}): Promise<bigint> {
    const [engine, job] = [this.#engine, { queue: this.name, body: encode(body), ...encodeOptions(options) }];
    const bytes =
      guard === undefined && !signal && mayMerge(options) ? Buffer.byteLength(JSON.stringify(job)) : Infinity;
    if (bytes > MERGED_BYTES_MAX) return (await submit(engine, [job], { guard, signal }))[0];
    const batcher = batchers.get(engine) ?? new Batcher((jobs: object[]) => submit(engine, jobs, {}));
    batchers.set(engine, batcher);
    return batcher.add(job, bytes);
  }

  /** Starts a worker, which keeps the process alive until it is stopped. A job runs at least once. */
  work(handler: Handler, options: WorkOptions = {}): Worker {
    return new Worker(this.#engine, this.name, handler, options);
  }

  /**
   * Waits for the result of a job that has `keepResultMs`. Rejects with `JobFailed` if it has none.
   * Without that option, a job that finishes during the wait gives an empty result.
   */
  async result(number: bigint, { signal, waitMs, ...unknown }: WaitOptions = {}): Promise<Buffer> {
    rejectUnknown(unknown);
    const { transport } = this.#engine;
    return this.#engine.wait(signal, millis(waitMs) ?? Infinity, "", async (ms, it) => {
      const end = now() + ms;
      const body = (): object => ({
        number: String(number),
        wait_ms: Math.ceil(Math.min(Math.max(end - now(), 0), 45_000)),
      });
      do {
        const job = await transport[ms > 0 ? "wait" : "call"]<WaitResponse>("/v1/queue/wait", body, it);
        if (job.outcome !== "PENDING") return decodeResult(number, job);
      } while (now() < end);
      throw new WaitTimeout(`job ${number} is not finished`, "WAIT_TIMED_OUT");
    });
  }

  /** Deletes a job. If it is running, its signal is aborted. A job that is done keeps its key and its result. */
  async cancel(number: bigint, options: CallOptions = {}): Promise<void> {
    await this.tryCancel(number, options);
  }

  /**
   * Like `cancel`, and returns false if the job is done or gone. It is also gone if this call has deleted it, lost
   * the response and tried again.
   */
  async tryCancel(number: bigint, { signal, ...unknown }: CallOptions = {}): Promise<boolean> {
    rejectUnknown(unknown);
    const body = { numbers: [String(number)] };
    return (await this.#engine.call<{ numbers: string[] }>("/v1/queue/cancel", body, signal)).numbers.length > 0;
  }

  /** Yields the matching jobs, oldest first, among those that the queue has when the search begins. */
  async *find(filter: JobFilter = {}, options: CallOptions = {}): AsyncGenerator<FoundJob, void> {
    yield* new Search(this.#engine, this.name, filter, options).find();
  }

  /**
   * Cancels the matching jobs, including running and dead ones, and returns how many. They go in an order in which,
   * with the exceptions in the reference of guarantees, none starts because another was cancelled first.
   * The filter needs a condition. After a failure, call it again for the rest.
   */
  async cancelMatching(filter: JobFilter, options: CallOptions = {}): Promise<number> {
    return new Search(this.#engine, this.name, filter, options).cancel();
  }

  /**
   * Requeues the matching dead jobs as if never attempted, oldest first. The filter needs a condition, which may be
   * `dead` alone. After a failure, call it again for the rest.
   */
  async redriveMatching(filter: JobFilter, options: CallOptions = {}): Promise<Redriven> {
    return new Search(this.#engine, this.name, filter, options).redrive();
  }

  /** Changes the given settings for all clients, and leaves the others. Every process may call it at its start. */
  async setOrdering(ordering: Ordering, { signal, ...unknown }: CallOptions = {}): Promise<void> {
    const { haltOnDead, groupConcurrency, fair, unordered, ...others } = ordering;
    rejectUnknown({ ...others, ...unknown });
    if (groupConcurrency !== undefined && !(Number.isInteger(groupConcurrency) && groupConcurrency >= 1)) {
      throw invalid("the concurrency of a group must be a positive integer");
    }
    const encoded = { halt_on_dead: haltOnDead, group_concurrency: groupConcurrency, fair };
    const send = (fields: object): Promise<void> =>
      this.#engine.call("/v1/queue/set_policy", { queue: this.name, ordering: encoded, ...fields }, signal);
    await (unordered === false ? withOptional({ unordered }, send) : send({ unordered }));
  }
}

/**
 * The rule of all clients. Keys and batches are judged per request, so other jobs in it could change the result.
 * And a merged job is sent later than a lone one, so the jobs of a group could overtake each other.
 */
function mayMerge({ key, replace, group, batch, after }: JobOptions): boolean {
  return !(key || replace || group || batch || after?.length);
}

function decodeResult(number: bigint, { outcome, result, result_dropped, error }: WaitResponse): Buffer {
  if (outcome === "DONE" && !result_dropped) return Buffer.from(result, "base64");
  if (outcome === "DONE") throw new JobFailed(`job ${number} is done, but its result was dropped`, "RESULT_DROPPED");
  if (outcome === "DEAD") throw new JobFailed(`job ${number} is dead: ${error}`, outcome);
  if (outcome === "CANCELLED") throw new JobFailed(`job ${number} was cancelled`, outcome);
  throw new JobFailed(`job ${number} does not exist, or is finished and was put without keepResultMs`, outcome);
}
