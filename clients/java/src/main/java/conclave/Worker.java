package conclave;

import static java.lang.System.Logger.Level.WARNING;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/** Claims jobs, runs a handler for each on a thread of its own, and reports how it ended. */
public final class Worker {
  /** How long a handler has to end after an interrupt. */
  private static final long GRACE = 1_000;

  /** How long a job waits for space, and then makes way for others, which may free some. */
  private static final long SPACE_WAIT = 30_000;

  /** How many handlers may run beyond that without counting towards the concurrency. */
  private static final int STRAGGLERS_MAX = 64;

  /**
   * Returning completes the job. Whatever it throws fails the attempt, except for {@link Permanent}
   * and {@link Snooze}. It is interrupted if the job {@linkplain Job#isCancelled is cancelled}, and
   * its outcome is then ignored. A job may run more than once.
   */
  @FunctionalInterface
  public interface Handler {
    void handle(Job job) throws Exception;
  }

  private final JobQueue queue;
  private final Handler handler;
  private final int concurrency;
  private final Semaphore slots;
  private final Semaphore stragglers = new Semaphore(STRAGGLERS_MAX);
  private final Claims claims;
  private final AtomicBoolean hasRun = new AtomicBoolean();
  private final Interruption claiming = new Interruption();

  /** Done once the timeout of a stop has passed. */
  private final CompletableFuture<Void> overdue = new CompletableFuture<>();

  private final CompletableFuture<Void> returned = new CompletableFuture<>();

  Worker(JobQueue queue, int concurrency, Handler handler) {
    if (concurrency < 1 || concurrency > 1000) {
      throw new IllegalArgumentException("the concurrency must be between 1 and 1,000");
    }
    this.queue = queue;
    this.handler = handler;
    this.concurrency = concurrency;
    slots = new Semaphore(concurrency);
    claims = new Claims(queue.client.waits);
  }

  /**
   * Works until it is stopped, and outlasts outages. An interrupt is a {@link #stop} with a timeout
   * of zero. A worker runs once.
   *
   * @throws ConclaveException if the cluster rejects it for good, or the client is closed
   */
  public void run() throws InterruptedException {
    if (hasRun.getAndSet(true)) {
      throw new IllegalStateException("the worker has run before");
    }
    var watching = Background.run(claims::watch);
    var working =
        Background.call(
            () -> {
              try {
                Throwable failure = claiming.run(this::claim);
                finish();
                return failure;
              } finally {
                watching.cancel(true);
                returned.complete(null);
              }
            });
    try {
      Time.await(working, Time.FOREVER);
    } finally {
      if (!working.isDone()) {
        requestStop(0);
      }
      working.join();
    }
    if (working.join() instanceof RuntimeException e) {
      throw e;
    } else if (working.join() instanceof Error e) {
      throw e;
    }
  }

  /**
   * Takes no more jobs, and waits for the running ones. After the timeout it interrupts their
   * handlers, and returns within two seconds, even without a server. Whether such a handler then
   * returns or throws, its job is given back without using an attempt.
   */
  public void stop(Duration timeout) throws InterruptedException {
    requestStop(Time.millis(timeout));
    if (hasRun.get()) {
      Time.await(returned, Time.FOREVER);
    }
  }

  private void requestStop(long timeout) {
    claiming.request();
    overdue.completeOnTimeout(null, timeout, TimeUnit.MILLISECONDS);
  }

  private void claim() throws InterruptedException {
    while (!claiming.isRequested()) {
      slots.acquire();
      int free = 1 + slots.drainPermits();
      try {
        for (Job job : queue.take(free)) {
          start(job);
          free--;
        }
      } catch (ConclaveException e) {
        if (!queue.client.outlasts(e)) {
          throw e;
        }
        Background.LOG.log(
            WARNING, "failed to claim jobs of " + queue.name + "; retrying: " + e.getMessage());
        Thread.sleep(Client.RETRY_PAUSE);
      } finally {
        slots.release(free);
      }
    }
  }

  private void finish() throws InterruptedException {
    var idle = Background.run(() -> slots.acquire(concurrency));
    Time.await(CompletableFuture.anyOf(idle, overdue), Time.FOREVER);
    claims.running.forEach(it -> it.interruption.request());
    Time.await(idle, 2 * GRACE);
    idle.cancel(true);
    claims.running.forEach(
        it -> Background.LOG.log(WARNING, "the handler of " + it + " outlasts the stop"));
  }

  private void start(Job job) {
    claims.running.add(job);
    var done = Background.run(() -> process(job));
    var vacated = new CompletableFuture<Void>();
    vacated.thenRun(slots::release);
    done.whenComplete((value, e) -> vacated.complete(null));
    job.lost.thenRun(
        () ->
            Background.run(
                () -> {
                  job.interruption.request();
                  if (Time.await(done, GRACE) || !claims.running.remove(job)) {
                    return;
                  }
                  Background.LOG.log(
                      WARNING,
                      "the handler of " + job + " still runs, although its claim has ended");
                  stragglers.acquire();
                  vacated.complete(null);
                  done.whenComplete((value, e) -> stragglers.release());
                }));
  }

  private void process(Job job) throws InterruptedException {
    Throwable failure = job.interruption.run(() -> handler.handle(job));
    claims.running.remove(job);
    try {
      report(job, failure);
    } catch (ConclaveException e) {
      Background.LOG.log(WARNING, "failed to report " + job + ": " + e.getMessage());
      job.session.abandon(e);
    }
  }

  private void report(Job job, Throwable failure) throws InterruptedException {
    if (job.lost.isDone()) {
      Background.LOG.log(WARNING, job + " was cancelled, or its claim was lost");
    } else if (job.isCancelled()) {
      // Handlers commonly catch an interrupt and return, so a return does not mean success here.
      job.snooze(0);
    } else if (failure instanceof Permanent) {
      Background.LOG.log(WARNING, job + " failed permanently: " + failure.getMessage());
      job.fail(String.valueOf(failure.getMessage()), true);
    } else if (failure != null && !(failure instanceof Snooze)) {
      Background.LOG.log(WARNING, job + " failed", failure);
      job.fail(failure.toString(), false);
    } else {
      try {
        if (failure instanceof Snooze snooze) {
          job.snooze(snooze.millis);
        } else {
          complete(job);
        }
      } catch (ConclaveException e) {
        report(job, e);
      }
    }
  }

  /** Gives the job back if its follow-up jobs find no space in time, or before a stop. */
  private void complete(Job job) throws InterruptedException {
    for (int tries = 1; tries * Client.RETRY_PAUSE <= SPACE_WAIT; tries++) {
      try {
        job.complete();
        return;
      } catch (ConclaveException e) {
        if (!e.is("QUEUE_FULL") || !"shared_space".equals(e.metadata.get("cause"))) {
          throw e;
        } else if (tries == 1) {
          Background.LOG.log(WARNING, job + " is waiting for space: " + e.getMessage());
        }
      }
      if (claiming.isRequested()) {
        break;
      }
      Thread.sleep(Client.RETRY_PAUSE);
    }
    job.snooze(claiming.isRequested() ? 0 : SPACE_WAIT);
  }
}
