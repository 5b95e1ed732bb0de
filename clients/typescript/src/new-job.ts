import { rejectUnknown, requireArray, requireBoolean, requireObject, requireString } from "./arguments.js";
import { invalid } from "./errors.js";
import { type Data, encode, millis } from "./wire.js";

export interface JobOptions {
  headers?: Readonly<Record<string, string>>;
  /** Highest first. */
  priority?: number;
  delayMs?: number;
  /** The earliest time to run, instead of a delay. */
  due?: Date;
  /** Jobs in a group start in order, by default one at a time and not past a dead one. */
  group?: string;
  /**
   * While a job with this key is unfinished, no other is enqueued, and its number is returned; `Queue.offer` tells
   * whether that happened. If a dead job still has the key, the put rejects with `KEY_OF_DEAD_JOB`.
   */
  key?: string;
  /** How long the key stays taken after the job is done. */
  keepKeyMs?: number;
  /** The job with this `key` gets the new body and options. If it is running, it runs again. */
  replace?: boolean;
  /** The limit of attempts, at least 1. Like the next two, it defaults to the queue's setting. */
  attempts?: number;
  /** Fails an attempt after this time, even if its worker is stuck in a loop. */
  attemptTimeoutMs?: number;
  /** How long `Queue.result` can read the result. */
  keepResultMs?: number;
  /** Adds the job to a batch, which may span queues. */
  batch?: string;
  /**
   * Holds the job until these batches have no unfinished job. Enqueue it last, or in the same call: a batch that the
   * cluster does not know rejects it with `UNKNOWN_BATCH`. It is dead if jobs of such a batch were cancelled.
   */
  after?: readonly string[];
  /** An unknown batch in `after`, which it needs, counts as finished. That is for a list that may have no items. */
  allowEmpty?: boolean;
  /** It also runs if jobs of the batches in `after`, which it needs, are dead or cancelled; see `Job.awaited`. */
  evenIfFailed?: boolean;
}

/** A job to enqueue with others, with the completion of another, or on a schedule. */
export interface NewJob extends JobOptions {
  queue: string;
  body: Data;
}

/** A job as it is sent. It has further fields. */
export interface WireJob {
  queue: string;
  body: string;
  headers?: Readonly<Record<string, string | undefined>>;
}

export function encodeJobs(jobs: readonly NewJob[]): WireJob[] {
  requireArray("the jobs", jobs);
  return Array.from(jobs, encodeJob);
}

export function encodeJob(job: NewJob): WireJob {
  requireObject("a job", job);
  const { queue, body, ...options } = job;
  requireString("the queue of a job", queue);
  return { queue, body: encode(body), ...encodeOptions(options) };
}

/** Throws if an option is unknown or invalid. */
export function encodeOptions(options: JobOptions): object {
  const { headers, priority, delayMs, due, group, key, keepKeyMs, replace, ...more } = options;
  const { attempts, attemptTimeoutMs, keepResultMs, batch, after, allowEmpty, evenIfFailed, ...unknown } = more;
  rejectUnknown(unknown);
  if (headers !== undefined && headers !== null) checkHeaders(headers);
  if (due !== undefined && due !== null && typeof due.getTime !== "function") throw invalid("due must be a Date");
  requireArray("after", after ?? []);
  checkName("group", group);
  checkName("key", key);
  checkName("batch", batch);
  requireBoolean("allowEmpty", allowEmpty ?? false);
  if (allowEmpty && !after) throw invalid("allowEmpty needs after");
  if (keepKeyMs && !key) throw invalid("keepKeyMs needs a key");
  requireBoolean("replace", replace ?? false);
  requireBoolean("evenIfFailed", evenIfFailed ?? false);
  // JSON would turn NaN into null, which counts as omitted.
  if (![priority ?? 0, attempts ?? 0].every(Number.isInteger)) throw invalid("priority and attempts must be integers");
  // The server would take zero for the queue's setting.
  if ((attempts ?? 1) < 1) throw invalid("attempts must be at least 1");
  return {
    headers,
    priority,
    delay_ms: millis(delayMs),
    due_ms: millis(due?.getTime()),
    group,
    key,
    key_kept_ms: millis(keepKeyMs),
    replace,
    attempts_max: attempts,
    attempt_timeout_ms: millis(attemptTimeoutMs),
    result_kept_ms: millis(keepResultMs),
    batch,
    after,
    even_if_failed: evenIfFailed,
    // Servers before 0.2.0 reject the field even if it is false.
    reject_unknown_batches: after?.length && !allowEmpty ? true : undefined,
  };
}

/** The server would take an empty name, as from an unset variable, for none. */
function checkName(option: string, name: string | undefined): void {
  if (name === undefined || name === null) return;
  requireString(option, name);
  if (JSON.stringify(name) === '""') throw invalid(`${option} must not be empty; for none, pass undefined`);
}

function checkHeaders(headers: object): void {
  requireObject("the headers", headers);
  for (const [name, value] of Object.entries(headers)) {
    if (value !== undefined) requireString(`the header ${name}`, value);
  }
}
