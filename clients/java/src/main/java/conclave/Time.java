package conclave;

import java.time.Duration;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Monotonic milliseconds, and waits that end at the current thread's deadline. */
final class Time {
  /** As a duration or as a time. The sum of a few does not overflow. */
  static final long FOREVER = Long.MAX_VALUE / 8;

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
    long outer = DEADLINE.get();
    DEADLINE.set(Math.min(outer, now() + millis));
    try {
      return calls.run();
    } finally {
      DEADLINE.set(outer);
    }
  }

  static boolean isOverdue() {
    return now() >= DEADLINE.get();
  }

  /** Returns whether the future is done, in whatever way. */
  static boolean await(Future<?> future, long millis) throws InterruptedException {
    try {
      future.get(limit(millis), TimeUnit.MILLISECONDS);
    } catch (ExecutionException | CancellationException | TimeoutException e) {
      return future.isDone();
    }
    return true;
  }

  static boolean acquire(Semaphore semaphore, long millis) throws InterruptedException {
    return semaphore.tryAcquire(limit(millis), TimeUnit.MILLISECONDS);
  }

  /** Sleeps, unless {@code end} is done first. */
  static void backOff(int failures, Future<?> end) throws InterruptedException {
    long most = Math.min(20L << Math.min(failures, 6), 1000);
    await(end, ThreadLocalRandom.current().nextLong(most / 2, most));
  }

  private static long limit(long millis) {
    return Math.min(millis, DEADLINE.get() - now());
  }
}
