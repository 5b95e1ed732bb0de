package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.List;

/**
 * The effective settings of a queue, which {@link QueueOptions} and {@link Ordering} describe.
 * Defaults are filled in, and zero means that there is no such limit.
 */
public final class QueueSettings {
  private final JsonNode info;

  QueueSettings(JsonNode info) {
    this.info = info;
  }

  public int attempts() {
    return info.at("/settings/attempts_max").asInt();
  }

  public Duration backoff() {
    return Duration.ofMillis(info.at("/settings/backoff_ms").asLong());
  }

  public Duration maxBackoff() {
    return Duration.ofMillis(info.at("/policy/backoff_ms_max").asLong());
  }

  public int jitterPercent() {
    return info.at("/policy/jitter_percent").asInt();
  }

  public long maxJobs() {
    return info.at("/settings/jobs_max").asLong();
  }

  public long maxBytes() {
    return info.at("/settings/bytes_max").asLong();
  }

  public Duration maxWaiting() {
    return Duration.ofMillis(info.at("/settings/waiting_ms_max").asLong());
  }

  public Duration keepDead() {
    return Duration.ofMillis(info.at("/settings/dead_ms_max").asLong());
  }

  public boolean paused() {
    return info.at("/settings/paused").asBoolean();
  }

  public Duration attemptTimeout() {
    return Duration.ofMillis(info.at("/policy/attempt_timeout_ms").asLong());
  }

  public Duration keepResult() {
    return Duration.ofMillis(info.at("/policy/result_kept_ms").asLong());
  }

  public int concurrency() {
    return info.at("/policy/concurrency_max").asInt();
  }

  public int rate() {
    return info.at("/policy/rate_max").asInt();
  }

  public Duration ratePeriod() {
    return Duration.ofMillis(info.at("/policy/rate_period_ms").asLong());
  }

  public int burst() {
    return info.at("/policy/burst_max").asInt();
  }

  public int groupRate() {
    return info.at("/group_rate/rate_max").asInt();
  }

  public Duration groupRatePeriod() {
    return Duration.ofMillis(info.at("/group_rate/rate_period_ms").asLong());
  }

  public int groupBurst() {
    return info.at("/group_rate/burst_max").asInt();
  }

  public boolean haltOnDead() {
    return info.at("/ordering/halt_on_dead").asBoolean();
  }

  public int groupConcurrency() {
    return Math.max(info.at("/ordering/group_concurrency").asInt(), 1);
  }

  public boolean fair() {
    return info.at("/ordering/fair").asBoolean();
  }

  public boolean unordered() {
    return info.at("/unordered").asBoolean();
  }

  @Override
  public String toString() {
    return "QueueSettings"
        + List.of(
            "attempts=" + attempts(),
            "backoff=" + backoff(),
            "maxBackoff=" + maxBackoff(),
            "jitterPercent=" + jitterPercent(),
            "maxJobs=" + maxJobs(),
            "maxBytes=" + maxBytes(),
            "maxWaiting=" + maxWaiting(),
            "keepDead=" + keepDead(),
            "paused=" + paused(),
            "attemptTimeout=" + attemptTimeout(),
            "keepResult=" + keepResult(),
            "concurrency=" + concurrency(),
            "rate=" + rate(),
            "ratePeriod=" + ratePeriod(),
            "burst=" + burst(),
            "groupRate=" + groupRate(),
            "groupRatePeriod=" + groupRatePeriod(),
            "groupBurst=" + groupBurst(),
            "haltOnDead=" + haltOnDead(),
            "groupConcurrency=" + groupConcurrency(),
            "fair=" + fair(),
            "unordered=" + unordered());
  }
}
