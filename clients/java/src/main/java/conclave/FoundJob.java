package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.Map;

/** A job as a search saw it. */
public final class FoundJob extends JobStatus {
  /** Later versions may add statuses. */
  public enum Status {
    READY,
    /** Not yet due. */
    DELAYED,
    /** Behind others of its group, in a paused group, or held for a batch. */
    BLOCKED,
    /** Failed, and awaiting its next attempt. */
    RETRYING,
    CLAIMED,
    DEAD,
    /** Seen only while its key or its result is kept. */
    DONE,
    CANCELLED,
    /** A status that this client does not know. */
    UNKNOWN
  }

  FoundJob(JsonNode info) {
    super(info);
  }

  /** A {@linkplain JobFilter#finished finished} job has only the first 100 bytes. */
  public byte[] body() {
    return Wire.bytes(info.at("/job/body"));
  }

  /** The size of the whole body, in bytes. */
  public long bodySize() {
    return info.path("body_bytes").asLong();
  }

  /** The body as UTF-8. If it ends inside a character, that becomes U+FFFD. */
  public String text() {
    return new String(body(), UTF_8);
  }

  public Map<String, String> headers() {
    return Wire.strings(info.at("/job/headers"));
  }

  /** Empty if it has none. */
  public String batch() {
    return info.at("/job/batch").asText();
  }

  /** Whether it waits for a delay, a snooze or a backoff to end. */
  boolean isPostponed() {
    return status() == Status.DELAYED || status() == Status.RETRYING;
  }

  long millisLeft() {
    return info.path("left_ms").asLong();
  }
}
