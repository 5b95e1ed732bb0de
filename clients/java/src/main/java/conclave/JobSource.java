package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;

/**
 * Claims jobs from the queues of a worker, for one thread at a time.
 *
 * <p>A take claims what it can from the first queue that it names, and then from the next, so a
 * backlog in the first would starve the others. To take turns, the list is reordered: if the last
 * job of a take from a, b, c and d came from b, the next take names c, d, a and b. Rotating by one
 * place instead would favour a busy queue that follows many empty ones.
 */
final class JobSource {
  /** The cluster's limit for one take. */
  private static final int QUEUES_MAX = 100;

  final Client client;

  /** The distinct names, as they were given. */
  private final List<String> queues;

  private final boolean isInOrder;

  /** The index of the queue that the next take names first. */
  private int first;

  private JobSource(Client client, List<String> queues, boolean isInOrder) {
    this.client = client;
    this.queues = queues;
    this.isInOrder = isInOrder;
  }

  static JobSource of(JobQueue queue) {
    return new JobSource(queue.client, List.of(queue.name), true);
  }

  /** Drops repeated names. */
  static JobSource of(Client client, List<String> queues, boolean isInOrder) {
    List<String> distinct = List.copyOf(new LinkedHashSet<>(queues));
    if (distinct.isEmpty() || distinct.size() > QUEUES_MAX) {
      throw new IllegalArgumentException("a worker needs 1 to 100 queues, not " + distinct.size());
    } else if (distinct.contains("")) {
      throw new IllegalArgumentException("a queue's name is empty");
    }
    return new JobSource(client, distinct, isInOrder);
  }

  /**
   * Waits for up to {@code count} jobs, and returns none after {@code limit} milliseconds. If it
   * fails or is interrupted, it leaves none claimed.
   */
  List<Job> take(int count, long limit) throws InterruptedException {
    Map<String, Object> body = Wire.object("queues", inTurn(), "max", count);
    Optional<List<Job>> taken =
        client.takes.run(Set.copyOf(queues), limit, wait -> send(body, wait));
    if (taken.isPresent() && !isInOrder) {
      Job last = taken.get().get(taken.get().size() - 1);
      first = queues.indexOf(last.queue()) + 1;
    }
    return taken.orElse(List.of());
  }

  @Override
  public String toString() {
    return String.join(", ", queues);
  }

  private List<String> inTurn() {
    var rotated = new ArrayList<>(queues);
    Collections.rotate(rotated, -first);
    return rotated;
  }

  private Optional<List<Job>> send(Map<String, Object> body, long wait)
      throws InterruptedException {
    Session session = client.session();
    try (var request = new Request(session)) {
      JsonNode response =
          request.await("queue/take", body, wait, () -> undoTake(session, request, body));
      List<Job> jobs = jobsOf(session, response);
      if (!jobs.isEmpty() && !response.at("/jobs/0").has("progress")) {
        // The cluster would reject some of their reports, which costs the session.
        Job.release(jobs);
        throw Wire.tooOld("the cluster has not finished its upgrade");
      }
      return jobs.isEmpty() ? Optional.empty() : Optional.of(jobs);
    }
  }

  private static void undoTake(Session session, Request request, Map<String, Object> body)
      throws InterruptedException {
    request.send("session/withdraw", Map::of, Transport.Kind.REPORT);
    try {
      // The take may have claimed jobs already, which only its response names.
      JsonNode response =
          request.send("queue/take", () -> Wire.with(body, "wait_ms", 0), Transport.Kind.REPORT);
      Job.release(jobsOf(session, response));
    } catch (ConclaveException e) {
      if (!e.is("CANCELLED")) {
        throw e;
      }
    }
  }

  private static List<Job> jobsOf(Session session, JsonNode taken) {
    var jobs = new ArrayList<Job>();
    taken.path("jobs").forEach(it -> jobs.add(new Job(session, it)));
    jobs.forEach(session.claims::add);
    return jobs;
  }
}
