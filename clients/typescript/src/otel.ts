// `conclave-client/otel`: OpenTelemetry spans for puts and workers. It needs `@opentelemetry/api`.

import {
  type Attributes,
  type Context,
  context,
  createTraceState,
  isSpanContextValid,
  ROOT_CONTEXT,
  type Span,
  type SpanContext,
  SpanKind,
  SpanStatusCode,
  type Tracer,
  type TracerProvider,
  trace,
} from "@opentelemetry/api";
import type { Client } from "./client.js";
import { ConclaveError, describe, Snooze, safely } from "./errors.js";
import type { Job } from "./job.js";
import type { WireJob } from "./new-job.js";
import type { Enqueued } from "./submit.js";
import { currentTrace, type Spans, type Trace, traceOf } from "./tracing.js";

/**
 * Gives each of the client's puts a producer span, and each attempt of its workers a consumer span. Replaces an
 * earlier call. The default provider is the global one, which may be set later. Jobs carry W3C trace context,
 * whatever the global propagator is.
 */
export function instrument(client: Client, provider: TracerProvider = trace.getTracerProvider()): void {
  client.recordSpans(new Recorder(provider.getTracer("conclave")));
}

interface Operation {
  name: "send" | "process";
  queue: string | undefined;
  kind: SpanKind;
  parent: Context;
  links: SpanContext[];
  attributes: Attributes;
}

class Recorder implements Spans {
  constructor(private readonly tracer: Tracer) {}

  send(jobs: WireJob[], enqueue: (trace?: Trace) => Promise<Enqueued[]>): Promise<Enqueued[]> {
    const own = jobs.filter((it) => it.headers?.traceparent !== undefined);
    const operation: Operation = {
      name: "send",
      queue: jobs.every((it) => it.queue === jobs[0].queue) ? jobs[0].queue : undefined,
      // The conventions call it a producer only if a job carries its context.
      kind: own.length < jobs.length ? SpanKind.PRODUCER : SpanKind.CLIENT,
      parent: parentOfPut(),
      links: own.flatMap((it) => extract(traceOf(it.headers)) ?? []),
      attributes: jobs.length === 1 ? {} : { "messaging.batch.message_count": jobs.length },
    };
    return this.#record(operation, async (span) => {
      const enqueued = await enqueue(inject(span));
      if (enqueued.length === 1) span.setAttribute("messaging.message.id", String(enqueued[0].number));
      return enqueued;
    });
  }

  process(job: Job, handle: (trace?: Trace) => unknown): Promise<unknown> {
    const origin = extract(traceOf(job.headers));
    const operation: Operation = {
      name: "process",
      queue: job.queue,
      kind: SpanKind.CONSUMER,
      // The span in which the worker was started is no parent.
      parent: origin ? trace.setSpanContext(ROOT_CONTEXT, origin) : ROOT_CONTEXT,
      links: origin ? [origin] : [],
      attributes: { "messaging.message.id": String(job.number), "messaging.conclave.attempt": job.attempt },
    };
    return this.#record(operation, async (span) => {
      const value = await handle(inject(span));
      if (job.signal.aborted) fail(span, job.signal.reason);
      return value;
    });
  }

  async #record<T>(operation: Operation, work: (span: Span) => Promise<T>): Promise<T> {
    const { name, queue, kind, parent } = operation;
    const attributes = {
      "messaging.system": "conclave",
      "messaging.operation.name": name,
      "messaging.operation.type": name,
      ...(queue && { "messaging.destination.name": queue }),
      ...operation.attributes,
    };
    const links = operation.links.map((it) => ({ context: it }));
    const span = this.tracer.startSpan(queue ? `${name} ${queue}` : name, { kind, attributes, links }, parent);
    try {
      return await context.with(trace.setSpan(parent, span), work, undefined, span);
    } catch (error) {
      if (!(error instanceof Snooze)) fail(span, error);
      throw error;
    } finally {
      span.end();
    }
  }
}

/** The active span, or else the context that the put would inherit without spans. */
function parentOfPut(): Context {
  const [active, inherited] = [context.active(), extract(currentTrace.getStore())];
  const span = trace.getSpanContext(active);
  return !inherited || (span && isSpanContextValid(span)) ? active : trace.setSpanContext(active, inherited);
}

function extract(carried: Trace | undefined): SpanContext | undefined {
  if (!carried) return undefined;
  const [, traceId, spanId, flags] = carried.traceparent.split("-");
  const traceState = carried.tracestate ? createTraceState(carried.tracestate) : undefined;
  return { traceId, spanId, traceFlags: Number.parseInt(flags, 16), traceState, isRemote: true };
}

function inject(span: Span): Trace | undefined {
  const { traceId, spanId, traceFlags, traceState } = span.spanContext();
  if (!isSpanContextValid(span.spanContext())) return undefined;
  const traceparent = `00-${traceId}-${spanId}-${traceFlags.toString(16).padStart(2, "0")}`;
  return traceOf({ traceparent, tracestate: traceState?.serialize() });
}

/** An error whose getters throw must not be replaced with another. */
function fail(span: Span, error: unknown): void {
  const type = safely(() => (error instanceof ConclaveError && error.reason) || (error as Error).name);
  span.setAttribute("error.type", typeof type === "string" ? type : "_OTHER");
  span.setStatus({ code: SpanStatusCode.ERROR, message: describe(error) });
  safely(() => span.recordException(error as Error));
}
