package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.ToLongFunction;

/**
 * A test cannot wait for delays, backoffs and pauses. So whenever no job is ready, a drain skips
 * the wait that ends next. It counts the time that it has skipped, to keep the order of production:
 * a job that always snoozes for an hour runs 24 times before one with a delay of a day.
 */
final class Drain {
  /** How long a queue's limits may hold ready jobs back. Any rate per second allows one by then. */
  private static final long LIMIT_WAIT = 2_000;

  /** The delay of a job, or the pause of a group. The other component is 0 or empty. */
  private record Wait(long job, String group) {
    static Wait ofJob(long number) {
      return new Wait(number, "");
    }

    static Wait ofGroup(String name) {
      return new Wait(0, name);
    }
  }

  private final JobQueue queue;
  private final Worker worker;
  private final int maxAttempts;
  private final List<Throwable> errors = new ArrayList<>();
  private int attempts, completed, failed;
  private long skippedMillis;

  /** For each wait, the time that had been skipped when it began. */
  private final Map<Wait, Long> postponedAt = new HashMap<>();

  Drain(JobQueue queue, int maxAttempts, Worker.Handler handler) {
    this.queue = queue;
    this.maxAttempts = maxAttempts;
    worker = queue.worker(1, handler);
  }

  Drained run() throws InterruptedException {
    boolean continues = true;
    while (continues) {
      continues = step();
    }
    // No attempt explains these, such as the waiter of a cancelled batch.
    for (FoundJob job : queue.find(new JobFilter().dead(), Integer.MAX_VALUE)) {
      if (job.attempts() == 0) {
        String message = "job " + job.number() + " is dead without having run: " + job.error();
        errors.add(new JobFailedException("DEAD", message));
      }
    }
    return new Drained(completed, failed, errors);
  }

  /** Runs one job, or skips one wait. Returns false if it can do neither. */
  private boolean step() throws InterruptedException {
    JsonNode info = queue.info();
    var stats = new QueueStats(info);
    if (new QueueSettings(info).paused()) {
      return false;
    } else if (stats.ready() > stats.rateLimitedGroups()) {
      return runOne();
    }
    List<FoundJob> jobs = queue.find(new JobFilter(), Integer.MAX_VALUE);
    return jobs.stream().anyMatch(Drain::canStartSoon) ? runOne() : skipFirst(waitsOf(jobs));
  }

  /** Passes over a group with a slow rate, which must not end the drain of the others. */
  private static boolean canStartSoon(FoundJob job) {
    Duration left = job.groupInfo().flatMap(GroupInfo::timeLeft).orElse(Duration.ZERO);
    return job.status() == FoundJob.Status.READY && left.toMillis() <= LIMIT_WAIT;
  }

  /** The waits that can be skipped, with the milliseconds that are left of each. */
  private static Map<Wait, Long> waitsOf(List<FoundJob> jobs) {
    var waits = new LinkedHashMap<Wait, Long>();
    for (FoundJob job : jobs) {
      Optional<GroupInfo> paused = job.groupInfo().filter(GroupInfo::isPaused);
      Optional<Duration> pauseLeft = paused.flatMap(GroupInfo::timeLeft);
      // A job whose group is paused until a resume keeps its delay, as in a paused queue.
      if (job.isPostponed() && (paused.isEmpty() || pauseLeft.isPresent())) {
        waits.put(Wait.ofJob(job.number()), job.millisLeft());
      }
      pauseLeft.ifPresent(left -> waits.put(Wait.ofGroup(job.group()), left.toMillis()));
    }
    return waits;
  }

  /** Ends the wait that would end first. Returns false if there is none. */
  private boolean skipFirst(Map<Wait, Long> millisLeft) throws InterruptedException {
    if (millisLeft.isEmpty()) {
      return false;
    }
    millisLeft.keySet().forEach(wait -> postponedAt.putIfAbsent(wait, skippedMillis));
    ToLongFunction<Wait> dueMillis = wait -> postponedAt.get(wait) + millisLeft.get(wait);
    Wait first = Collections.min(millisLeft.keySet(), Comparator.comparingLong(dueMillis));
    skippedMillis = Math.max(skippedMillis, dueMillis.applyAsLong(first));
    if (first.group().isEmpty()) {
      makeDue(first.job());
    } else {
      queue.resumeGroup(first.group());
    }
    return true;
  }

  /** Returns false if a limit holds the ready jobs back. */
  private boolean runOne() throws InterruptedException {
    List<Job> taken = JobSource.of(queue).take(1, LIMIT_WAIT);
    if (taken.isEmpty()) {
      return false;
    }
    attempt(taken.get(0));
    return true;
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
              .formatted(queue.name, maxAttempts, completed, failed, job.number()),
          errors.isEmpty() ? null : errors.get(errors.size() - 1));
    }
    postponedAt.remove(Wait.ofJob(job.number()));
    postponedAt.remove(Wait.ofGroup(job.group()));
    worker.runOnly(job);
    if (job.failure != null) {
      failed++;
      errors.add(job.failure);
    } else if (job.isCompleted) {
      completed++;
    } else if (!job.isSnoozed) {
      failed++;
      errors.add(job.staleError());
    }
    if (job.hasLostResult()) {
      String cause = " was dropped, since it is too large or would not survive JSON";
      errors.add(new JobFailedException("RESULT_DROPPED", "the result of " + job + cause));
    }
  }
}
