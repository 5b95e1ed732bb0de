package conclave;

import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/** The client's daemon threads. {@link #THREADS} has no limit, so no work can delay a renewal. */
final class Background {
  static final ExecutorService THREADS =
      new ThreadPoolExecutor(
          0, Integer.MAX_VALUE, 1, TimeUnit.MINUTES, new SynchronousQueue<>(), Background::thread) {
        @Override
        protected void afterExecute(Runnable work, Throwable failure) {
          // A handler may have passed a grant on, or left it open.
          Blocks.leaveAll();
        }
      };

  /** Not the timer of {@code CompletableFuture}, which the application's callbacks can block. */
  private static final ScheduledThreadPoolExecutor TIMER =
      new ScheduledThreadPoolExecutor(1, Background::thread);

  static {
    TIMER.setRemoveOnCancelPolicy(true);
    TIMER.setKeepAliveTime(5, TimeUnit.SECONDS);
    TIMER.allowCoreThreadTimeOut(true);
  }

  /** In milliseconds. Each try while the heap is full costs a full collection. */
  private static final long MEMORY_PAUSE = 200;

  interface Action {
    void run() throws Exception;
  }

  private Background() {}

  /** Cancelling the result interrupts the work. If this throws, the work does not run. */
  static <T> CompletableFuture<T> call(Callable<T> work) {
    var result = new CompletableFuture<T>();
    var running =
        new FutureTask<Void>(
            () -> {
              try {
                result.complete(work.call());
              } catch (Throwable e) {
                fail(result, e);
              }
              return null;
            });
    result.exceptionally(
        e -> {
          if (result.isCancelled()) {
            running.cancel(true);
          }
          return null;
        });
    THREADS.execute(running);
    return result;
  }

  static CompletableFuture<Void> run(Action work) {
    return call(
        () -> {
          work.run();
          return null;
        });
  }

  /** Repeats work that must not be left undone, for as long as it finds the heap full. */
  static void insist(Action work) throws Exception {
    while (true) {
      try {
        work.run();
        return;
      } catch (OutOfMemoryError e) {
        Thread.sleep(MEMORY_PAUSE);
      }
    }
  }

  /** Completes the future after so many milliseconds. What depends on it must not block. */
  static CompletableFuture<Void> completeAfter(long millis, CompletableFuture<Void> future) {
    if (millis < Time.FOREVER / 2) {
      Future<?> timer = TIMER.schedule(() -> future.complete(null), millis, TimeUnit.MILLISECONDS);
      future.whenComplete((value, e) -> timer.cancel(false));
    }
    return future;
  }

  /**
   * Repeats work that does not block, until {@code end} is done. Meanwhile, longer timeouts are
   * never the timer's next task, so setting one wakes no thread.
   */
  static void eachSecond(Runnable work, CompletableFuture<?> end) {
    Runnable tick =
        () -> {
          try {
            work.run();
          } catch (OutOfMemoryError e) {
            // The timer would never run it again.
          }
        };
    Future<?> timer = TIMER.scheduleWithFixedDelay(tick, 1, 1, TimeUnit.SECONDS);
    end.whenComplete((value, e) -> timer.cancel(false));
  }

  /** Runs work on up to so many threads, and queues the rest. It needs no shutdown. */
  static Executor limited(int threads) {
    var pool =
        new ThreadPoolExecutor(
            threads, threads, 5, TimeUnit.SECONDS, new LinkedBlockingQueue<>(), Background::thread);
    pool.allowCoreThreadTimeOut(true);
    return pool;
  }

  /** The value of a future that is done, or its unchecked exception. */
  static <T> T result(CompletableFuture<T> done) {
    Throwable failure = done.handle((value, e) -> e).join();
    if (failure instanceof RuntimeException e) {
      throw e;
    }
    return done.join();
  }

  /** Like {@link #insist}, for which there may be no memory. Others may wait without a limit. */
  private static void fail(CompletableFuture<?> result, Throwable failure)
      throws InterruptedException {
    while (true) {
      try {
        result.completeExceptionally(failure);
        return;
      } catch (OutOfMemoryError e) {
        Thread.sleep(MEMORY_PAUSE);
      }
    }
  }

  /** It inherits nothing from the thread that happens to need it first. */
  private static Thread thread(Runnable work) {
    var thread = new Thread(null, work, "conclave", 0, false);
    thread.setDaemon(true);
    thread.setPriority(Thread.NORM_PRIORITY);
    thread.setContextClassLoader(Background.class.getClassLoader());
    return thread;
  }
}
