import { types } from "node:util";
import { checkOptions, ignoreIndex, requireBoolean, requireFunction, requireString } from "./arguments.js";
import { rejectChangedArguments, rejectChangedResult } from "./changes.js";
import type { Client } from "./client.js";
import { describe, invalid, Permanent, UnknownName } from "./errors.js";
import type { WaitOptions } from "./grant.js";
import type { Job } from "./job.js";
import { JobRef } from "./job-ref.js";
import { parseJson, stringifyJson } from "./json.js";
import { encodeOptions, type JobOptions, type NewJob } from "./new-job.js";
import type { Queue } from "./queue.js";
import type { Enqueued, PutOptions } from "./submit.js";
import { decodeCall } from "./task-format.js";
import { offerTask } from "./task-keys.js";
import type { Handler } from "./worker.js";

/** The job options are defaults for each of the task's jobs. */
export interface TaskOptions<A> extends JobOptions {
  /** Applications that share a queue would run each other's tasks, so there is no default. */
  queue: string;
  /**
   * Checks the arguments after their trip through JSON, and returns them or throws; for example, the
   * `parse` of a Zod schema. An argument that is missing from what it returns is rejected as unknown, and
   * a worker then leaves the job to be retried. If it throws, the job is dead, so let it drop unknown arguments.
   * An integer is a `bigint` if it is beyond `Number.MAX_SAFE_INTEGER`, and otherwise a `number`.
   */
  parse(args: Record<string, unknown>): A;
  /**
   * By default, an argument that JSON changes, such as a `Map`, a `Date` or `NaN`, is rejected unless `parse` restores
   * or drops it, and such a result is dropped. With `false`, both are sent as JSON writes them.
   */
  strict?: boolean;
}

/** Like `TaskOptions`, with a schema in place of `parse`. `I` is what the schema accepts, and `A` what it returns. */
export interface SchemaTaskOptions<A, I = A> extends Omit<TaskOptions<A>, "parse"> {
  /** A Zod schema. Unlike its `parse` alone, it tells which arguments `enqueue` may omit. */
  schema: {
    parse(args: Record<string, unknown>): A;
    readonly "~standard"?: { readonly types?: { readonly input: I } | undefined };
  };
  parse?: undefined;
}

type Parse<A> = TaskOptions<A>["parse"];

/** A task with its function, for `router`. */
export interface Route {
  readonly name: string;
  run(args: Record<string, unknown>, job: Job): unknown;
  /** @internal */
  readonly isStrict?: boolean;
}

/**
 * A function that runs as a job, in any language. `A` has its arguments by name, and `R` is its result.
 * `I` has the arguments as they are enqueued, before a schema fills in its defaults.
 */
export class Task<A extends object, R = unknown, I = A> {
  readonly queue: string;
  readonly #parse: Parse<A>;
  readonly #isStrict: boolean;
  readonly #defaults: JobOptions;

  /** Results are kept for an hour, unless `keepResultMs` says otherwise. */
  constructor(
    readonly name: string,
    options: TaskOptions<A> | SchemaTaskOptions<A, I>,
  ) {
    requireString("the name of a task", name);
    const all: Partial<TaskOptions<A> & Pick<SchemaTaskOptions<A, I>, "schema">> = checkOptions(options);
    const { queue, parse, schema, strict = true, keepResultMs = 3_600_000, ...defaults } = all;
    if (queue === undefined) {
      throw invalid(`the task ${JSON.stringify(name)} needs a queue; { queue: "tasks" } is where 0.1.7 put its jobs`);
    }
    requireString("the queue of a task", queue);
    requireBoolean("strict", strict);
    this.queue = queue;
    this.#isStrict = strict;
    this.#parse = parserOf(parse, schema);
    this.#defaults = { ...defaults, keepResultMs };
    // Each call may bring its own key.
    encodeOptions({ ...this.#defaults, key: defaults.key ?? "later" });
  }

  /**
   * The job for `putJobs`, `complete` or `schedule`. Throws if a worker would reject the arguments, or get other ones.
   * `parse` gets a value with `toJSON`, such as a `Date`, in that form.
   */
  job(args: I, options: JobOptions = {}, ...rest: never[]): NewJob {
    const own = { ...this.#defaults, ...checkOptions(ignoreIndex(options, rest)) };
    encodeOptions(own);
    try {
      const body = stringifyJson({ task: this.name, args });
      const received = this.#check(decodeCall(body).args);
      if (this.#isStrict) rejectChangedArguments(args ?? {}, received);
      return { ...own, queue: this.queue, body };
    } catch (error) {
      throw invalid(this.#misfit(error));
    }
  }

  /**
   * Enqueues it exactly once, and returns the job's number. Rejects if a job of another task has its `key`. With
   * `replace`, it first searches the queue for that.
   */
  async enqueue(client: Client, args: I, options: JobOptions & PutOptions = {}): Promise<bigint> {
    return (await this.offer(client, args, options)).number;
  }

  /** Like `enqueue`, and also tells whether the job was a duplicate. */
  async offer(client: Client, args: I, options: JobOptions & PutOptions = {}): Promise<Enqueued> {
    const [queue, { guard, signal, timeoutMs, ...own }] = [queueOf(client, this.queue), checkOptions(options)];
    const { queue: _, body, ...rest } = this.job(args, own);
    return offerTask(queue, this.name, body, { ...rest, guard, signal, timeoutMs });
  }

  /**
   * Waits for the result, whose type is not checked. Rejects with `JobFailed` if there is none. A job of another queue
   * looks gone, and so does one of another task, as far as the start of its body tells.
   */
  async result(client: Client, number: bigint, options?: WaitOptions): Promise<R> {
    const result = await new JobRef(queueOf(client, this.queue), number, this.name).result(options);
    return parseJson(result.toString() || "null");
  }

  handle(run: (args: A, job: Job) => R | Promise<R>): Route {
    requireFunction("the handler", run);
    const check = (args: Record<string, unknown>): A => {
      try {
        return this.#check(args);
      } catch (cause) {
        if (cause instanceof UnknownName) throw new UnknownName(this.#misfit(cause));
        throw new Permanent(this.#misfit(cause), { cause });
      }
    };
    return { name: this.name, run: (args, job) => run(check(args), job), isStrict: this.#isStrict };
  }

  #check(args: Record<string, unknown>): A {
    const parsed = this.#parse(args);
    const unknown = Object.keys(args).find((name) => !Object.hasOwn(parsed, name));
    if (unknown !== undefined) throw new UnknownName(`unknown argument ${JSON.stringify(unknown)}`);
    return parsed;
  }

  #misfit(error: unknown): string {
    return `the arguments do not fit the task ${JSON.stringify(this.name)}: ${describe(error)}`;
  }
}

/**
 * The handler that runs these tasks. An unknown task or argument fails the attempt, since a newer worker may know it.
 * The job is retried after a minute, or from its seventh attempt on after the queue's backoff. A job that is no task,
 * or whose arguments `parse` rejects, is dead at once.
 */
export function router(...routes: Route[]): Handler {
  if (routes.some((it) => typeof it?.run !== "function")) throw invalid("each route must come from task.handle");
  const byName = new Map(routes.map((it) => [it.name, it]));
  if (byName.size < routes.length) throw invalid("two tasks have the same name");
  return async (job) => {
    const { task, args } = decodeCall(job.body);
    const route = byName.get(task);
    if (!route) {
      const known = [...byName.keys()].sort().join(", ");
      throw new UnknownName(`unknown task ${JSON.stringify(task.slice(0, 200))}; this worker has: ${known}`);
    }
    return encodeResult((await route.run(args, job)) ?? null, route);
  };
}

/** The JSON text. The task has run, so a result that is not fit for that must not fail the attempt. */
function encodeResult(value: unknown, { isStrict }: Route): string | { toJSON(): never } {
  if (types.isUint8Array(value)) return JSON.stringify(Buffer.from(value).toString("base64"));
  try {
    const text = stringifyJson(value);
    if (isStrict) rejectChangedResult(value);
    return text;
  } catch (error) {
    // The worker drops a result that it cannot encode.
    return {
      toJSON() {
        throw error;
      },
    };
  }
}

function parserOf<A>(parse?: Parse<A>, schema?: { parse: Parse<A> }): Parse<A> {
  if (schema === undefined) {
    requireFunction("parse", parse);
    return parse as Parse<A>;
  }
  if (parse !== undefined) throw invalid("parse and schema exclude each other");
  requireFunction("the parse of the schema", schema?.parse);
  return (args) => schema.parse(args);
}

function queueOf(client: Client, name: string): Queue {
  if (typeof client?.queue !== "function") throw invalid("the first argument must be the client");
  return client.queue(name);
}
