import { checkOptions, onlySignal, rejectUnknown, requireFunction, requireString } from "./arguments.js";
import { despiteLoss } from "./blocks.js";
import { warnOfSeconds } from "./durations.js";
import { Election } from "./election.js";
import { type CallOptions, Engine } from "./engine.js";
import { invalid } from "./errors.js";
import { acquire, type Lock, type LockNames, type LockOptions } from "./lock.js";
import { encodeJob, encodeJobs, type NewJob } from "./new-job.js";
import { Queue } from "./queue.js";
import { QueueList } from "./queue-list.js";
import { SafePoint } from "./safe-point.js";
import type { ConnectOptions, Logger } from "./settings.js";
import { Slots } from "./slots.js";
import { checkTimeout, type Enqueued, type PutOptions, submit } from "./submit.js";
import { enqueueTraced, type Spans } from "./tracing.js";
import { millis } from "./wire.js";
import { type Handler, type SeveralQueuesOptions, Worker } from "./worker.js";

/** When a schedule runs: by a cron expression in a time zone (UTC by default), or at an interval. */
export type ScheduleOptions = ({ cron: string; zone?: string } | { everyMs: number }) &
  CallOptions & {
    /** Enqueues a job for every missed run, and not only for the latest. */
    runMissed?: boolean;
  };

type Callback<L, T> = (lock: L) => T | Promise<T>;
type Waiting = LockOptions & { ifAvailable?: false };
type Trying = LockOptions & { ifAvailable: boolean };

/** Creates a client, which connects at its first call. Share one within a process. */
export function connect(options: ConnectOptions = {}): Client {
  return new Client(new Engine(options));
}

/** A client of a cluster. It fails over, and replaces a lost session. While idle, it lets the process exit. */
export class Client implements AsyncDisposable {
  readonly #engine: Engine;

  /** @internal */
  constructor(engine: Engine) {
    this.#engine = engine;
  }

  /**
   * Waits for a lock in FIFO order, runs `callback`, and releases. Rejects with `LockLost` if the lock
   * was lost meanwhile, even if the callback has succeeded. The option `signal` does not stop the callback,
   * and limits the wait for the release to 2 more seconds. Once the lock is lost, this client's writes inside the
   * callback reject with `LockLost` too.
   */
  lock<T>(names: LockNames, callback: Callback<Lock, T>): Promise<T>;
  lock<T>(names: LockNames, options: Waiting, callback: Callback<Lock, T>): Promise<T>;
  /** Waits for a lock, which the caller must release, for example with `await using`. */
  lock(names: LockNames, options?: Waiting): Promise<Lock>;
  /** With `ifAvailable` it does not wait, and gives null if another holds the lock. For a callback, use `tryLock`. */
  lock(names: LockNames, options: Trying): Promise<Lock | null>;
  async lock(names: LockNames, second?: Partial<Trying> | Callback<Lock, unknown>, third?: Callback<Lock, unknown>) {
    const [options, callback] = lockArguments<Partial<Trying>>(second, third);
    if (callback && options.ifAvailable) {
      throw invalid("ifAvailable takes no callback; write tryLock(name, callback), which runs it only with the lock");
    }
    const lock = await acquire(this.#engine, names, options);
    return lock && callback ? lock.hold(callback, options.signal) : lock;
  }

  /**
   * Runs `callback` with the lock and returns true, or returns false without running it if another holds the
   * lock. It waits only if `waitMs` is given. In other respects it is like `lock`.
   */
  tryLock(names: LockNames, callback: Callback<Lock, unknown>): Promise<boolean>;
  tryLock(names: LockNames, options: LockOptions, callback: Callback<Lock, unknown>): Promise<boolean>;
  async tryLock(names: LockNames, second: LockOptions | Callback<Lock, unknown>, third?: Callback<Lock, unknown>) {
    const [options, callback] = lockArguments<LockOptions>(second, third);
    if (!callback) throw invalid("tryLock needs a callback");
    const { signal, waitMs = 0 } = options;
    const lock = await acquire(this.#engine, names, { ...options, signal, waitMs }).catch((error) =>
      this.#engine.obstacles.swallow(error),
    );
    await lock?.hold(callback, signal);
    return lock !== null;
  }

  /**
   * Runs `callback`, whose writes go ahead although an enclosing lock, leadership or slot is lost, for example to
   * record that failure. Its waits likewise go on although an enclosing handler was told to stop.
   */
  despiteLoss<T>(callback: () => T): T {
    requireFunction("the callback", callback);
    return despiteLoss(this.#engine, callback);
  }

  election(name: string): Election {
    return new Election(this.#engine, name);
  }

  /** All members of these slots must give the same count, from 1 to 4,096. */
  slots(name: string, count: number): Slots {
    return new Slots(this.#engine, name, count);
  }

  queue(name: string): Queue {
    return new Queue(this.#engine, name);
  }

  /** Like `Queue.work`, for up to 100 queues with one concurrency. Priorities count only within a queue. */
  work(queues: readonly string[], handler: Handler, options: SeveralQueuesOptions = {}): Worker {
    const { inOrder = false, signal, ...others } = checkOptions(options);
    return new Worker(this.#engine, QueueList.checked(queues, inOrder), handler, { ...others, signal });
  }

  /** Enqueues up to 1,000 jobs in any queues atomically and in order, and returns their numbers. */
  async putJobs(jobs: readonly NewJob[], options: PutOptions = {}): Promise<bigint[]> {
    return (await this.offerJobs(jobs, options)).map((it) => it.number);
  }

  /** Like `putJobs`, and also tells which jobs were duplicates. */
  async offerJobs(jobs: readonly NewJob[], options: PutOptions = {}): Promise<Enqueued[]> {
    const { guard, signal, timeoutMs, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    checkTimeout(this.#engine, timeoutMs);
    const [engine, encoded] = [this.#engine, encodeJobs(jobs)];
    for (const job of jobs) warnOfSeconds(engine.logger, "a job", job);
    if (encoded.length === 0) return [];
    engine.checkWrite();
    return enqueueTraced(engine.spans, encoded, (it) => submit(engine, it, { guard, signal, timeoutMs }));
  }

  /**
   * Enqueues a job repeatedly, and returns the next run times. Replaces its queue's schedule of this name, so every
   * process may call it at its start. Rejects with `NAME_IN_USE` if the name belongs to another queue's schedule.
   * With a `key`, runs of the job do not overlap.
   */
  async schedule(name: string, job: NewJob, options: ScheduleOptions): Promise<Date[]> {
    const all: CallOptions & { cron?: string; zone?: string; everyMs?: number; runMissed?: boolean } = options;
    const { cron, zone, everyMs, runMissed, signal, ...unknown } = checkOptions(all);
    rejectUnknown(unknown);
    requireString("the name of a schedule", name);
    const body = { name, job: encodeJob(job), cron, zone, every_ms: millis(everyMs), run_missed: runMissed };
    warnOfSeconds(this.#engine.logger, "schedule", { everyMs });
    warnOfSeconds(this.#engine.logger, "a job", job);
    const response = await this.#engine.write<{ next_ms: string[] }>("/v1/queue/schedule", body, signal);
    return response.next_ms.map((ms) => new Date(Number(ms)));
  }

  /** Deletes the schedule of this name in any queue, unlike `Queue.unschedule`. The jobs that it has enqueued remain. */
  async unschedule(name: string, options: CallOptions = {}): Promise<void> {
    requireString("the name of a schedule", name);
    await this.#engine.write("/v1/queue/unschedule", { name }, onlySignal(options));
  }

  /**
   * A unique timestamp that exceeds all that any client received before this call. With a `count` of up
   * to 1,000,000, it is the first of so many consecutive ones. Concurrent calls share requests. Rejects with
   * `TIMESTAMP_WENT_BACK` while the cluster is below a timestamp that this client has received.
   */
  async timestamp(options: CallOptions & { count?: number } = {}): Promise<bigint> {
    const { count = 1, signal, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    if (!Number.isInteger(count) || count < 1) throw invalid("the count must be a positive integer");
    return this.#engine.oracle.get(count, signal);
  }

  safePoint(name: string): SafePoint {
    return new SafePoint(this.#engine, name);
  }

  /**
   * Ends all calls, and gives up all locks and claims. Every call resolves after the cleanup, and within 5 seconds
   * even without a server. A job whose handler still runs loses an attempt. One that has not started does so only
   * if no server takes it back within 4 seconds; `Worker.stop` can wait longer.
   */
  close(): Promise<void> {
    return this.#engine.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** @internal */
  get logger(): Logger {
    return this.#engine.logger;
  }

  /** @internal */
  get spans(): Spans | undefined {
    return this.#engine.spans;
  }

  /** @internal */
  recordSpans(spans: Spans): void {
    this.#engine.spans = spans;
  }
}

/** A misplaced argument must not be ignored: the lock would be taken in another way, or never be released. */
function lockArguments<O extends object>(second: unknown, third: unknown): [O, Callback<Lock, unknown> | undefined] {
  const isShort = typeof second === "function";
  if (isShort && third) throw invalid("the options must come before the callback");
  const [options, callback] = isShort ? [{}, second] : [second, third];
  if (callback) requireFunction("the callback", callback);
  return [checkOptions(options as O), callback as Callback<Lock, unknown> | undefined];
}
