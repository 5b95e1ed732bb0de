package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.Map;
import java.util.Objects;

/**
 * A timestamp below which nobody reads, so that a store knows which versions it may delete. It
 * never passes a pin or a hold, and only a restore lowers it.
 */
public final class SafePoint {
  private final Client client;
  private final String name;

  SafePoint(Client client, String name) {
    this.client = client;
    this.name = name;
  }

  /**
   * Begins a transaction at a fresh timestamp. Only a session's first one costs a write. The safe
   * point can pass a transaction within about ten seconds after it is closed.
   */
  public Pin pin() throws InterruptedException {
    return client.session().pins.begin(name);
  }

  /**
   * Keeps the safe point from passing a timestamp, even after this program has ended. Repeat it to
   * renew or move the hold.
   *
   * @param ttl from a second to 365 days
   * @throws ConclaveException with {@code TIMESTAMP_TOO_OLD} if the safe point has passed it
   */
  public void hold(String id, long at, Duration ttl) throws InterruptedException {
    if (at <= 0) {
      throw new IllegalArgumentException("the timestamp must be positive, not " + at);
    }
    changeHold("safe_point/hold", id, Wire.object("at", at, "ttl_ms", Time.millis(ttl)));
  }

  /** Ends a hold, and returns whether it existed. */
  public boolean release(String id) throws InterruptedException {
    return changeHold("safe_point/release", id, Map.of()).path("released").asBoolean();
  }

  /**
   * Raises the safe point to a fresh timestamp minus {@code keep}, or to the oldest pin or hold if
   * that is lower, and returns it. The store must keep reads at or above it valid.
   */
  public long advance(Duration keep) throws InterruptedException {
    var body = Wire.object("name", name, "keep_ms", Time.millis(keep));
    return client.transport.call("safe_point/advance", body).path("safe_point").asLong();
  }

  /** The safe point, which is 0 for a new name. Linearizable. */
  public long get() throws InterruptedException {
    return client
        .transport
        .call("safe_point/show", Wire.object("name", name))
        .at("/info/safe_point")
        .asLong();
  }

  private JsonNode changeHold(String method, String id, Map<String, Object> fields)
      throws InterruptedException {
    var body = Wire.with(fields, "name", name, "id", Objects.requireNonNull(id, "id"));
    return client.session().ask(method, body, Transport.Kind.ORDINARY);
  }
}
