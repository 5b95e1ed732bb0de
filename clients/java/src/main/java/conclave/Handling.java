package conclave;

/**
 * Ends the waits of a handler with its job.
 *
 * <p>An interrupt ends only the wait that is under way. A handler may catch it and wait again, or
 * wait in {@link LockView#lock}, which ignores interrupts. It would then get its lock long after
 * its job was cancelled. So no wait begins on the thread of a handler that was told to stop, except
 * in {@link Client#despiteLoss}.
 */
final class Handling {
  private static final ThreadLocal<Job> CURRENT = new ThreadLocal<>();

  private Handling() {}

  static void run(Worker.Handler handler, Job job) throws Exception {
    CURRENT.set(job);
    try {
      handler.handle(job);
    } finally {
      CURRENT.remove();
    }
  }

  /** Sets the stop aside, and with it the interrupt that may have announced it or a loss. */
  static <T> T despiteStop(Client.Calls<T> calls) throws InterruptedException {
    Job job = CURRENT.get();
    boolean wasInterrupted = Thread.interrupted();
    CURRENT.remove();
    try {
      return calls.run();
    } finally {
      CURRENT.set(job);
      if (wasInterrupted) {
        Thread.currentThread().interrupt();
      }
    }
  }

  /** Call it before a wait that an interrupt ends. */
  static void checkWait() throws InterruptedException {
    Job job = CURRENT.get();
    if (job != null && job.isCancelled()) {
      Thread.interrupted();
      throw new InterruptedException(describeStop(job));
    }
  }

  /** Call it before each try of a wait that cannot throw {@link InterruptedException}. */
  static void checkUninterruptibleWait() {
    Job job = CURRENT.get();
    if (job != null && job.isCancelled()) {
      throw new ConclaveException("STALE_CLAIMS", describeStop(job));
    }
  }

  private static String describeStop(Job job) {
    return job + " was told to stop: " + job.stopReason().orElseThrow();
  }
}
