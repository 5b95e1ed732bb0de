package conclave;

/**
 * What had become of a batch's jobs when it stopped holding a job.
 *
 * @param dead above zero only for a job with {@link NewJob#evenIfFailed}
 * @param cancelled cancelled or purged
 */
public record BatchOutcome(long done, long dead, long cancelled) {}
