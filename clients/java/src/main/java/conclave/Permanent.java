package conclave;

/** Throw it from a handler to make the job dead at once, since a retry cannot help. */
public final class Permanent extends RuntimeException {
  private static final long serialVersionUID = 1;

  /** The job's error is just the message. */
  public Permanent(String message) {
    super(message);
  }

  /** The job's error also has the place and the cause. */
  public Permanent(String message, Throwable cause) {
    super(message, cause);
  }
}
