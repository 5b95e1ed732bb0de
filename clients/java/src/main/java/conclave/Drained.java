package conclave;

import java.util.List;

/** How the attempts of a {@link Testing#drain} ended. A snooze is neither completed nor failed. */
public final class Drained {
  private final int completed, failed;
  private final List<Throwable> errors;

  Drained(int completed, int failed, List<Throwable> errors) {
    this.completed = completed;
    this.failed = failed;
    this.errors = List.copyOf(errors);
  }

  public int completed() {
    return completed;
  }

  public int failed() {
    return failed;
  }

  /**
   * For each failed attempt in order, what its handler threw, including a failed assertion. It is a
   * {@link ConclaveException} if the cluster rejected the completion, or the claim ended early.
   * There is also a {@link JobFailedException} for a dropped result that should have been kept, and
   * for each job that is dead without having run.
   */
  public List<Throwable> errors() {
    return errors;
  }

  @Override
  public String toString() {
    return "%d completed, %d failed: %s".formatted(completed, failed(), errors);
  }
}
