package conclave;

import java.time.Duration;

/** Throw it from a handler to run the job again after a delay, without using an attempt. */
public final class Snooze extends RuntimeException {
  private static final long serialVersionUID = 1;
  final long millis;

  public Snooze(Duration delay) {
    super(null, null, false, false);
    millis = Time.millis(delay);
  }
}
