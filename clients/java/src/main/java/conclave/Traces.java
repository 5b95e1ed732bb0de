package conclave;

import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Function;

/** Passes trace context from a job to the jobs that it causes, and tells a {@link Tracing}. */
final class Traces {
  /**
   * That of the job whose handler runs on this thread. It applies to puts of any client. Other
   * threads have null, since any object of ours would keep the class loader for as long as they
   * live.
   */
  private static final ThreadLocal<TraceContext> INHERITED = new ThreadLocal<>();

  /** Null if no spans are recorded. */
  private final Tracing tracing;

  Traces(Tracing tracing) {
    this.tracing = tracing;
  }

  List<Receipt> put(List<Map<String, Object>> jobs, TraceContext.Sender<List<Receipt>> sender)
      throws InterruptedException {
    Tracing.Span span = call(tracing, it -> it.send(jobs.stream().map(Traces::outgoing).toList()));
    try {
      TraceContext inherited = Objects.requireNonNullElse(INHERITED.get(), TraceContext.NONE);
      List<Receipt> receipts = contextOf(span, inherited).send(jobs, sender);
      end(span, Receipt.numbersOf(receipts), null);
      return receipts;
    } catch (InterruptedException | RuntimeException | Error e) {
      end(span, List.of(), e);
      throw e;
    }
  }

  /** Runs the handler, and returns what it threw, or null. */
  Throwable attempt(Job job, Worker.Handler handler) {
    Tracing.Span span = call(tracing, it -> it.process(job));
    Throwable failure =
        job.interruption.run(
            () -> {
              job.trace = contextOf(span, TraceContext.of(job.headers(), TraceContext.NONE));
              INHERITED.set(job.trace);
              Handling.run(handler, job);
            });
    INHERITED.remove();
    if (job.isCancelled()) {
      var stale =
          new ConclaveException("STALE_CLAIMS", "the job was cancelled, or its claim ended");
      end(span, List.of(), stale);
    } else {
      end(span, List.of(), failure instanceof Snooze ? null : failure);
    }
    return failure;
  }

  private static Tracing.Outgoing outgoing(Map<String, Object> job) {
    return new Tracing.Outgoing((String) job.get("queue"), TraceContext.headersOf(job));
  }

  private static TraceContext contextOf(Tracing.Span span, TraceContext otherwise) {
    TraceContext context = call(span, it -> TraceContext.of(it.context(), otherwise));
    return context == null ? otherwise : context;
  }

  private static void end(Tracing.Span span, List<Long> numbers, Throwable failure) {
    call(
        span,
        it -> {
          it.end(numbers, failure);
          return null;
        });
  }

  /** Returns null if there is no hook, or it fails. */
  private static <H, T> T call(H hook, Function<H, T> method) {
    try {
      return hook == null ? null : method.apply(hook);
    } catch (Throwable e) {
      Log.warn("failed to record a span", e);
      return null;
    }
  }
}
