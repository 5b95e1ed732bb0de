package conclave;

import java.util.List;
import java.util.Map;

/** For an application's tests, with any framework. {@code conclave.junit} starts their servers. */
public final class Testing {
  private static final int ATTEMPTS_MAX = 1000;

  /** For {@link Testing#drain}. */
  public enum Option {
    /** Also drains a queue of a server whose data outlasts it. */
    ALLOW_REAL_CLUSTER
  }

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
   * @throws IllegalStateException if a job can still run after 1,000 attempts, including snoozes.
   *     Also unless the server is a {@code conclave dev} without {@code --data-dir}, since a drain
   *     would use up real jobs; see {@link Option}.
   */
  public static Drained drain(JobQueue queue, Worker.Handler handler, Option... options)
      throws InterruptedException {
    return drain(queue, ATTEMPTS_MAX, handler, options);
  }

  /**
   * Like {@link #drain(JobQueue, Worker.Handler, Option...)}, with another limit for all attempts
   * together.
   */
  public static Drained drain(
      JobQueue queue, int maxAttempts, Worker.Handler handler, Option... options)
      throws InterruptedException {
    if (maxAttempts < 1) {
      throw new IllegalArgumentException("the limit of attempts must be positive");
    }
    if (!List.of(options).contains(Option.ALLOW_REAL_CLUSTER)) {
      requireDisposable(queue);
    }
    return new Drain(queue, maxAttempts, handler).run();
  }

  private static void requireDisposable(JobQueue queue) throws InterruptedException {
    Transport transport = queue.client.transport;
    if (!transport.call("cluster/status", Map.of()).path("disposable").asBoolean()) {
      throw new IllegalStateException(
          "refusing to drain %s, since %s is not a `conclave dev` of 0.2.0 or later without --data-dir; use ConclaveExtension or TestCluster, or pass Testing.Option.ALLOW_REAL_CLUSTER"
              .formatted(queue.name, transport.servers.get(transport.route().server())));
    }
  }
}
