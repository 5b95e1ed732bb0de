package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;

/**
 * A test cannot wait for delays and backoffs. So a drain works in rounds: it runs the ready jobs,
 * and then makes each postponed one due, earliest first. A job that is postponed during a round
 * waits for the next, so one that keeps snoozing cannot starve another that it waits for.
 */
final class Drain {
  /** How long a queue's limits may hold ready jobs back. Any rate per second allows one by then. */
  private static final long LIMIT_WAIT = 2_000;

  private final JobQueue queue;
  private final Worker worker;
  private final int maxAttempts;
  private final List<Throwable> errors = new ArrayList<>();
  private int attempts, completed;

  Drain(JobQueue queue, int maxAttempts, Worker.Handler handler) {
    this.queue = queue;
    this.maxAttempts = maxAttempts;
    worker = queue.worker(1, handler);
  }

  Drained run() throws InterruptedException {
    boolean mayRunMore = runReady();
    while (mayRunMore) {
      mayRunMore = runRound();
    }
    return new Drained(completed, errors);
  }

  /** Returns whether it has run a job, and the queue still delivers. */
  private boolean runRound() throws InterruptedException {
    int before = attempts;
    for (FoundJob job : postponed()) {
      makeDue(job.number());
      if (!runReady()) {
        return false;
      }
    }
    if (attempts > before) {
      return true;
    }
    // A job may have become due by itself just before the search.
    return runReady() && attempts > before;
  }

  /** Returns false if the queue has stopped delivering. */
  private boolean runReady() throws InterruptedException {
    while (true) {
      JsonNode info = queue.info();
      if (info.at("/settings/paused").asBoolean()) {
        return false;
      } else if (new QueueStats(info).ready() == 0) {
        return true;
      }
      List<Job> taken = queue.take(1, LIMIT_WAIT);
      if (taken.isEmpty()) {
        return false;
      }
      attempt(taken.get(0));
    }
  }

  private List<FoundJob> postponed() throws InterruptedException {
    return queue.find(new JobFilter(), Integer.MAX_VALUE).stream()
        .filter(FoundJob::isPostponed)
        .sorted(Comparator.comparingLong(FoundJob::millisLeft))
        .toList();
  }

  /** The job may have died since the search, and rescheduling would then revive it. */
  private void makeDue(long number) throws InterruptedException {
    Transport transport = queue.client.transport;
    var only = Wire.object("queue", queue.name, "after", number - 1, "up_to", number);
    if (new FoundJob(transport.call("queue/find", only).at("/jobs/0")).isPostponed()) {
      transport.call("queue/reschedule", Wire.object("numbers", List.of(number)));
    }
  }

  private void attempt(Job job) throws InterruptedException {
    if (attempts++ == maxAttempts) {
      Job.release(List.of(job));
      throw new IllegalStateException(
          "the queue %s is not drained after %d attempts (%d completed, %d failed); job %d may keep snoozing, failing or enqueuing others"
              .formatted(queue.name, maxAttempts, completed, errors.size(), job.number()),
          errors.isEmpty() ? null : errors.get(errors.size() - 1));
    }
    worker.runOnly(job);
    if (job.failure != null) {
      errors.add(job.failure);
    } else if (job.isCompleted) {
      completed++;
    } else if (!job.isSnoozed) {
      errors.add(job.staleError());
    }
  }
}
