package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.Optional;

/**
 * A job of one queue, by its number.
 *
 * <p>Numbers often come from outside, as in {@code GET /exports/1473}, and all queues share them.
 * So here the number of another queue's job looks like a job that is gone. If tenants share the
 * queue, also check the owner, such as {@link JobStatus#group}.
 */
public final class JobRef {
  private final JobQueue queue;
  private final long number;

  JobRef(JobQueue queue, long number) {
    this.queue = queue;
    this.number = number;
  }

  public long number() {
    return number;
  }

  /**
   * The job as it is now, or nothing if it is gone, is in another queue, or may not be read by this
   * user. A done or cancelled job is gone at once, unless it has {@link NewJob#keepResult}, as
   * tasks do. Linearizable.
   */
  public Optional<JobStatus> status() throws InterruptedException {
    if (number <= 0) {
      // No job has such a number, and 0 would ask for a list.
      return Optional.empty();
    }
    try {
      var body = Wire.object("number", number, "body_bytes_max", 1);
      JsonNode info = queue.client.transport.call("queue/show", body).at("/jobs/0");
      boolean isOwn = queue.name.equals(info.at("/job/queue").textValue());
      return isOwn ? Optional.of(new JobStatus(info)) : Optional.empty();
    } catch (ConclaveException e) {
      if (!e.is("PERMISSION_DENIED")) {
        throw e;
      }
      return Optional.empty();
    }
  }

  /**
   * Like {@link JobQueue#result(long)}.
   *
   * @throws JobFailedException if it has none; with {@code NOT_FOUND} if it has no {@link #status}
   */
  public byte[] result() throws InterruptedException {
    return awaitResult(Time.FOREVER);
  }

  /** Like {@link #result()}, for a limited time, as in {@link JobQueue#result(long, Duration)}. */
  public byte[] result(Duration wait) throws InterruptedException {
    return awaitResult(Time.millis(wait));
  }

  /** Like {@link JobQueue#tryCancel}, and also returns false if it has no {@link #status}. */
  public boolean cancel() throws InterruptedException {
    // A job never changes its queue, so there is no race between the two calls.
    return status().isPresent() && queue.tryCancel(number);
  }

  @Override
  public String toString() {
    return "job " + number + " of " + queue.name;
  }

  private byte[] awaitResult(long wait) throws InterruptedException {
    long end = Time.now() + wait;
    if (!exists(end)) {
      throw JobQueue.notFound(number);
    }
    return queue.awaitResult(number, Math.max(end - Time.now(), 0));
  }

  /** Outlasts outages until that time, as the wait for a result does. */
  private boolean exists(long end) throws InterruptedException {
    while (true) {
      try {
        return status().isPresent();
      } catch (UnavailableException e) {
        if (Time.isOverdue() || Time.now() >= end) {
          throw e;
        }
      }
    }
  }
}
