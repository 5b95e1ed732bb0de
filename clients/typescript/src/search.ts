// Finds the jobs of a queue, and cancels or redrives all matches.

import { onlySignal, rejectUnknown, requireObject } from "./arguments.js";
import type { CallOptions, Engine } from "./engine.js";
import { ConclaveError, hasReason, invalid } from "./errors.js";
import { type Data, encode, isData, tooOld, withOptional } from "./wire.js";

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
  /** The other matches: another job has their key, or they are no longer dead. */
  readonly skipped: readonly bigint[];
}

interface JobInfo extends Pick<FoundJob, "status" | "attempts" | "error"> {
  number: string;
  cancelled: boolean;
  job: Pick<FoundJob, "headers" | "group" | "batch" | "key"> & { body: string };
}

type Conditions = Omit<JobFilter, "dead"> & { dead_only?: true };

const PER_CALL = 1000;

/** @internal One use of a filter. */
export class Search {
  readonly #conditions: Conditions;
  readonly #signal: AbortSignal | undefined;
  #hasWritten = false;

  constructor(
    private readonly engine: Engine,
    private readonly queue: string,
    filter: JobFilter,
    options: CallOptions,
  ) {
    this.#conditions = encodeFilter(filter);
    this.#signal = onlySignal(options);
  }

  async *find(): AsyncGenerator<FoundJob, void> {
    for await (const jobs of this.#steps({})) yield* jobs.map(decodeJob);
  }

  async cancel(): Promise<number> {
    this.#requireCondition();
    let numbers: string[] = [];
    // Deleting during the search would start the matches that wait behind the deleted ones.
    for await (const jobs of this.#steps({ body_bytes_max: 1 })) {
      numbers.push(...jobs.filter((it) => it.status !== "DONE" && !it.cancelled).map((it) => it.number));
    }
    if (numbers.length > PER_CALL) numbers = await this.#ranked(numbers);
    let count = 0;
    for (const part of parts(numbers)) count += (await this.#remove(part)).length;
    return count;
  }

  async redrive(): Promise<Redriven> {
    this.#requireCondition();
    const redriven = { count: 0, skipped: [] as bigint[] };
    for await (const jobs of this.#steps({ dead_only: true, body_bytes_max: 1 })) {
      if (jobs.length === 0) continue;
      const numbers = jobs.map((it) => it.number);
      const requeue = (fields: object): Promise<string[]> => this.#write("reschedule", { numbers, ...fields });
      const requeued = new Set(await withOptional({ dead_only: true }, requeue));
      redriven.count += requeued.size;
      redriven.skipped.push(...numbers.filter((it) => !requeued.has(it)).map(BigInt));
    }
    return redriven;
  }

  #requireCondition(): void {
    if (Object.values(this.#conditions).every((it) => it === undefined)) throw invalid("the filter has no condition");
  }

  /** The matches, oldest first and at most 1,000 at a time. */
  async *#steps(fields: object): AsyncGenerator<JobInfo[], void> {
    let [after, up_to] = ["0", "0"];
    do {
      const request = { queue: this.queue, ...this.#conditions, ...fields, after, up_to };
      const step = await this.#call<{ jobs: JobInfo[]; after: string; up_to: string }>("find", request);
      ({ after, up_to } = step);
      yield step.jobs;
    } while (BigInt(after) < BigInt(up_to));
  }

  /** Sorts jobs so that each is deleted no later than those that hold it back. */
  async #ranked(numbers: string[]): Promise<string[]> {
    const jobs: { number: string; rank: bigint }[] = [];
    for (const part of parts(numbers)) {
      const { ranks } = await this.#call<{ ranks: string[] }>("rank", { numbers: part });
      jobs.push(...part.map((number, index) => ({ number, rank: BigInt(ranks[index]) })));
    }
    return jobs.sort((a, b) => Number(a.rank - b.rank)).map((it) => it.number);
  }

  #remove(numbers: string[]): Promise<string[]> {
    if (!this.#conditions.dead_only) return this.#write("cancel", { numbers });
    // The flag works only after an upgrade has finished. Without it, a cancel would stop a redriven job that runs.
    return withOptional({ dead_only: true }, (fields) => this.#write("delete", { numbers, ...fields }));
  }

  /** Returns the jobs that were changed. */
  async #write(method: string, body: object): Promise<string[]> {
    const { numbers } = await this.#call<{ numbers: string[] }>(method, body);
    this.#hasWritten = true;
    return numbers;
  }

  async #call<T>(method: string, body: object): Promise<T> {
    try {
      return await this.engine.call<T>(`/v1/queue/${method}`, body, this.#signal);
    } catch (thrown) {
      const error = hasReason(thrown, "UNKNOWN_METHOD") ? tooOld(thrown.message) : thrown;
      if (error instanceof ConclaveError) error.mayHaveApplied ||= this.#hasWritten;
      throw error;
    }
  }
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

function* parts(numbers: string[]): Generator<string[]> {
  for (let start = 0; start < numbers.length; start += PER_CALL) yield numbers.slice(start, start + PER_CALL);
}
