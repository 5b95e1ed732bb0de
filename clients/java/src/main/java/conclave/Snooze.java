package conclave;

import java.time.Duration;

/** Throw it from a handler to run the job again after a delay, without using an attempt. */
public final class Snooze extends RuntimeException {
  private static final long serialVersionUID = 1;
  final long millis;

  /**
   * A negative delay, as until a time that has just passed, becomes a millisecond. A delay of zero
   * is not counted in {@link Job#snoozes}.
   */
  public Snooze(Duration delay) {
    super(null, null, false, false);
    millis = delay.isNegative() ? 1 : Time.millis(delay);
  }
}
