package conclave;

import java.util.List;
import java.util.Map;

/**
 * Records spans for {@link Settings#tracing}. A span starts and ends on the thread of the put or
 * the handler, and may be that thread's current one meanwhile. Exceptions are logged and ignored.
 */
public interface Tracing {
  /** A job that is being enqueued, with its own headers. */
  record Outgoing(String queue, Map<String, String> headers) {}

  /** A put or an attempt in progress. */
  interface Span {
    /** The {@code traceparent} and {@code tracestate} for the jobs that it causes, if any. */
    Map<String, String> context();

    /**
     * Called once.
     *
     * @param numbers those of the jobs that a put has enqueued; otherwise empty
     * @param failure null after a success or a snooze
     */
    void end(List<Long> numbers, Throwable failure);
  }

  /** Starts the span of one call that enqueues jobs, with its retries. */
  Span send(List<Outgoing> jobs);

  /** Starts the span of one run of a handler. */
  Span process(Job job);
}
