package conclave;

import java.util.List;

/**
 * The outcome of {@link JobQueue#redriveMatching}.
 *
 * @param count how many jobs run again
 * @param skipped the numbers of the other matches: another job has their key, or they are no longer
 *     dead
 */
public record Redriven(long count, List<Long> skipped) {}
