// Finds the jobs of a queue, and cancels or redrives all matches.

import { onlySignal, rejectUnknown, requireObject } from "./arguments.js";
import type { CallOptions, Engine } from "./engine.js";
import { invalid } from "./errors.js";
import { type Data, encode, isData, rejectTooOld } from "./wire.js";

/** All conditions must hold. One that is empty, `undefined` or `null` is rejected, since it would match every job. */
export interface JobFilter {
  /** The body contains this, ignoring ASCII case, literally or with JSON's escapes. At most 1,024 bytes. */
  body?: Data;
  /** The error of the last failed attempt contains this, in the same way. */
  error?: string;
  /** The job has these headers, with exactly these values. */
  headers?: Readonly<Record<string, string>>;
  /** Only dead jobs. `false` is no condition. */
  dead?: boolean;
  /** The job has exactly this group; likewise `batch` and `key`. */
  group?: string;
  batch?: string;
  key?: string;
}

/** A job as a search saw it. */
export interface FoundJob {
  readonly number: bigint;
  /** A job that is `DONE` is found while its key is kept. */
  readonly status: "READY" | "DELAYED" | "BLOCKED" | "RETRYING" | "CLAIMED" | "DEAD" | "DONE" | "CANCELLED" | "UNKNOWN";
  /** How often it was claimed. */
  readonly attempts: number;
  /** The error of the last failed attempt. Empty if it has none, like `group`, `batch` and `key`. */
  readonly error: string;
  readonly body: Buffer;
  readonly headers: Readonly<Record<string, string>>;
  readonly group: string;
  readonly batch: string;
  readonly key: string;
}

export interface Redriven {
  /** How many jobs run again. */
  readonly count: number;
  /** The other matches, ascending: another job has their key, or they are no longer dead. */
  readonly skipped: readonly bigint[];
}

export interface JobInfo extends Pick<FoundJob, "status" | "attempts" | "error"> {
  number: string;
  cancelled: boolean;
  left_ms?: string;
  job: Pick<FoundJob, "headers" | "group" | "batch" | "key"> & { body: string };
}

type Conditions = Omit<JobFilter, "dead"> & { dead_only?: true };

interface Changed {
  numbers: string[];
  skipped: string[];
  done: boolean;
}

/** Yields the matches, oldest first. */
export async function* findJobs(
  engine: Engine,
  queue: string,
  filter: JobFilter,
  options: CallOptions,
): AsyncGenerator<FoundJob, void> {
  for await (const job of scanJobs(engine, { queue, ...encodeFilter(filter) }, onlySignal(options)))
    yield decodeJob(job);
}

/** Takes all steps of an encoded search. */
export async function* scanJobs(engine: Engine, search: object, signal?: AbortSignal): AsyncGenerator<JobInfo, void> {
  type Step = { jobs: JobInfo[]; after: string; up_to: string };
  let body = { after: "0", up_to: "0", ...search };
  do {
    const { jobs, after, up_to } = await engine.call<Step>("/v1/queue/find", body, signal).catch(rejectTooOld);
    body = { ...search, after, up_to };
    yield* jobs;
  } while (BigInt(body.after) < BigInt(body.up_to));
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
  if (Object.values(conditions).every((it) => it === undefined)) throw invalid("the filter has no condition");
  const [path, body] = [`/v1/queue/${action}_matching`, { search: { queue, ...conditions } }];
  const total = { count: 0, skipped: [] as bigint[] };
  const add = ({ numbers, skipped }: Changed): void => {
    total.count += numbers.length;
    for (const number of skipped) total.skipped.push(BigInt(number));
  };
  await engine.run(signal, Infinity, (it) => engine.transport.perform(path, body, it, add)).catch(rejectTooOld);
  total.skipped.sort((a, b) => Number(a - b));
  return total;
}

/** Leaves out what is not set, which older members may not know. */
function encodeFilter(filter: JobFilter): Conditions {
  requireObject("the filter", filter);
  const { body, error, headers, dead, group, batch, key, ...unknown } = filter;
  rejectUnknown(unknown);
  const isText = (it: unknown): boolean => typeof it === "string" && it !== "";
  const values = typeof headers === "object" ? Object.values(headers ?? {}) : [];
  const validity = {
    body: isData(body) && body.length > 0,
    error: isText(error),
    headers: values.length > 0 && values.every((it) => typeof it === "string"),
    dead: typeof dead === "boolean",
    group: isText(group),
    batch: isText(batch),
    key: isText(key),
  };
  for (const [name, isValid] of Object.entries(validity)) {
    if (name in filter && !isValid) throw invalid(`the condition ${name} is empty, or has the wrong type`);
  }
  return { body: body && encode(body), error, headers, group, batch, key, dead_only: dead || undefined };
}

function decodeJob({ number, status, cancelled, attempts, error, job }: JobInfo): FoundJob {
  const { headers, group, batch, key } = job;
  const fields = { attempts, error, body: Buffer.from(job.body, "base64"), headers, group, batch, key };
  return { number: BigInt(number), status: cancelled ? "CANCELLED" : status, ...fields };
}
