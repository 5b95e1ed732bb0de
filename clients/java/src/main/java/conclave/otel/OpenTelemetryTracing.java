package conclave.otel;

import conclave.ConclaveException;
import conclave.Job;
import conclave.Tracing;
import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.api.trace.SpanBuilder;
import io.opentelemetry.api.trace.SpanKind;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator;
import io.opentelemetry.context.Context;
import io.opentelemetry.context.Scope;
import io.opentelemetry.context.propagation.TextMapGetter;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * Gives each put a producer span, and each attempt a consumer span. Needs {@code
 * opentelemetry-api}. Jobs carry W3C trace context, whatever the configured propagator is.
 */
public final class OpenTelemetryTracing implements Tracing {
  private static final W3CTraceContextPropagator W3C = W3CTraceContextPropagator.getInstance();
  private static final String MESSAGE_ID = "messaging.message.id";
  private static final TextMapGetter<Map<String, String>> HEADERS =
      new TextMapGetter<>() {
        @Override
        @SuppressWarnings("deprecation") // Older versions of the API require it.
        public Iterable<String> keys(Map<String, String> headers) {
          return headers.keySet();
        }

        @Override
        public String get(Map<String, String> headers, String name) {
          return headers.get(name);
        }
      };

  private final Tracer tracer;

  /** Takes an SDK, or {@code GlobalOpenTelemetry.get()}. */
  public OpenTelemetryTracing(OpenTelemetry openTelemetry) {
    tracer = openTelemetry.getTracer("conclave");
  }

  @Override
  public Span send(List<Outgoing> jobs) {
    List<String> queues = jobs.stream().map(Outgoing::queue).distinct().toList();
    SpanBuilder span = builder("send", queues.size() == 1 ? queues.get(0) : null);
    var own = jobs.stream().map(Outgoing::headers).filter(it -> it.containsKey("traceparent"));
    List<Context> origins = own.map(OpenTelemetryTracing::extract).toList();
    origins.forEach(it -> link(span, it));
    if (jobs.size() != 1) {
      span.setAttribute("messaging.batch.message_count", jobs.size());
    }
    // The conventions call it a producer only if a job carries its context.
    span.setSpanKind(origins.size() < jobs.size() ? SpanKind.PRODUCER : SpanKind.CLIENT);
    return new Current(span.startSpan());
  }

  @Override
  public Span process(Job job) {
    Context origin = extract(job.headers());
    SpanBuilder span = builder("process", job.queue()).setSpanKind(SpanKind.CONSUMER);
    link(span.setParent(origin), origin);
    span.setAttribute(MESSAGE_ID, Long.toString(job.number()));
    return new Current(span.setAttribute("messaging.conclave.attempt", job.attempt()).startSpan());
  }

  private SpanBuilder builder(String operation, String queue) {
    SpanBuilder span =
        tracer
            .spanBuilder(queue == null ? operation : operation + " " + queue)
            .setAttribute("messaging.system", "conclave")
            .setAttribute("messaging.operation.name", operation)
            .setAttribute("messaging.operation.type", operation);
    return queue == null ? span : span.setAttribute("messaging.destination.name", queue);
  }

  private static Context extract(Map<String, String> headers) {
    return W3C.extract(Context.root(), headers, HEADERS);
  }

  private static void link(SpanBuilder span, Context origin) {
    var target = io.opentelemetry.api.trace.Span.fromContext(origin).getSpanContext();
    if (target.isValid()) {
      span.addLink(target);
    }
  }

  /** A span that is the thread's current one until it ends. */
  private record Current(io.opentelemetry.api.trace.Span span, Scope scope) implements Span {
    Current(io.opentelemetry.api.trace.Span span) {
      this(span, span.makeCurrent());
    }

    @Override
    public Map<String, String> context() {
      var headers = new HashMap<String, String>();
      W3C.inject(Context.root().with(span), headers, Map::put);
      return headers;
    }

    @Override
    public void end(List<Long> numbers, Throwable failure) {
      try (scope) {
        if (failure != null) {
          fail(failure);
        } else if (numbers.size() == 1) {
          span.setAttribute(MESSAGE_ID, numbers.get(0).toString());
        }
      } finally {
        span.end();
      }
    }

    private void fail(Throwable failure) {
      String reason = failure instanceof ConclaveException e ? e.reason() : "";
      span.setAttribute("error.type", reason.isEmpty() ? failure.getClass().getName() : reason);
      // First without the text, in case that cannot be read.
      span.setStatus(StatusCode.ERROR);
      span.setStatus(StatusCode.ERROR, failure.toString()).recordException(failure);
    }
  }
}
