package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Instant;
import java.util.Optional;
import java.util.stream.Stream;

/** What had become of a job when it was read. Its times are by the cluster's clock. */
public sealed class JobStatus permits FoundJob {
  final JsonNode info;

  JobStatus(JsonNode info) {
    if (!info.has("enqueued_ms")) {
      throw Wire.tooOld("the status of a job is incomplete");
    }
    this.info = info;
  }

  public long number() {
    return info.path("number").asLong();
  }

  public FoundJob.Status status() {
    String name = info.path("cancelled").asBoolean() ? "CANCELLED" : info.path("status").asText();
    return Stream.of(FoundJob.Status.values())
        .filter(it -> it.name().equals(name))
        .findAny()
        .orElse(FoundJob.Status.UNKNOWN);
  }

  /** How often it was claimed. */
  public int attempts() {
    return info.path("attempts").asInt();
  }

  /** How often it was snoozed with a delay, since it was enqueued, redriven or replaced. */
  public int snoozes() {
    return info.path("snoozes").asInt();
  }

  /** The error of the last failed attempt. Empty if it has none, like its group and key. */
  public String error() {
    return info.path("error").asText();
  }

  public String group() {
    return info.at("/job/group").asText();
  }

  /** For a waiting job, its group while that is paused or at its rate. */
  public Optional<GroupInfo> groupInfo() {
    return Optional.ofNullable(info.get("group_info")).map(GroupInfo::new);
  }

  public String key() {
    return info.at("/job/key").asText();
  }

  /**
   * The last saved value of {@link Job#setProgress}, read as by {@link Job#progress}. A done or
   * cancelled job has none.
   *
   * @throws IllegalArgumentException if it does not fit the type
   */
  public <T> Optional<T> progress(Class<T> type) {
    return ProgressFormat.decode(info.path("progress").asText(), type);
  }

  public Optional<Instant> enqueuedAt() {
    return Wire.instant(info.path("enqueued_ms"));
  }

  /** When its latest attempt began. */
  public Optional<Instant> startedAt() {
    return Wire.instant(info.path("started_ms"));
  }

  /** When it became done, cancelled or dead. */
  public Optional<Instant> finishedAt() {
    return Wire.instant(info.path("finished_ms"));
  }

  @Override
  public String toString() {
    return "job " + number() + " of " + info.at("/job/queue").asText() + ", " + status();
  }
}
