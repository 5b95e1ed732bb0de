// Passes W3C trace context from a job to the jobs that it causes, in their headers.

import { AsyncLocalStorage } from "node:async_hooks";
import { requireFunction } from "./arguments.js";
import { hasReason } from "./errors.js";
import type { Job } from "./job.js";
import type { WireJob } from "./new-job.js";
import type { Enqueued } from "./submit.js";

/** A valid `traceparent`, with its `tracestate` if it has one. */
export interface Trace {
  traceparent: string;
  tracestate?: string;
}

/** Records spans. Each callback gets the context of its span, if that is valid. */
export interface Spans {
  send(jobs: WireJob[], enqueue: (trace?: Trace) => Promise<Enqueued[]>): Promise<Enqueued[]>;
  process(job: Job, handle: (trace?: Trace) => unknown): Promise<unknown>;
}

type Headers = Readonly<Record<string, string | undefined>>;

// The cluster's limit for the names and values of a job's headers.
const HEADER_BYTES_MAX = 16 * 1024;
// Its limit for the jobs of a request, less room for a result, which it would otherwise drop.
const TRACED_BYTES_MAX = (1280 - 64 - 8) * 1024;
// Neither ID may be zero, and only versions after 00 may have more fields.
const TRACEPARENT = /^(?!ff|00.{54})[\da-f]{2}-(?!0{32})[\da-f]{32}-(?!0{16})[\da-f]{16}-[\da-f]{2}(-[ -~]*)?$/;

// A process may load this package both as an ES module and as CommonJS.
const KEY = Symbol.for("conclave.trace");
const shared = globalThis as { [KEY]?: AsyncLocalStorage<Trace | undefined> };
shared[KEY] ??= new AsyncLocalStorage();
/** The context that puts inherit. It slows promises down only once it has had a value. */
export const currentTrace = shared[KEY];

/**
 * Runs `callback`, whose puts add these W3C headers to their jobs, unless a job has its own `traceparent` or
 * they would exceed a size limit. If `traceparent` is absent or invalid, they add none. A handler starts
 * with the context of its job. After `instrument`, this is the parent of a put's span, unless a span is active.
 */
export function withTraceContext<T>(headers: { traceparent?: string; tracestate?: string }, callback: () => T): T {
  requireFunction("the callback", callback);
  return currentTrace.run(traceOf(headers), callback);
}

export function traceOf(headers: Headers | undefined): Trace | undefined {
  const traceparent = headers?.traceparent;
  if (typeof traceparent !== "string" || !TRACEPARENT.test(traceparent)) return undefined;
  const state = headers?.tracestate;
  // The conversion replaces unpaired surrogates, with which no job could be sent.
  return state && typeof state === "string" ? { traceparent, tracestate: `${Buffer.from(state)}` } : { traceparent };
}

/** Enqueues jobs with the current context, in a span if those are recorded. */
export function enqueueTraced(
  spans: Spans | undefined,
  jobs: WireJob[],
  send: (jobs: WireJob[]) => Promise<Enqueued[]>,
): Promise<Enqueued[]> {
  const enqueue = (trace = currentTrace.getStore()): Promise<Enqueued[]> => sendTraced(trace, jobs, send);
  return spans ? spans.send(jobs, enqueue) : enqueue();
}

/** Sends jobs with the context, or without it if they would be too large. */
export function sendTraced<T>(
  trace: Trace | undefined,
  jobs: WireJob[],
  send: (jobs: WireJob[]) => Promise<T>,
): Promise<T> {
  if (!trace || jobs.length === 0) return send(jobs);
  const traced = jobs.map((job) => ({ ...job, headers: withContext(job.headers ?? {}, trace) }));
  if (traced.reduce((sum, job) => sum + jobBytes(job), 0) > TRACED_BYTES_MAX) return send(jobs);
  return send(traced).catch((error) => {
    // A member or a proxy may have a lower limit.
    if (hasReason(error, "REQUEST_TOO_LARGE") && !error.mayHaveApplied) return send(jobs);
    throw error;
  });
}

/** A job's own headers with as much of the context as fits. */
export function withContext(own: Headers, { traceparent, tracestate }: Trace, bytesMax = HEADER_BYTES_MAX): Headers {
  if (own.traceparent !== undefined) return own;
  const fits = (it: Headers): boolean => Buffer.byteLength(Object.entries(it).flat().join("")) <= bytesMax;
  const least = { ...own, traceparent };
  const whole = tracestate ? { ...least, tracestate: own.tracestate ?? tracestate } : least;
  return [whole, least].find(fits) ?? own;
}

/** At least the size of the job as protobuf, which the cluster limits. */
function jobBytes({ body, ...rest }: WireJob): number {
  return body.length * 0.75 + Buffer.byteLength(JSON.stringify(rest));
}
