package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * A test cannot wait for delays and backoffs. So whenever no job is ready, a drain skips ahead to
 * the one that is due next. It counts the time that it has skipped, to keep the order of
 * production: a job that always snoozes for an hour runs 24 times before one with a delay of a day.
 */
final class Drain {
  /** How long a queue's limits may hold ready jobs back. Any rate per second allows one by then. */
  private static final long LIMIT_WAIT = 2_000;

  private final JobQueue queue;
  private final Worker worker;
  private final int maxAttempts;
  private final List<Throwable> errors = new ArrayList<>();
  private int attempts, completed;
  private long skippedMillis;

  /** For each waiting job's number, the time that had been skipped when its wait began. */
  private final Map<Long, Long> postponedAt = new HashMap<>();

  Drain(JobQueue queue, int maxAttempts, Worker.Handler handler) {
    this.queue = queue;
    this.maxAttempts = maxAttempts;
    worker = queue.worker(1, handler);
  }

  Drained run() throws InterruptedException {
    while (runReady()) {
      // A job may have become due by itself just before the search.
      if (!skipToNext() && new QueueStats(queue.info()).ready() == 0) {
        break;
      }
    }
    return new Drained(completed, errors);
  }

  /** Returns false if no job is postponed. */
  private boolean skipToNext() throws InterruptedException {
    var all = queue.find(new JobFilter(), Integer.MAX_VALUE);
    var jobs = all.stream().filter(FoundJob::isPostponed).toList();
    if (jobs.isEmpty()) {
      return false;
    }
    jobs.forEach(job -> postponedAt.putIfAbsent(job.number(), skippedMillis));
    FoundJob next = Collections.min(jobs, Comparator.comparingLong(this::dueMillis));
    skippedMillis = Math.max(skippedMillis, dueMillis(next));
    makeDue(next.number());
    return true;
  }

  private long dueMillis(FoundJob job) {
    return postponedAt.get(job.number()) + job.millisLeft();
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
    postponedAt.remove(job.number());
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
