// Converts between a job and a row of PostgreSQL's outbox.
// An error in SQL aborts the caller's whole transaction, and a field that the outbox lacks would be lost without one.
// For example, a job with `after` would run at once. So a job is either converted completely, or rejected here.
// The limits are those of `conclave.enqueue` in the schema's version 1.

import { isUtf8 } from "node:buffer";
import { DELAY_MAX, invalid } from "./errors.js";
import type { WireJob } from "./new-job.js";
import { type Trace, withContext } from "./tracing.js";
import { encode } from "./wire.js";

/** The arguments of the SQL function `conclave.enqueue`. The options are JSON. */
export type EnqueueArguments = [queue: string, body: string, options: string];

/** A row as the outbox stores it. */
export interface Row {
  uuid: string;
  queue: string;
  body: string;
  options: { headers?: Record<string, string> };
}

/** An encoded job after its trip through JSON, without the fields that are not set. */
interface Fields {
  queue?: string;
  body?: string;
  headers?: Record<string, string>;
  priority?: number;
  delay_ms?: number;
  due_ms?: number;
  group?: string;
  key?: string;
  key_kept_ms?: number;
  replace?: boolean;
  attempts_max?: number;
  attempt_timeout_ms?: number;
  result_kept_ms?: number;
}

const ID_HEADER = "outbox-id";
// The relay's header takes 45 bytes of a job's 16 KiB.
const HEADER_BYTES_MAX = 16_339;
const NAME_BYTES_MAX = 1024;
const BODY_BYTES_MAX = 1 << 20;
const DURATION_MS_MAX = 3_155_760_000_000;
const YEAR_10000_MS = 253_402_300_800_000;
// As milliseconds, the Unix seconds since 2001 would lie in the early 1970s.
const [UNIX_SECONDS_MIN, UNIX_SECONDS_MAX] = [1e9, 1e11];
const RESERVED_QUEUES = ["_conclave", "conclave-relay"];

/** The field of a job for each option of a row. Both have their times in milliseconds. */
const FIELDS: Record<string, keyof Fields> = {
  group: "group",
  headers: "headers",
  priority: "priority",
  at: "due_ms",
  unique: "key",
  unique_for: "key_kept_ms",
  replace: "replace",
  attempts: "attempts_max",
  timeout: "attempt_timeout_ms",
  keep_result: "result_kept_ms",
};
const SUPPORTED = ["queue", "body", "delay_ms", ...Object.values(FIELDS)];

/** Throws if the outbox cannot hold the job. */
export function argumentsOf(encoded: WireJob, trace: Trace | undefined, ordered: boolean): EnqueueArguments {
  // That field only comes with `after`, which the error should name instead.
  const job = fieldsOf({ ...encoded, reject_unknown_batches: undefined });
  const unsupported = Object.keys(job).filter((field) => !SUPPORTED.includes(field));
  if (unsupported.length > 0) throw rejected(`it does not support ${unsupported.join(" and ")}`);
  if (job.replace && !job.key) throw rejected("replace needs a key");
  const options = {
    group: job.group && checkText("the group", job.group, NAME_BYTES_MAX),
    headers: headersOf(job.headers ?? {}, trace),
    priority: checkInteger("priority", job.priority),
    at: dueOf(job),
    unique: job.key && checkText("the key", job.key, NAME_BYTES_MAX),
    unique_for: job.key && secondsOf("keepKeyMs", job.key_kept_ms),
    replace: job.replace,
    attempts: checkInteger("attempts", job.attempts_max),
    timeout: secondsOf("attemptTimeoutMs", job.attempt_timeout_ms),
    keep_result: secondsOf("keepResultMs", job.result_kept_ms),
    ordered: ordered ? undefined : false,
  };
  return [checkQueue(job.queue ?? ""), bodyOf(job.body ?? ""), JSON.stringify(options)];
}

/** The encoded job that the relay puts for a row. */
export function jobOf({ uuid, queue, body, options }: Row): WireJob {
  const fields = Object.entries(options).map(([option, value]) => [FIELDS[option], value]);
  const headers = { ...options.headers, [ID_HEADER]: uuid };
  return { ...Object.fromEntries(fields), queue, body: encode(body), headers };
}

/** To a put too, a zero, an empty string or an empty list means "not set". */
function fieldsOf(encoded: object): Fields {
  const sent = Object.entries(JSON.parse(JSON.stringify(encoded)));
  return Object.fromEntries(sent.filter(([, value]) => (Array.isArray(value) ? value.length > 0 : value)));
}

function checkQueue(queue: string): string {
  if (!queue || RESERVED_QUEUES.includes(queue.split("/")[0])) throw rejected("the queue's name is empty or reserved");
  return checkText("the queue's name", queue, NAME_BYTES_MAX);
}

function bodyOf(encoded: string): string {
  const body = Buffer.from(encoded, "base64");
  if (!isUtf8(body)) throw rejected("the body is binary, and must be text in UTF-8");
  return checkText("the body", body.toString(), BODY_BYTES_MAX);
}

function headersOf(own: Record<string, string>, trace: Trace | undefined): object | undefined {
  if (Object.hasOwn(own, ID_HEADER)) throw rejected(`the header ${ID_HEADER} is the relay's`);
  const parts = Object.entries(own).flat();
  for (const part of parts) checkText("a header", part, HEADER_BYTES_MAX);
  checkText("the headers together", parts.join(""), HEADER_BYTES_MAX);
  if (!trace) return parts.length > 0 ? own : undefined;
  // An inherited context must not make the job invalid.
  const storable = trace.tracestate?.includes("\0") ? { traceparent: trace.traceparent } : trace;
  return withContext(own, storable, HEADER_BYTES_MAX);
}

function dueOf({ delay_ms, due_ms }: Fields): string | undefined {
  if (delay_ms && due_ms) throw rejected("delayMs and due exclude each other");
  if ((delay_ms ?? 0) > DELAY_MAX) throw rejected("delayMs must be at most 20 years; for a point in time, pass due");
  const dueMs = delay_ms ? Date.now() + delay_ms : due_ms;
  if (dueMs === undefined) return undefined;
  if (due_ms && due_ms >= UNIX_SECONDS_MIN && due_ms < UNIX_SECONDS_MAX) {
    throw rejected("due lies before 1974, so it was probably made from seconds");
  }
  if (dueMs >= YEAR_10000_MS) throw rejected("it must be due before the year 10000");
  return new Date(dueMs).toISOString();
}

function secondsOf(option: string, ms: number | undefined): number | undefined {
  if (ms === undefined) return undefined;
  if (ms > DURATION_MS_MAX) throw rejected(`${option} must be at most 100 years`);
  return ms / 1000;
}

function checkInteger(option: string, value: number | undefined): number | undefined {
  if (value !== undefined && value !== (value | 0)) throw rejected(`${option} must be a 32-bit integer`);
  return value;
}

function checkText(subject: string, text: string, bytesMax: number): string {
  if (text.includes("\0")) throw rejected(`${subject} has a NUL character, which PostgreSQL cannot store`);
  if (/\p{Surrogate}/u.test(text)) throw rejected(`${subject} has a lone surrogate, which PostgreSQL cannot store`);
  const bytes = Buffer.byteLength(text);
  if (bytes > bytesMax) throw rejected(`${subject} must have at most ${bytesMax} bytes, not ${bytes}`);
  return text;
}

function rejected(reason: string): Error {
  return invalid(`the outbox cannot hold this job: ${reason}`);
}
