package conclave;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.ForkJoinWorkerThread;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;

/**
 * Monotonic milliseconds, and waits that end at the current thread's deadline.
 *
 * <p>All waits for futures go through here. On a thread of a fork-join pool, {@code get} and {@code
 * join} run the pool's other tasks, which would then seem to hold the waiting thread's locks.
 */
final class Time {
  /** As a duration or as a time. The sum of a few does not overflow. */
  static final long FOREVER = Long.MAX_VALUE / 8;

  /**
   * A future that completes while the heap is full may fail to wake its waiters, so they look again
   * after so many milliseconds. Thousands of idle threads hardly notice that.
   */
  private static final long RECHECK = 5_000;

  private static final long START = System.nanoTime();
  private static final ThreadLocal<Long> DEADLINE = ThreadLocal.withInitial(() -> FOREVER);

  private Time() {}

  static long now() {
    return (System.nanoTime() - START) / 1_000_000;
  }

  /** Rounds up, since zero often has a meaning of its own. */
  static long millis(Duration duration) {
    if (duration.isNegative()) {
      throw new IllegalArgumentException("the duration is negative: " + duration);
    }
    return duration.getSeconds() >= FOREVER / 1000
        ? FOREVER
        : duration.plusNanos(999_999).toMillis();
  }

  static <T> T within(long millis, Client.Calls<T> calls) throws InterruptedException {
    return until(Math.min(DEADLINE.get(), now() + millis), calls);
  }

  static boolean isOverdue() {
    return now() >= DEADLINE.get();
  }

  /** So many milliseconds, or those that are left until the deadline. */
  static long limit(long millis) {
    return Math.min(millis, DEADLINE.get() - now());
  }

  /** Returns whether the future is done, in whatever way. */
  static boolean await(CompletableFuture<?> future, long millis) throws InterruptedException {
    if (!future.isDone()) {
      var done = new CountDownLatch(1);
      var over = new CompletableFuture<Void>();
      // Once `over` is done, nothing stays attached to the future, which may be long-lived.
      CompletableFuture.anyOf(future, over).whenComplete((value, e) -> done.countDown());
      try {
        // In this order, so that it is never before the deadline that it stands for.
        long end = limit(millis) + now();
        do {
          block(() -> done.await(Math.min(end - now(), RECHECK), TimeUnit.MILLISECONDS));
        } while (!future.isDone() && now() < end);
      } finally {
        over.complete(null);
      }
    }
    return future.isDone();
  }

  /** Waits until the future is done, despite interrupts and the deadline. */
  static void outwait(CompletableFuture<?> future) {
    uninterruptibly(() -> until(FOREVER, () -> await(future, FOREVER)));
  }

  static boolean acquire(Semaphore semaphore, long millis) throws InterruptedException {
    return block(() -> semaphore.tryAcquire(limit(millis), TimeUnit.MILLISECONDS));
  }

  /** Sleeps, unless {@code end} is done first. */
  static void backOff(int failures, CompletableFuture<?> end) throws InterruptedException {
    long most = Math.min(20L << Math.min(failures, 6), 1000);
    await(end, ThreadLocalRandom.current().nextLong(most / 2, most));
  }

  /** Repeats the calls after each interrupt, and restores it at the end. */
  static <T> T uninterruptibly(Client.Calls<T> calls) {
    boolean wasInterrupted = false;
    try {
      while (true) {
        try {
          return calls.run();
        } catch (InterruptedException e) {
          wasInterrupted = true;
        }
      }
    } finally {
      if (wasInterrupted) {
        Thread.currentThread().interrupt();
      }
    }
  }

  /** Lets a fork-join pool add a thread meanwhile, since the wait may be for one of its tasks. */
  static <T> T block(Client.Calls<T> wait) throws InterruptedException {
    if (!(Thread.currentThread() instanceof ForkJoinWorkerThread)) {
      return wait.run();
    }
    var blocker =
        new ForkJoinPool.ManagedBlocker() {
          T result;

          @Override
          public boolean block() throws InterruptedException {
            result = wait.run();
            return true;
          }

          @Override
          public boolean isReleasable() {
            return false;
          }
        };
    try {
      ForkJoinPool.managedBlock(blocker);
    } catch (RejectedExecutionException poolIsFull) {
      return wait.run();
    }
    return blocker.result;
  }

  private static <T> T until(long deadline, Client.Calls<T> calls) throws InterruptedException {
    long outer = DEADLINE.get();
    DEADLINE.set(deadline);
    try {
      return calls.run();
    } finally {
      DEADLINE.set(outer);
    }
  }
}
