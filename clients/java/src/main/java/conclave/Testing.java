package conclave;

/** For an application's tests, with any framework. {@code conclave.junit} starts their servers. */
public final class Testing {
  private static final int ATTEMPTS_MAX = 1000;

  private Testing() {}

  /**
   * Runs a queue's jobs now, until none is left that can run. That includes delayed, snoozed,
   * retrying and follow-up jobs, so one that always fails runs until it is dead. They run one at a
   * time, and as in a {@link Worker}, on another thread. For tasks, pass their {@link Task#router}.
   *
   * <p>A group that is snoozed or paused for a limited time is resumed early. It leaves the jobs
   * that are dead, blocked or claimed by another worker, and all of a paused queue or of a group
   * whose pause has no end. Limits apply: it leaves the jobs that they hold back for two seconds.
   *
   * @throws IllegalStateException if a job can still run after 1,000 attempts, including snoozes
   */
  public static Drained drain(JobQueue queue, Worker.Handler handler) throws InterruptedException {
    return drain(queue, ATTEMPTS_MAX, handler);
  }

  /**
   * Like {@link #drain(JobQueue, Worker.Handler)}, with another limit for all attempts together.
   */
  public static Drained drain(JobQueue queue, int maxAttempts, Worker.Handler handler)
      throws InterruptedException {
    if (maxAttempts < 1) {
      throw new IllegalArgumentException("the limit of attempts must be positive");
    }
    return new Drain(queue, maxAttempts, handler).run();
  }
}
