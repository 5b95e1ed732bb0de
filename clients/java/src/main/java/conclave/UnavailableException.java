package conclave;

/** No server responded in time, or the cluster has no leader. The message has the last cause. */
public final class UnavailableException extends ConclaveException {
  private static final long serialVersionUID = 1;

  UnavailableException(String reason, String message, boolean mayHaveApplied) {
    super(reason, message);
    this.mayHaveApplied = mayHaveApplied;
  }
}
