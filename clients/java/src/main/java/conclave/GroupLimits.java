package conclave;

import java.time.Duration;
import java.util.Map;

/**
 * Changes for {@link JobQueue#limitGroup}. Immutable: each setting returns a copy. Zero removes a
 * limit of the group's own, so that the queue's applies again.
 */
public final class GroupLimits {
  private final Map<String, Object> rate;

  /** Null if it is unchanged. */
  private final Long concurrency;

  /** Changes nothing. */
  public GroupLimits() {
    this(Map.of(), null);
  }

  private GroupLimits(Map<String, Object> rate, Long concurrency) {
    this.rate = rate;
    this.concurrency = concurrency;
  }

  /** How many jobs start per {@link #ratePeriod}, in place of {@link QueueOptions#groupRate}. */
  public GroupLimits rate(int count) {
    return withRate("rate_max", QueueOptions.checked(count));
  }

  /** By default 1 s. It is kept only while the group has its own rate, like the burst. */
  public GroupLimits ratePeriod(Duration time) {
    return withRate("rate_period_ms", Time.millis(time));
  }

  /** By how many jobs any span of time may exceed the rate. */
  public GroupLimits burst(int count) {
    return withRate("burst_max", QueueOptions.checked(count));
  }

  /**
   * How many jobs run at a time, in place of {@link Ordering#groupConcurrency}. Jobs that were
   * enqueued while {@link Ordering#haltOnDead} was set explicitly ignore it.
   */
  public GroupLimits concurrency(int count) {
    return new GroupLimits(rate, QueueOptions.checked(count));
  }

  Map<String, Object> encode() {
    return Wire.object("rate", rate.isEmpty() ? null : rate, "concurrency", concurrency);
  }

  private GroupLimits withRate(String field, Object value) {
    return new GroupLimits(Wire.with(rate, field, value), concurrency);
  }
}
