package conclave;

/**
 * The lock or leadership is no longer held, or a guard failed. Stop the protected work. A write in
 * the block of a lost {@link Grant} throws it too.
 */
public final class LockLostException extends ConclaveException {
  private static final long serialVersionUID = 1;

  LockLostException(String message) {
    super("NOT_HOLDER", message);
  }
}
