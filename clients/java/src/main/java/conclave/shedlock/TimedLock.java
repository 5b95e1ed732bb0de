package conclave.shedlock;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.atomic.AtomicBoolean;
import net.javacrumbs.shedlock.core.AbstractSimpleLock;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;

/** Keeps a hold until it is unlocked, expires, or passes to an extension. */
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
  private final String name;
  private final Hold hold;

  /** The minimum hold, unless the cluster enforces all of it. */
  private final Duration kept;

  private final Future<?> expiry;

  TimedLock(String name, Hold hold, LockConfiguration configuration, Duration kept) {
    super(configuration);
    this.name = name;
    this.hold = hold;
    this.kept = kept;
    expiry = TIMER.schedule(this::expire, nanosLeft(configuration.getLockAtMostFor()), NANOSECONDS);
  }

  /** ShedLock allows any duration. */
  static Duration nonNegative(Duration time) {
    return time.isNegative() ? Duration.ZERO : time;
  }

  @Override
  protected void doUnlock() {
    hold.endTask();
    if (!endBeforeExpiry()) {
      return;
    }
    if (nanosLeft(kept) > 0) {
      TIMER.schedule(() -> hold.release(Duration.ZERO), nanosLeft(kept), NANOSECONDS);
    } else {
      hold.release(UNLOCK_WAIT);
    }
  }

  @Override
  protected Optional<SimpleLock> doExtend(LockConfiguration next) {
    return nanosLeft(lockConfiguration.getLockAtMostFor()) > 0
            && extendHold(next)
            && endBeforeExpiry()
        ? Optional.of(new TimedLock(name, hold, next, next.getLockAtLeastFor()))
        : Optional.empty();
  }

  private boolean extendHold(LockConfiguration next) {
    try {
      return hold.extend(nonNegative(next.getLockAtMostFor()));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new LockException("interrupted while extending " + name, e);
    }
  }

  private boolean endBeforeExpiry() {
    // This also succeeds while the timer's task runs, so it cannot decide the race.
    expiry.cancel(false);
    return !hasEnded.getAndSet(true);
  }

  private void expire() {
    if (!hasEnded.getAndSet(true)) {
      hold.release(Duration.ZERO);
      LOGGER.log(WARNING, name + " was not unlocked within its lockAtMostFor");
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
