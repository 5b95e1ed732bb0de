package conclave;

/**
 * A job names a task or an argument that this worker does not know.
 *
 * <p>During a rolling deployment, an old worker may get a job that only a new one can run. With a
 * backoff of a few seconds, the job could use up its attempts before the deployment ends. So the
 * attempt fails, and the retry waits for at least a minute.
 */
final class UnknownName extends RuntimeException {
  private static final long serialVersionUID = 1;
  private static final long DELAY = 60_000;

  /** The default backoff doubles from a second, so it is 32 s after this attempt, and then 64 s. */
  private static final int LAST_SHORT_BACKOFF = 6;

  UnknownName(String message) {
    super(message);
  }

  /** The milliseconds until the retry of this attempt, or null for the queue's backoff. */
  static Long delayAfter(int attempt) {
    return attempt <= LAST_SHORT_BACKOFF ? DELAY : null;
  }
}
