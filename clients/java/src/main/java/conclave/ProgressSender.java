package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Saves the progress of a session's jobs. A handler may set it far more often than the cluster
 * should write: an export that sets it after each of 50,000 rows must not make 50,000 calls.
 *
 * <p>So a change only marks its job. A second later, the latest values of all marked jobs are sent,
 * one request at a time. A thread runs only while there are marked jobs.
 */
final class ProgressSender {
  /** Readers ask about this often, and a crash repeats about this much work. */
  private static final long PAUSE = 1_000;

  /** Escaping can triple a value, and nginx by default rejects a request of more than 1 MiB. */
  private static final int JOBS_PER_REQUEST = 300;

  private final Session session;
  private final Set<Job> changed = new LinkedHashSet<>();
  private final Set<String> warned = ConcurrentHashMap.newKeySet();
  private boolean isRunning;

  ProgressSender(Session session) {
    this.session = session;
  }

  /** Notes that the job has a new value. It does not wait. */
  void add(Job job) {
    mark(List.of(job));
  }

  /** Call it for the response to any request that had progress. */
  void noteDropped(JsonNode response) {
    JsonNode first = response.at("/progress_dropped/0/number");
    if (!first.isMissingNode()) {
      warnOnce(
          "dropped",
          "the cluster has no space for the progress of job %s, which keeps its previous value"
              .formatted(first.asText()));
    }
  }

  private synchronized void mark(List<Job> jobs) {
    changed.addAll(jobs);
    if (!isRunning) {
      Background.run(() -> Background.insist(this::sendWhileChanged));
      isRunning = true;
    }
  }

  private void sendWhileChanged() throws InterruptedException {
    do {
      Time.await(session.ended, PAUSE);
      List<Job> due = marked();
      for (int from = 0; from < due.size(); from += JOBS_PER_REQUEST) {
        send(unmark(due.subList(from, Math.min(from + JOBS_PER_REQUEST, due.size()))));
      }
    } while (continues());
  }

  private synchronized List<Job> marked() {
    return List.copyOf(changed);
  }

  /** Returns those that still need an update. The report of any other has what it needs. */
  private List<Job> unmark(List<Job> jobs) {
    synchronized (this) {
      jobs.forEach(changed::remove);
    }
    return jobs.stream().filter(session.claims::isHeld).toList();
  }

  private synchronized boolean continues() {
    isRunning = !changed.isEmpty();
    return isRunning;
  }

  /** Stale claims in the response mean nothing, since a job's own report may have come first. */
  private void send(List<Job> jobs) throws InterruptedException {
    if (jobs.isEmpty()) {
      return;
    }
    try {
      // With a request ID, a delayed copy of this request cannot overwrite a later value.
      var body = Wire.object("progress", Job.progressOf(jobs));
      noteDropped(session.ask("queue/finish", body, Transport.Kind.REPORT));
    } catch (ConclaveException e) {
      if (session.loss() == null) {
        mark(jobs);
        warnOnce(e.reason(), "failed to save the progress of jobs; retrying: " + e.getMessage());
      }
    }
  }

  private void warnOnce(String kind, String message) {
    if (warned.add(kind)) {
      Log.warn(message);
    }
  }
}
