package conclave;

import java.time.Duration;

/** Throw it from a handler to run the job again after a delay, without using an attempt. */
public final class Snooze extends RuntimeException {
  private static final long serialVersionUID = 1;

  /** The cluster's range for a group, in milliseconds. It also holds if only the job is snoozed. */
  private static final long GROUP_MIN = 1_000, GROUP_MAX = 24 * 3_600_000;

  /** More is probably a Unix time. */
  private static final Duration DELAY_MAX = Duration.ofDays(20 * 366);

  final long millis;
  final boolean isForGroup;

  /**
   * A negative delay, as until a time that has just passed, becomes a millisecond. A delay of zero
   * is not counted in {@link Job#snoozes}.
   *
   * @throws IllegalArgumentException if the delay exceeds 20 years
   */
  public Snooze(Duration delay) {
    this(millisOf(delay), false);
    if (delay.compareTo(DELAY_MAX) > 0) {
      throw new IllegalArgumentException(
          "the snooze exceeds 20 years; for a point in time, write Duration.between(Instant.now(),"
              + " time)");
    }
  }

  private Snooze(long millis, boolean isForGroup) {
    super(null, null, false, false);
    this.millis = millis;
    this.isForGroup = isForGroup;
  }

  /**
   * Gives the job back, and pauses its whole group for the delay. That is raised to one second, or
   * cut to 24 hours. An ordered job keeps its place, and an unordered one goes behind the jobs that
   * already wait.
   *
   * <p>Only the job is snoozed if it has no group, if the cluster has no space for the pause, or if
   * the user has lost write permission for the queue.
   */
  public static Snooze group(Duration delay) {
    return new Snooze(Math.min(Math.max(millisOf(delay), GROUP_MIN), GROUP_MAX), true);
  }

  private static long millisOf(Duration delay) {
    return delay.isNegative() ? 1 : Time.millis(delay);
  }
}
