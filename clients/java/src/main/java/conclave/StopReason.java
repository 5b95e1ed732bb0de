package conclave;

/** Why a handler was told to stop. Later versions may add reasons. */
public enum StopReason {
  /** The job was cancelled or deleted. */
  CANCELLED,
  /** The attempt has reached its timeout. */
  TIMED_OUT,
  /** The session was lost, or the claim ended in another way, or the client missed the cause. */
  LOST,
  /** The timeout of the worker's stop has passed. The job runs again without using an attempt. */
  SHUTDOWN;

  /** From the reason in a session's event about the end of a claim. */
  static StopReason ofClaimEnd(String reason) {
    return switch (reason) {
      case "CANCELLED" -> CANCELLED;
      case "TIMED_OUT" -> TIMED_OUT;
      default -> LOST;
    };
  }
}
