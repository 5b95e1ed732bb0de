package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.function.Predicate;

/**
 * A job of one queue, by its number.
 *
 * <p>Numbers often come from outside, as in {@code GET /exports/1473}, and all queues share them.
 * So here the number of another queue's job looks like a job that is gone. If tenants share the
 * queue, also check the owner, such as {@link JobStatus#group}.
 */
public final class JobRef {
  /** Enough for the name of a task. */
  private static final int BODY_BYTES_READ = 512;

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
    return show().map(JobStatus::new);
  }

  /**
   * Waits until the job is done, through its attempts and outages. It needs no {@link
   * NewJob#keepResult}, but without that, a job that has ended before the call is gone.
   *
   * @throws JobFailedException if it is dead or cancelled; with {@code NOT_FOUND} if it has no
   *     {@link #status}
   */
  public void await() throws InterruptedException {
    awaitEnd(Time.FOREVER, body -> true).check();
  }

  /**
   * Like {@link #await()}, for a limited time, which may be zero.
   *
   * @throws WaitTimeoutException if the job has not finished by then
   * @throws UnavailableException if the cluster does not respond within the client's further
   *     timeout
   */
  public void await(Duration wait) throws InterruptedException {
    awaitEnd(Time.millis(wait), body -> true).check();
  }

  /**
   * Like {@link #await()}, and returns the result.
   *
   * @throws JobFailedException also with {@code RESULT_DROPPED} if the result is lost, as it is
   *     unless the job or its queue has {@link NewJob#keepResult}
   */
  public byte[] result() throws InterruptedException {
    return awaitEnd(Time.FOREVER, body -> true).result();
  }

  /** Like {@link #result()}, for a limited time, as in {@link #await(Duration)}. */
  public byte[] result(Duration wait) throws InterruptedException {
    return awaitEnd(Time.millis(wait), body -> true).result();
  }

  /**
   * Deletes the job. If it is running, its handler is interrupted. A job that is done keeps its key
   * and its result.
   *
   * @return false if the job is done or has no {@link #status}. It is also gone if this call has
   *     deleted it, lost the response and tried again.
   */
  public boolean cancel() throws InterruptedException {
    Transport transport = queue.client.transport;
    Blocks.checkWrite(transport);
    var body = Wire.object("numbers", List.of(number));
    // A job never changes its queue, so there is no race between the two calls.
    return show().isPresent() && !transport.call("queue/cancel", body).path("numbers").isEmpty();
  }

  @Override
  public String toString() {
    return "job " + number + " of " + queue.name;
  }

  /** A job is not found unless the start of its body passes the test. */
  JobEnd awaitEnd(long wait, Predicate<byte[]> isMeant) throws InterruptedException {
    long end = Time.now() + wait;
    if (showUntil(end).map(it -> Wire.bytes(it.at("/job/body"))).filter(isMeant).isEmpty()) {
      throw JobEnd.notFound(number);
    }
    return JobEnd.await(queue.client, number, Math.max(end - Time.now(), 0));
  }

  Optional<JsonNode> show() throws InterruptedException {
    if (number <= 0) {
      // No job has such a number, and 0 would ask for a list.
      return Optional.empty();
    }
    try {
      var body = Wire.object("number", number, "body_bytes_max", BODY_BYTES_READ);
      return Optional.of(queue.client.transport.call("queue/show", body).at("/jobs/0"))
          .filter(it -> queue.name.equals(it.at("/job/queue").textValue()));
    } catch (ConclaveException e) {
      if (!e.is("PERMISSION_DENIED")) {
        throw e;
      }
      return Optional.empty();
    }
  }

  /** Outlasts outages until that time, as the wait for the end does. */
  private Optional<JsonNode> showUntil(long end) throws InterruptedException {
    while (true) {
      try {
        return show();
      } catch (UnavailableException e) {
        if (Time.isOverdue() || Time.now() >= end) {
          throw e;
        }
      }
    }
  }
}
