package conclave;

import java.time.Duration;
import java.util.Map;

/**
 * Changes for {@link JobQueue#configure}. Immutable: each setting returns a copy. Zero restores the
 * default, which is no limit unless one is stated.
 */
public final class QueueOptions {
  private final Map<String, Object> settings, policy, groupRate;

  /** Changes nothing. */
  public QueueOptions() {
    this(Map.of(), Map.of(), Map.of());
  }

  private QueueOptions(
      Map<String, Object> settings, Map<String, Object> policy, Map<String, Object> groupRate) {
    this.settings = settings;
    this.policy = policy;
    this.groupRate = groupRate;
  }

  /** After this many attempts, a job is dead; by default 25. */
  public QueueOptions attempts(int count) {
    return withSetting("attempts_max", checked(count));
  }

  /** The wait after a job's first failure, which doubles after each further one; by default 1 s. */
  public QueueOptions backoff(Duration time) {
    return withSetting("backoff_ms", Time.millis(time));
  }

  /** The limit of that doubling; by default an hour. */
  public QueueOptions maxBackoff(Duration time) {
    return withPolicy("backoff_ms_max", Time.millis(time));
  }

  /** Each backoff is shortened by up to this percentage. */
  public QueueOptions jitterPercent(int percent) {
    return withPolicy("jitter_percent", checked(percent));
  }

  /** Further puts fail with {@code QUEUE_FULL}; by default 1,000,000. */
  public QueueOptions maxJobs(long count) {
    return withSetting("jobs_max", checked(count));
  }

  /** The same for the total size of its jobs; at least 2 MiB. */
  public QueueOptions maxBytes(long count) {
    return withSetting("bytes_max", checked(count));
  }

  /** A job that is enqueued from now on is dead if it still waits after this time. */
  public QueueOptions maxWaiting(Duration time) {
    return withSetting("waiting_ms_max", Time.millis(time));
  }

  /** A job that dies from now on is deleted after this time. */
  public QueueOptions keepDead(Duration time) {
    return withSetting("dead_ms_max", Time.millis(time));
  }

  /** No job is delivered meanwhile. */
  public QueueOptions paused(boolean isOn) {
    return withSetting("paused", isOn);
  }

  /** An attempt fails after this time, even if its claim is extended. */
  public QueueOptions attemptTimeout(Duration time) {
    return withPolicy("attempt_timeout_ms", Time.millis(time));
  }

  /** How long a finished job and its result are kept; by default not at all. */
  public QueueOptions keepResult(Duration time) {
    return withPolicy("result_kept_ms", Time.millis(time));
  }

  /** How many jobs run at a time, across all workers. */
  public QueueOptions concurrency(int count) {
    return withPolicy("concurrency_max", checked(count));
  }

  /** How many jobs start per {@link #ratePeriod}, across all workers. */
  public QueueOptions rate(int count) {
    return withPolicy("rate_max", checked(count));
  }

  /** By default 1 s, which a {@link #rate} without it also restores. */
  public QueueOptions ratePeriod(Duration time) {
    return withPolicy("rate_period_ms", Time.millis(time));
  }

  /** By how many jobs any span of time may exceed the rate. */
  public QueueOptions burst(int count) {
    return withPolicy("burst_max", checked(count));
  }

  /**
   * How many jobs of each group start per {@link #groupRatePeriod}, unless the group has a rate
   * from {@link JobQueue#limitGroup}. It also applies to jobs that already wait. Turning it on can
   * fail with {@code QUEUE_FULL}.
   */
  public QueueOptions groupRate(int count) {
    return withGroupRate("rate_max", checked(count));
  }

  /** By default 1 s. */
  public QueueOptions groupRatePeriod(Duration time) {
    return withGroupRate("rate_period_ms", Time.millis(time));
  }

  /** By how many jobs a group may exceed its rate in any span of time. */
  public QueueOptions groupBurst(int count) {
    return withGroupRate("burst_max", checked(count));
  }

  Map<String, Object> encode(String queue) {
    return Wire.object(
        "queue", queue, "settings", settings, "policy", policy, "group_rate", groupRate);
  }

  private QueueOptions withSetting(String field, Object value) {
    return new QueueOptions(Wire.with(settings, field, value), policy, groupRate);
  }

  private QueueOptions withPolicy(String field, Object value) {
    return new QueueOptions(settings, Wire.with(policy, field, value), groupRate);
  }

  private QueueOptions withGroupRate(String field, Object value) {
    return new QueueOptions(settings, policy, Wire.with(groupRate, field, value));
  }

  static long checked(long number) {
    if (number < 0) {
      throw new IllegalArgumentException("the setting is negative: " + number);
    }
    return number;
  }
}
