package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.Optional;
import java.util.OptionalInt;
import java.util.OptionalLong;

/** One group of a queue when it was read: its jobs, its limits, and why it waits. */
public final class GroupInfo {
  /** So many jobs start per period, and any span of time exceeds that by at most the burst. */
  public record Rate(int count, Duration period, int burst) {}

  private final JsonNode info;

  GroupInfo(JsonNode info) {
    this.info = info;
  }

  public String name() {
    return info.path("name").asText();
  }

  /** Jobs that are neither claimed nor dead. */
  public long waiting() {
    return info.path("waiting").asLong();
  }

  public long claimed() {
    return info.path("claimed").asLong();
  }

  public long dead() {
    return info.path("dead").asLong();
  }

  /** The time since its next job was enqueued, if it has one. */
  public Optional<Duration> nextAge() {
    return Wire.duration(info.path("next_age_ms"));
  }

  /** The number of the dead job that halts it; see {@link Ordering#haltOnDead}. */
  public OptionalLong haltedBy() {
    long number = info.path("halted_by").asLong();
    return number == 0 ? OptionalLong.empty() : OptionalLong.of(number);
  }

  /** Whether it is paused or snoozed. */
  public boolean isPaused() {
    return info.path("paused").asBoolean();
  }

  /** Whether its next job waits only for the group's rate. */
  public boolean isAtRateLimit() {
    return info.path("at_rate_limit").asBoolean();
  }

  /**
   * While it is paused or at its rate, the time until it is served again. Empty for a pause without
   * an end.
   */
  public Optional<Duration> timeLeft() {
    return Wire.duration(info.path("left_ms"));
  }

  /** Its own rate, from {@link JobQueue#limitGroup}. */
  public Optional<Rate> rate() {
    return rateOf(info.path("rate"));
  }

  /** Its own rate, or else its queue's {@link QueueOptions#groupRate}. */
  public Optional<Rate> effectiveRate() {
    return rateOf(info.path("effective_rate"));
  }

  /** Its own concurrency, from {@link JobQueue#limitGroup}. */
  public OptionalInt concurrency() {
    int count = info.path("concurrency").asInt();
    return count == 0 ? OptionalInt.empty() : OptionalInt.of(count);
  }

  @Override
  public String toString() {
    String trouble = isPaused() ? ", paused" : isAtRateLimit() ? ", at its rate" : "";
    return "group %s: %d waiting, %d claimed, %d dead%s"
        .formatted(Wire.printable(name()), waiting(), claimed(), dead(), trouble);
  }

  private static Optional<Rate> rateOf(JsonNode rate) {
    int count = rate.path("rate_max").asInt();
    Duration period = Duration.ofMillis(rate.path("rate_period_ms").asLong());
    return count == 0
        ? Optional.empty()
        : Optional.of(new Rate(count, period, rate.path("burst_max").asInt()));
  }
}
