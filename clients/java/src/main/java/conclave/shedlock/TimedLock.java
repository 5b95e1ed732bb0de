package conclave.shedlock;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import conclave.Client;
import conclave.Grant;
import conclave.LockLostException;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.atomic.AtomicBoolean;
import net.javacrumbs.shedlock.core.AbstractSimpleLock;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;

/** Holds a grant until it is unlocked, expires, or passes to an extension. */
final class TimedLock extends AbstractSimpleLock {
  private static final System.Logger LOGGER = System.getLogger("conclave");
  private static final ScheduledThreadPoolExecutor TIMER =
      new ScheduledThreadPoolExecutor(1, TimedLock::daemon);

  /** After this, a release continues in the background, so that an outage blocks no scheduler. */
  private static final Duration UNLOCK_WAIT = Duration.ofSeconds(5);

  static {
    TIMER.setRemoveOnCancelPolicy(true);
    TIMER.setKeepAliveTime(5, SECONDS);
    TIMER.allowCoreThreadTimeOut(true);
  }

  private final long began = System.nanoTime();
  private final AtomicBoolean hasEnded = new AtomicBoolean();
  private final Grant grant;

  /** The minimum hold, unless the cluster enforces all of it. */
  private final Duration kept;

  private final Future<?> expiry;

  private TimedLock(Grant grant, LockConfiguration configuration, Duration kept) {
    super(configuration);
    this.grant = grant;
    this.kept = kept;
    expiry = TIMER.schedule(this::expire, nanosLeft(configuration.getLockAtMostFor()), NANOSECONDS);
  }

  static SimpleLock of(Grant grant, LockConfiguration configuration, Duration kept) {
    grant.onLoss().thenAccept(loss -> LOGGER.log(WARNING, "lost " + grant.name() + ": " + loss));
    return new TimedLock(grant, configuration, kept);
  }

  @Override
  protected void doUnlock() {
    if (!endBeforeExpiry()) {
      return;
    }
    if (nanosLeft(kept) > 0) {
      TIMER.schedule(() -> release(Duration.ZERO), nanosLeft(kept), NANOSECONDS);
    } else {
      release(UNLOCK_WAIT);
    }
  }

  @Override
  protected Optional<SimpleLock> doExtend(LockConfiguration next) {
    boolean isHeld = nanosLeft(lockConfiguration.getLockAtMostFor()) > 0 && grant.loss().isEmpty();
    return isHeld && endBeforeExpiry()
        ? Optional.of(new TimedLock(grant, next, next.getLockAtLeastFor()))
        : Optional.empty();
  }

  private boolean endBeforeExpiry() {
    // This also succeeds while the timer's task runs, so it cannot decide the race.
    expiry.cancel(false);
    return !hasEnded.getAndSet(true);
  }

  private void expire() {
    if (!hasEnded.getAndSet(true)) {
      release(Duration.ZERO);
      LOGGER.log(WARNING, grant.name() + " was not unlocked within its lockAtMostFor");
    }
  }

  private void release(Duration wait) {
    try {
      Client.within(
          wait,
          () -> {
            grant.close();
            return null;
          });
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    } catch (LockLostException logged) {
      // ShedLock unlocks in a finally block, where this would replace the task's own outcome.
    }
  }

  private long nanosLeft(Duration time) {
    return Math.max(NANOSECONDS.convert(time), 0) - (System.nanoTime() - began);
  }

  private static Thread daemon(Runnable work) {
    var thread = new Thread(null, work, "conclave-shedlock", 0, false);
    thread.setDaemon(true);
    return thread;
  }
}
