package conclave;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;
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
   * and {@link Snooze}. It is interrupted once the job has a {@link Job#stopReason}, and its
   * outcome is then ignored. A job may run more than once.
   */
  @FunctionalInterface
  public interface Handler {
    void handle(Job job) throws Exception;
  }

  private final Client client;
  private final JobSource source;
  private final Handler handler;
  private final int concurrency;
  private final Semaphore slots;
  private final Semaphore stragglers = new Semaphore(STRAGGLERS_MAX);

  /** The jobs whose handlers run, except for stragglers. */
  private final Set<Job> running = ConcurrentHashMap.newKeySet();

  private final Callbacks callbacks = new Callbacks();
  private final ContextLoader creator = ContextLoader.current();
  private final AtomicBoolean hasRun = new AtomicBoolean();
  private final Interruption claiming = new Interruption();

  /** Done once the timeout of a stop has passed. */
  private final CompletableFuture<Void> overdue = new CompletableFuture<>();

  private final CompletableFuture<Void> returned = new CompletableFuture<>();

  private volatile ContextLoader loader;
  private volatile boolean isAborted;

  /** The failure that ended the work, if any. */
  private volatile Throwable ending;

  Worker(JobSource source, int concurrency, Handler handler) {
    if (concurrency < 1 || concurrency > 1000) {
      throw new IllegalArgumentException("the concurrency must be between 1 and 1,000");
    }
    client = source.client;
    this.source = source;
    this.handler = handler;
    this.concurrency = concurrency;
    slots = new Semaphore(concurrency);
  }

  /**
   * Works until it is stopped, and outlasts outages. An interrupt is a {@link #stop} with a timeout
   * of zero. A worker runs once. Its handlers get the context class loader of the calling thread,
   * or if that is the JVM's default, the one with which the worker or the client was created.
   *
   * @throws ConclaveException if the cluster rejects it for good, or the client is closed
   */
  public void run() throws InterruptedException {
    Blocks.checkWrite(client.transport);
    if (hasRun.getAndSet(true)) {
      throw new IllegalStateException("the worker has run before");
    }
    chooseLoader();
    client.workers.add(this);
    returned.thenRun(() -> client.workers.remove(this));
    begin();
    try {
      Time.await(returned, Time.FOREVER);
    } finally {
      if (!returned.isDone()) {
        requestStop(0);
      }
      Time.outwait(returned);
    }
    if (isAborted) {
      throw Transport.closedError();
    } else if (ending instanceof RuntimeException e) {
      throw e;
    } else if (ending instanceof Error e) {
      throw e;
    }
  }

  /**
   * Takes no more jobs, gives back those that it has not started, and waits for the running ones.
   * After the timeout it interrupts their handlers, and returns within two seconds, even without a
   * server. Whether such a handler then returns or throws, its job is given back without using an
   * attempt. Every caller waits for all this, except one that the worker itself waits for, such as
   * its own handler. Without a server, even an idle worker tries to undo its last take, for up to
   * {@link Settings#timeout}.
   */
  public void stop(Duration timeout) throws InterruptedException {
    requestStop(Time.millis(timeout));
    if (hasRun.get()) {
      callbacks.awaitEnd(() -> Time.await(returned, Time.FOREVER));
    }
  }

  @Override
  public String toString() {
    return "the worker of " + source;
  }

  /** Stops it because the client closes. The result is done once it has stopped. */
  CompletableFuture<Void> abort() {
    isAborted = !claiming.isRequested();
    requestStop(0);
    return returned;
  }

  /** Instead of {@link #run}: runs a job that the caller has claimed, and waits for its report. */
  void runOnly(Job job) throws InterruptedException {
    chooseLoader();
    // As during a stop, a completion does not wait for space.
    claiming.request();
    slots.drainPermits();
    start(job);
    try {
      if (!Time.acquire(slots, Time.FOREVER)) {
        throw client.transport.overdue(true);
      }
    } finally {
      running.forEach(it -> it.stop(StopReason.SHUTDOWN));
    }
  }

  private void chooseLoader() {
    loader = ContextLoader.current().or(creator).or(client.loader).or(ContextLoader.of(handler));
  }

  private void begin() {
    try {
      Background.run(this::work);
    } catch (OutOfMemoryError noThread) {
      returned.complete(null);
      throw noThread;
    }
  }

  /** Reporting its end needs no memory. */
  private void work() throws InterruptedException {
    try {
      ending = claiming.run(this::claim);
      client.abandonIfBroken(ending);
      if (ending instanceof Error) {
        // The jobs end with the session, and a slot may never be given back.
        overdue.complete(null);
      }
      finish();
    } catch (RuntimeException | Error e) {
      ending = e;
    } finally {
      returned.complete(null);
    }
  }

  private void requestStop(long timeout) {
    claiming.request();
    Background.completeAfter(timeout, overdue);
  }

  private void claim() throws InterruptedException {
    while (!claiming.isRequested()) {
      slots.acquire();
      int free = 1 + slots.drainPermits();
      var unstarted = new ArrayDeque<Job>();
      try {
        unstarted.addAll(source.take(free, Time.FOREVER));
        for (; !unstarted.isEmpty(); unstarted.remove()) {
          start(unstarted.element());
          free--;
        }
      } catch (ConclaveException e) {
        if (!client.outlasts(e)) {
          throw e;
        }
        Log.warn("failed to claim jobs of " + source + "; retrying: " + e.getMessage());
        Thread.sleep(Client.RETRY_PAUSE);
      } finally {
        slots.release(free);
        // The JVM had no thread for these.
        unstarted.forEach(running::remove);
        Job.release(unstarted);
      }
    }
  }

  private void finish() throws InterruptedException {
    var idle = Background.run(() -> slots.acquire(concurrency));
    // The take that was interrupted may have claimed jobs, which a cleanup gives back.
    long patience = Math.max(client.transport.timeout, Session.CLEANUP_WAIT);
    CompletableFuture<Void> cleanedUp = client.cleanedUp();
    var givenBack = Background.completeAfter(patience, cleanedUp.copy());
    var settled = CompletableFuture.allOf(idle, givenBack);
    Time.await(CompletableFuture.anyOf(settled, overdue), Time.FOREVER);
    running.forEach(it -> it.stop(StopReason.SHUTDOWN));
    Time.await(settled, 2 * GRACE);
    if (!cleanedUp.isDone()) {
      client.giveUpOnCleanups();
    }
    idle.cancel(true);
    overdue.complete(null);
    running.forEach(it -> Log.warn("the handler of " + it + " outlasts the stop"));
  }

  private void start(Job job) {
    running.add(job);
    var done = Background.run(() -> loader.run(() -> callbacks.run(() -> process(job))));
    var vacated = new CompletableFuture<Void>();
    vacated.thenRun(slots::release);
    done.whenComplete(
        (value, e) -> {
          job.session.abandonIfBroken(e);
          vacated.complete(null);
        });
    // A renewal may bring the end of many claims, and must not wait for a thread for each.
    var late = new CompletableFuture<Void>();
    job.lost.thenRun(() -> Background.completeAfter(GRACE, late));
    late.thenRun(
        () -> {
          if (running.remove(job)) {
            Background.run(() -> replaceStraggler(job, done, vacated));
          }
        });
  }

  private void replaceStraggler(
      Job job, CompletableFuture<Void> done, CompletableFuture<Void> vacated)
      throws InterruptedException {
    Log.warn("the handler of " + job + " still runs, although its claim has ended");
    stragglers.acquire();
    vacated.complete(null);
    done.whenComplete((value, e) -> stragglers.release());
  }

  private void process(Job job) {
    try {
      LogContext.enter(job);
      Throwable failure = client.traces.attempt(job, handler);
      running.remove(job);
      job.session.claims.remove(job);
      // The handler may have left an interrupt, or something that sends one later.
      Time.uninterruptibly(() -> reportSafely(job, failure));
    } finally {
      LogContext.leave();
    }
  }

  private Void reportSafely(Job job, Throwable failure) throws InterruptedException {
    try {
      try {
        report(job, failure);
      } catch (ConclaveException e) {
        throw e;
      } catch (RuntimeException | Error e) {
        job.fail("failed to report the outcome: " + e.getClass().getName(), false, null);
        Log.warn("failed to report the outcome of " + job, e);
      }
    } catch (RuntimeException | Error e) {
      // Only the end of the session can free the job now.
      job.session.abandon(e);
      Log.warn("failed to report " + job + ": " + e.getMessage());
    }
    return null;
  }

  private void report(Job job, Throwable failure) throws InterruptedException {
    if (job.isCancelled()) {
      // Handlers commonly catch an interrupt and return, so a return does not mean success here.
      giveBack(job);
    } else if (failure != null && !(failure instanceof Snooze)) {
      fail(job, failure);
    } else {
      try {
        if (failure instanceof Snooze snooze && snooze.isForGroup) {
          job.snoozeGroup(snooze.millis);
        } else if (failure instanceof Snooze snooze) {
          job.snooze(snooze.millis);
        } else {
          complete(job);
        }
      } catch (ConclaveException e) {
        report(job, e);
      }
    }
  }

  /**
   * Also for a claim that has ended, since the cluster keeps its place until then. It counts as a
   * cleanup, so that the session is not closed under it.
   */
  private static void giveBack(Job job) throws InterruptedException {
    boolean isLost = job.lost.isDone() || job.session.loss() != null;
    var done = new CompletableFuture<Void>();
    job.session.track(done);
    try {
      if (job.session.loss() == null) {
        Job.release(List.of(job));
      }
    } finally {
      done.complete(null);
    }
    if (isLost) {
      boolean isTimeout = job.stopReason().orElse(null) == StopReason.TIMED_OUT;
      Log.warn(job + (isTimeout ? " has timed out" : " was cancelled, or its claim was lost"));
    }
  }

  private static void fail(Job job, Throwable thrown) throws InterruptedException {
    job.failure = thrown;
    Failure failure = Failure.of(thrown);
    Long delay = thrown instanceof UnknownName ? UnknownName.delayAfter(job.attempt()) : null;
    try {
      job.fail(failure.text(), thrown instanceof Permanent, delay);
    } finally {
      // Last, since a logger may block.
      failure.log(job + (thrown instanceof Permanent ? " failed permanently" : " failed"));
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
          Log.warn(job + " is waiting for space: " + e.getMessage());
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
