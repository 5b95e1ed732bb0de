package conclave;

import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.LongSupplier;

/**
 * Runs a job by itself if it may be what crashes its workers, so that no other shares its fate. For
 * a worker's claiming thread, whose interrupt ends every wait.
 */
final class Isolation {
  /** A job that has run for this long delays no suspect. */
  static final long DRAIN_MAX = 60_000;

  /** A suspect may hang, or wait for another job. */
  static final long ALONE_MAX = 600_000;

  /**
   * How long attempts that are not the last are isolated, and how long they then are not. An outage
   * makes every job a suspect, and one at a time they could take hours.
   */
  static final long EARLY_MAX = 120_000, EARLY_PAUSE = 1_200_000;

  private record Run(long start, CompletableFuture<?> over) {}

  private final Map<Job, Run> running = new ConcurrentHashMap<>();
  private final LongSupplier clock;
  private Job alone;
  private long aloneEnd;
  private long earlyEnd = -Time.FOREVER;

  Isolation(LongSupplier clock) {
    this.clock = clock;
  }

  /** The future is done once the job is reported, or its handler is given up on. */
  void track(Job job, CompletableFuture<?> over) {
    running.put(job, new Run(clock.getAsLong(), over));
    over.thenRun(() -> running.remove(job));
  }

  /** Waits while a suspect runs, and returns how many jobs to take for so many free slots. */
  int awaitTurn(int free) throws InterruptedException {
    if (alone == null) {
      return free;
    }
    Run run = running.get(alone);
    if (run != null) {
      await(run, aloneEnd);
    }
    // The next one is probably a suspect too.
    return 1;
  }

  /** Leaves those jobs of a take that may start now, and gives back the others. */
  void admit(Collection<Job> taken) throws InterruptedException {
    alone = null;
    for (Job job : taken) {
      if (job.isSuspect()) {
        long end = endOfIsolation(job);
        if (end > clock.getAsLong()) {
          isolate(job, taken, end);
          return;
        }
      }
    }
  }

  private long endOfIsolation(Job suspect) {
    long now = clock.getAsLong();
    if (suspect.isLastAttempt()) {
      return now + ALONE_MAX;
    } else if (now >= earlyEnd + EARLY_PAUSE) {
      earlyEnd = now + EARLY_MAX;
    }
    return earlyEnd;
  }

  private void isolate(Job suspect, Collection<Job> taken, long end) throws InterruptedException {
    List<Run> recent = running.values().stream().filter(this::delaysSuspects).toList();
    if (!recent.isEmpty()) {
      // While the suspect waited here, a running job could cost it its last attempt.
      Time.await(giveBack(taken, null), Time.FOREVER);
      for (Run run : recent) {
        await(run, Math.min(run.start + DRAIN_MAX, end));
      }
      return;
    }
    try {
      Time.await(giveBack(taken, suspect), Time.FOREVER);
    } catch (InterruptedException e) {
      giveBack(taken, null);
      throw e;
    }
    if (suspect.session.loss() != null) {
      taken.clear();
      return;
    }
    alone = suspect;
    aloneEnd = end;
    Log.warn(suspect + " runs by itself, since its previous worker was lost");
  }

  private boolean delaysSuspects(Run run) {
    return !run.over.isDone() && clock.getAsLong() < run.start + DRAIN_MAX;
  }

  private void await(Run run, long end) throws InterruptedException {
    Time.await(run.over, end - clock.getAsLong());
  }

  /** Removes all jobs but {@code kept}, which may be null. A cleanup outlasts an interrupt. */
  private static CompletableFuture<Void> giveBack(Collection<Job> taken, Job kept) {
    List<Job> jobs = taken.stream().filter(it -> it != kept).toList();
    if (jobs.isEmpty()) {
      return CompletableFuture.completedFuture(null);
    }
    var done = jobs.get(0).session.cleanUp(Background.THREADS, () -> Job.snooze(jobs, 0));
    taken.removeIf(it -> it != kept);
    return done;
  }
}
