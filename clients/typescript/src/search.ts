// Finds the jobs of a queue, and cancels or redrives all matches.

import { onlySignal, rejectUnknown, requireObject } from "./arguments.js";
import type { CallOptions, Engine } from "./engine.js";
import { invalid } from "./errors.js";
import { decodeStatus, type JobInfo, type JobStatus } from "./job-status.js";
import { type Data, encode, isData } from "./wire.js";

/** All conditions must hold. One that is empty, `undefined` or `null` is rejected, since it would match every job. */
export interface JobFilter {
  /** The body contains this, ignoring ASCII case, literally or with JSON's escapes. At most 1,024 bytes. */
  bodyContains?: Data;
  /** The error of the last failed attempt contains this, in the same way. */
  errorContains?: string;
  /** The job has these headers, with exactly these values. */
  headers?: Readonly<Record<string, string>>;
  /** Only dead jobs. `false` is no condition. */
  dead?: boolean;
  /** The job has exactly this group; likewise `batch` and `key`. */
  group?: string;
  batch?: string;
  key?: string;
  /**
   * Searches the kept jobs instead, which are done or cancelled and have `keepResultMs`. It is only for `find`, and
   * allows only `group`, `key` and `bodyContains`, which sees the first 100 bytes. `false` is no condition.
   */
  finished?: boolean;
}

/** A job as a search saw it. */
export interface FoundJob extends JobStatus {
  /** A kept job has at most the first 100 bytes, which may end inside a character. */
  readonly body: Buffer;
  /** The size of the whole body. */
  readonly bodyBytes: number;
  readonly headers: Readonly<Record<string, string>>;
  /** Empty if it has none. */
  readonly batch: string;
}

export interface Redriven {
  /** How many jobs run again. */
  readonly count: number;
  /** The other matches, ascending: another job has their key, or they are no longer dead. */
  readonly skipped: readonly bigint[];
}

type Conditions = Pick<JobFilter, "headers" | "group" | "batch" | "key" | "finished"> & {
  body?: string;
  error?: string;
  dead_only?: true;
};

interface Changed {
  numbers: string[];
  skipped: string[];
  done: boolean;
}

/** Yields the matches, oldest first, or finished ones newest first. */
export async function* findJobs(
  engine: Engine,
  queue: string,
  filter: JobFilter,
  options: CallOptions,
): AsyncGenerator<FoundJob, void> {
  const search = { queue, ...encodeFilter(filter) };
  const scan = search.finished ? scanFinished : scanJobs;
  for await (const job of scan(engine, search, onlySignal(options))) yield decodeJob(job);
}

/** Takes all steps of an encoded search. */
export async function* scanJobs(engine: Engine, search: object, signal?: AbortSignal): AsyncGenerator<JobInfo, void> {
  type Step = { jobs: JobInfo[]; after: string; up_to: string };
  let body = { after: "0", up_to: "0", ...search };
  do {
    const { jobs, after, up_to } = await engine.call<Step>("/v1/queue/find", body, signal);
    body = { ...search, after, up_to };
    yield* jobs;
  } while (BigInt(body.after) < BigInt(body.up_to));
}

/** Takes all steps of an encoded search of finished jobs. */
async function* scanFinished(engine: Engine, search: object, signal?: AbortSignal): AsyncGenerator<JobInfo, void> {
  type Step = { jobs: JobInfo[]; cursor: string };
  let cursor = "";
  do {
    const step: Step = await engine.call<Step>("/v1/queue/find", { ...search, cursor }, signal);
    cursor = step.cursor;
    yield* step.jobs;
  } while (cursor);
}

/** Has the cluster change all matches, and adds up its responses. */
export async function changeJobs(
  engine: Engine,
  action: "cancel" | "redrive",
  queue: string,
  filter: JobFilter,
  options: CallOptions,
): Promise<Redriven> {
  const [conditions, signal] = [encodeFilter(filter), onlySignal(options)];
  if (conditions.finished) throw invalid("finished jobs cannot be cancelled or redriven");
  if (Object.values(conditions).every((it) => it === undefined)) throw invalid("the filter has no condition");
  const [path, body] = [`/v1/queue/${action}_matching`, { search: { queue, ...conditions } }];
  const total = { count: 0, skipped: [] as bigint[] };
  const add = ({ numbers, skipped }: Changed): void => {
    total.count += numbers.length;
    for (const number of skipped) total.skipped.push(BigInt(number));
  };
  engine.checkWrite();
  await engine.run(signal, Infinity, (it) => engine.transport.perform(path, body, it, add));
  total.skipped.sort((a, b) => Number(a - b));
  return total;
}

/** A condition that is not set is `undefined`. */
function encodeFilter(filter: JobFilter): Conditions {
  requireObject("the filter", filter);
  const { bodyContains: body, errorContains: error, headers, dead, group, batch, key, finished, ...unknown } = filter;
  const inexact = ["body", "error"].find((it) => it in filter);
  if (inexact)
    throw invalid(`the condition ${inexact} is called ${inexact}Contains, since it matches any part of the text`);
  rejectUnknown(unknown);
  const isText = (it: unknown): boolean => typeof it === "string" && it !== "";
  const values = typeof headers === "object" ? Object.values(headers ?? {}) : [];
  const validity = {
    bodyContains: isData(body) && body.length > 0,
    errorContains: isText(error),
    headers: values.length > 0 && values.every((it) => typeof it === "string"),
    dead: typeof dead === "boolean",
    group: isText(group),
    batch: isText(batch),
    key: isText(key),
    finished: typeof finished === "boolean",
  };
  for (const [name, isValid] of Object.entries(validity)) {
    if (name in filter && !isValid) throw invalid(`the condition ${name} is empty, or has the wrong type`);
  }
  const flags = { dead_only: dead || undefined, finished: finished || undefined };
  return { body: body === undefined ? body : encode(body), error, headers, group, batch, key, ...flags };
}

function decodeJob(info: JobInfo): FoundJob {
  const { body, headers, batch } = info.job;
  const bodyBytes = Number(info.body_bytes);
  return { ...decodeStatus(info), body: Buffer.from(body, "base64"), bodyBytes, headers, batch };
}
