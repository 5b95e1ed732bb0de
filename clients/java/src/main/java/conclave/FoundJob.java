package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.Map;
import java.util.stream.Stream;

/** A job as a search saw it. */
public final class FoundJob {
  /** Later versions may add statuses. */
  public enum Status {
    READY,
    /** Not yet due. */
    DELAYED,
    /** Behind others of its group, or held for a batch. */
    BLOCKED,
    /** Failed, and awaiting its next attempt. */
    RETRYING,
    CLAIMED,
    DEAD,
    /** Found while its key is kept. */
    DONE,
    CANCELLED,
    /** A status that this client does not know. */
    UNKNOWN
  }

  private final JsonNode info;

  FoundJob(JsonNode info) {
    this.info = info;
  }

  public long number() {
    return info.path("number").asLong();
  }

  public Status status() {
    String name = info.path("cancelled").asBoolean() ? "CANCELLED" : info.path("status").asText();
    return Stream.of(Status.values())
        .filter(it -> it.name().equals(name))
        .findAny()
        .orElse(Status.UNKNOWN);
  }

  /** How often it was claimed. */
  public int attempts() {
    return info.path("attempts").asInt();
  }

  /** The error of the last failed attempt. Empty if it has none, like its group, batch and key. */
  public String error() {
    return info.path("error").asText();
  }

  public byte[] body() {
    return Wire.bytes(info.at("/job/body"));
  }

  /** The body as UTF-8. */
  public String text() {
    return new String(body(), UTF_8);
  }

  public Map<String, String> headers() {
    return Wire.strings(info.at("/job/headers"));
  }

  public String group() {
    return info.at("/job/group").asText();
  }

  public String batch() {
    return info.at("/job/batch").asText();
  }

  public String key() {
    return info.at("/job/key").asText();
  }

  @Override
  public String toString() {
    return "job " + number() + " of " + info.at("/job/queue").asText() + ", " + status();
  }

  /** Whether it waits for a delay, a snooze or a backoff to end. */
  boolean isPostponed() {
    return status() == Status.DELAYED || status() == Status.RETRYING;
  }

  long millisLeft() {
    return info.path("left_ms").asLong();
  }
}
