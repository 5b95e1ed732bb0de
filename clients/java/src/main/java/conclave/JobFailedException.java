package conclave;

/**
 * A job has no result: {@code DEAD}, {@code CANCELLED}, {@code NOT_FOUND} or {@code
 * RESULT_DROPPED}.
 */
public final class JobFailedException extends ConclaveException {
  private static final long serialVersionUID = 1;

  JobFailedException(String reason, String message) {
    super(reason, message);
  }
}
