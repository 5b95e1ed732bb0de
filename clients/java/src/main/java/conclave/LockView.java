package conclave;

import java.time.Duration;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;

/**
 * An exclusive lock as a {@link Lock}: it belongs to a thread, and is reentrant. A client's views
 * of one name are the same lock.
 *
 * <p>After a loss, every reentry throws {@link LockLostException}, even {@code tryLock}. So do the
 * writes of the thread, as for a {@link Grant}, and the last {@code unlock}, after which the thread
 * can acquire the lock again.
 */
public final class LockView implements Lock {
  record Holder(String name, Thread thread) {}

  record Hold(Grant grant, int count) {}

  private final Client client;
  private final String name;

  LockView(Client client, String name) {
    this.client = client;
    this.name = name;
  }

  /** The current thread's grant, for its token and its loss. Release it with {@link #unlock}. */
  public Grant grant() {
    return hold().grant;
  }

  /**
   * An interrupt does not end the wait, but moves it to the end of the queue.
   *
   * @throws ConclaveException with {@code STALE_CLAIMS} in a handler that is told to stop
   */
  @Override
  public void lock() {
    Time.uninterruptibly(
        () -> {
          if (!client.holds.containsKey(holder())) {
            Handling.checkUninterruptibleWait();
          }
          return enter(Time.FOREVER);
        });
  }

  @Override
  public void lockInterruptibly() throws InterruptedException {
    enter(Time.FOREVER);
  }

  @Override
  public boolean tryLock() {
    return Time.uninterruptibly(() -> tryLock(0, TimeUnit.SECONDS));
  }

  /** In an outage, it takes longer and then throws, like {@link Client#tryLock}. */
  @Override
  public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
    return enter(Time.millis(Duration.ofNanos(Math.max(unit.toNanos(time), 0))));
  }

  @Override
  public void unlock() {
    Hold hold = hold();
    if (hold.count > 1) {
      client.holds.put(holder(), new Hold(hold.grant, hold.count - 1));
    } else {
      client.holds.remove(holder()).grant.close();
    }
  }

  /** Not supported. */
  @Override
  public Condition newCondition() {
    throw new UnsupportedOperationException("a distributed lock has no conditions");
  }

  private boolean enter(long wait) throws InterruptedException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    Hold hold = client.holds.get(holder());
    if (hold == null) {
      var grant = LockSpec.exclusive(name).contest(client).enter(wait, Grant::new);
      grant.ifPresent(it -> client.holds.put(holder(), new Hold(it, 1)));
      return grant.isPresent();
    }
    // Spring's leader loop reenters to learn of a loss. It unlocks after an exception, but not
    // after false.
    hold.grant.check();
    client.holds.put(holder(), new Hold(hold.grant, hold.count + 1));
    return true;
  }

  private Holder holder() {
    return new Holder(name, Thread.currentThread());
  }

  private Hold hold() {
    Hold hold = client.holds.get(holder());
    if (hold == null) {
      throw new IllegalMonitorStateException("this thread does not hold " + name);
    }
    return hold;
  }
}
