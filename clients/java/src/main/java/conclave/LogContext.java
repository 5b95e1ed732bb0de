package conclave;

import org.slf4j.MDC;

/**
 * The log lines of concurrent handlers are interleaved, and "card declined" does not say for which
 * job. So if the application has SLF4J, a handler's thread names its job in the MDC.
 */
final class LogContext {
  private static final String QUEUE = "conclave.queue",
      JOB = "conclave.job",
      ATTEMPT = "conclave.attempt";

  private static final boolean HAS_SLF4J = hasSlf4j();

  private LogContext() {}

  static void enter(Job job) {
    change(
        () -> {
          MDC.put(QUEUE, job.queue());
          MDC.put(JOB, Long.toString(job.number()));
          MDC.put(ATTEMPT, Integer.toString(job.attempt()));
        });
  }

  /** Also drops what the handler has added, since the thread goes on to other work. */
  static void leave() {
    change(() -> MDC.clear());
  }

  private static void change(Runnable change) {
    try {
      if (HAS_SLF4J) {
        change.run();
      }
    } catch (RuntimeException | LinkageError e) {
      // A broken logging library must not keep a job from running.
    }
  }

  private static boolean hasSlf4j() {
    try {
      Class.forName("org.slf4j.MDC", false, LogContext.class.getClassLoader());
      return true;
    } catch (ClassNotFoundException e) {
      return false;
    }
  }
}
