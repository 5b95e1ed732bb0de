package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.List;

/** A member of {@link Slots}, at the time of the listing. */
public final class SlotMember {
  private final JsonNode fields;

  SlotMember(JsonNode fields) {
    this.fields = fields;
  }

  /** The value with which it joined. */
  public String value() {
    return new String(Wire.bytes(fields.path("value")), UTF_8);
  }

  public long sessionId() {
    return fields.path("session_id").asLong();
  }

  public String sessionName() {
    return fields.path("session_name").asText();
  }

  /** The indexes of its slots, ascending. */
  public List<Integer> slots() {
    return indexes("slots");
  }

  /** Those of its slots that it has been asked to give up. */
  public List<Integer> steppingDown() {
    return indexes("stepping_down");
  }

  /** Whether it is about to leave. */
  public boolean isDraining() {
    return fields.path("draining").asBoolean();
  }

  /** Whether its value is drained; see {@link Slots#drain}. */
  public boolean isDrained() {
    return fields.path("drained").asBoolean();
  }

  /** For how much longer new slots avoid it because it has failed; zero if it is not benched. */
  public Duration benched() {
    return Duration.ofMillis(fields.path("benched_ms").asLong());
  }

  /** Why it is benched, as text for people; empty if it is not. */
  public String benchReason() {
    return fields.path("bench_reason").asText();
  }

  @Override
  public String toString() {
    return value() + " with the slots " + slots();
  }

  private List<Integer> indexes(String field) {
    return Wire.longs(fields.path(field)).stream().map(Long::intValue).toList();
  }
}
