package conclave;

/** A job has not finished within the time that its caller would wait. The job is not affected. */
public final class WaitTimeoutException extends ConclaveException {
  private static final long serialVersionUID = 1;

  WaitTimeoutException(String message) {
    super("WAIT_TIMED_OUT", message);
  }
}
