package conclave;

import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;

/** A call failed. Match on the class or on {@link #reason}, never on the message. */
public class ConclaveException extends RuntimeException {
  private static final long serialVersionUID = 1;
  private static final Set<String> TRANSIENT =
      Set.of(
          "CANCELLED",
          "NO_SPACE",
          "PLACE_LOST",
          "TOO_MANY_JOBS",
          "TOO_MANY_LOCKS",
          "TOO_MANY_WAITS",
          "UNROUTED");

  private final String reason;
  final HashMap<String, String> metadata = new HashMap<>();
  boolean mayHaveApplied;

  /** The endpoint, if it has never served a call, and its rejection is not from Conclave. */
  transient Server wrongEndpoint;

  ConclaveException(String reason, String message) {
    super(message);
    this.reason = reason;
  }

  /** A stable name such as {@code QUEUE_FULL}; empty for a failure of the network or a proxy. */
  public String reason() {
    return reason;
  }

  /** If false, the call had no effect. */
  public boolean mayHaveApplied() {
    return mayHaveApplied;
  }

  /** The server's details, such as the {@code queue} that is full. */
  public Map<String, String> metadata() {
    return Map.copyOf(metadata);
  }

  boolean is(String... reasons) {
    return Arrays.asList(reasons).contains(reason);
  }

  /** Whether a worker or a leader loop tries again after it. */
  boolean isTransient() {
    return this instanceof UnavailableException
        || this instanceof SessionLostException
        || TRANSIENT.contains(reason);
  }
}
