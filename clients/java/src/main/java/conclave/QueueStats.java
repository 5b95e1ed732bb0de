package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.Optional;

/** The numbers of a queue's jobs in each state. All are zero if the queue does not exist. */
public final class QueueStats {
  private final JsonNode info;

  QueueStats(JsonNode info) {
    this.info = info;
  }

  /**
   * Jobs that a worker can claim, or that wait only for a limit of the queue or their group's rate.
   */
  public long ready() {
    return info.path("ready").asLong();
  }

  /** Jobs that are not yet due, and have not failed. */
  public long delayed() {
    return info.path("delayed").asLong();
  }

  /** Jobs that are due, but behind others of their group, in a paused group or held for a batch. */
  public long blocked() {
    return info.path("blocked").asLong();
  }

  public long claimed() {
    return info.path("claimed").asLong();
  }

  /** Jobs that have failed, and await their next attempt. */
  public long retrying() {
    return info.path("retrying").asLong();
  }

  public long dead() {
    return info.path("dead").asLong();
  }

  /** Jobs that wait for a batch. They also count as blocked or delayed. */
  public long held() {
    return info.path("held").asLong();
  }

  /** Groups that a dead job blocks. */
  public long haltedGroups() {
    return info.path("halted_groups").asLong();
  }

  /** Groups that are paused or snoozed. */
  public long pausedGroups() {
    return info.path("paused_groups").asLong();
  }

  /** Groups whose next job waits only for their rate. Each of those jobs counts as ready. */
  public long rateLimitedGroups() {
    return info.path("rate_limited_groups").asLong();
  }

  /** The time since the oldest ready job was enqueued, unless it waits for its group's rate. */
  public Optional<Duration> oldestReady() {
    return Wire.duration(info.path("oldest_ready_ms"));
  }

  @Override
  public String toString() {
    return "%d ready, %d delayed, %d blocked, %d claimed, %d retrying, %d dead"
        .formatted(ready(), delayed(), blocked(), claimed(), retrying(), dead());
  }
}
