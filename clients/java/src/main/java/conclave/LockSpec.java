package conclave;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;

/** One or more locks, and the mode of each. Immutable. */
public final class LockSpec {
  private final List<Map<String, Object>> locks;
  private final long delay;

  private LockSpec(List<Map<String, Object>> locks, long delay) {
    this.locks = locks;
    this.delay = delay;
  }

  /** Excludes all other holders. */
  public static LockSpec exclusive(String name) {
    return new LockSpec(List.of(Map.of("name", name)), 0);
  }

  /** Excludes only exclusive holders. */
  public static LockSpec shared(String name) {
    return new LockSpec(List.of(Map.of("name", name, "shared", true)), 0);
  }

  /** Waits until the permits ahead in the queue, plus these, are at most the limit. */
  public static LockSpec semaphore(String name, int limit, int permits) {
    return new LockSpec(List.of(Map.of("name", name, "limit", limit, "permits", permits)), 0);
  }

  /** The locks of both, up to 64. They are granted together, so such requests cannot deadlock. */
  public LockSpec and(LockSpec other) {
    return new LockSpec(
        Stream.concat(locks.stream(), other.locks.stream()).toList(), Math.max(delay, other.delay));
  }

  /** If the holder is lost, nobody gets the lock for this long; at most a minute. */
  public LockSpec lockDelay(Duration delay) {
    return new LockSpec(locks, Time.millis(delay));
  }

  Contest contest(Client client) {
    String name = (String) locks.get(0).get("name");
    return locks.equals(exclusive(name).locks)
        ? new Contest(
            client, "lock/acquire", name, Wire.object("name", name, "lock_delay_ms", delay))
        : new Contest(
            client, "lock/acquire_set", name, Wire.object("locks", locks, "lock_delay_ms", delay));
  }
}
