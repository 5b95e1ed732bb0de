package conclave;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;

/** One or more locks, and the mode of each. Immutable. */
public final class LockSpec {
  /** The longest minimum hold; see {@link #atLeast}. */
  public static final Duration AT_LEAST_MAX = Duration.ofHours(24);

  private final List<Map<String, Object>> locks;
  private final long delay, atLeast;

  private LockSpec(List<Map<String, Object>> locks, long delay, long atLeast) {
    this.locks = locks;
    this.delay = delay;
    this.atLeast = atLeast;
    if (atLeast > 0 && !isMutex()) {
      throw new IllegalArgumentException("a minimum hold needs a single exclusive lock");
    }
  }

  /** Excludes all other holders. */
  public static LockSpec exclusive(String name) {
    return new LockSpec(List.of(Map.of("name", name)), 0, 0);
  }

  /** Excludes only exclusive holders. */
  public static LockSpec shared(String name) {
    return new LockSpec(List.of(Map.of("name", name, "shared", true)), 0, 0);
  }

  /** Waits until the permits ahead in the queue, plus these, are at most the limit. */
  public static LockSpec semaphore(String name, int limit, int permits) {
    return new LockSpec(List.of(Map.of("name", name, "limit", limit, "permits", permits)), 0, 0);
  }

  /** The locks of both, up to 64. They are granted together, so such requests cannot deadlock. */
  public LockSpec and(LockSpec other) {
    return new LockSpec(
        Stream.concat(locks.stream(), other.locks.stream()).toList(),
        Math.max(delay, other.delay),
        Math.max(atLeast, other.atLeast));
  }

  /** If the holder is lost, nobody gets the lock for this long; at most a minute. */
  public LockSpec lockDelay(Duration delay) {
    return new LockSpec(locks, Time.millis(delay), atLeast);
  }

  /**
   * A minimum hold: the lock is not granted again until this long after the grant, even if it is
   * released or its session ends. Such a request never waits, so pass it to {@link
   * Client#tryLock(LockSpec, Duration)} with a wait of zero.
   *
   * @param time at most 24 hours; zero for none
   * @throws IllegalArgumentException unless this is a single exclusive lock
   */
  public LockSpec atLeast(Duration time) {
    if (time.compareTo(AT_LEAST_MAX) > 0) {
      throw new IllegalArgumentException("the minimum hold exceeds 24 hours: " + time);
    }
    return new LockSpec(locks, delay, Time.millis(time));
  }

  boolean mayWait() {
    return atLeast == 0;
  }

  /** Of several, the first. */
  String name() {
    return (String) locks.get(0).get("name");
  }

  Contest contest(Client client) {
    var options = Wire.object("lock_delay_ms", delay);
    List<String> names = locks.stream().map(it -> (String) it.get("name")).toList();
    return isMutex()
        ? new Contest(
            client,
            "lock/acquire",
            names,
            Wire.with(options, "name", name(), "at_least_ms", atLeast))
        : new Contest(client, "lock/acquire_set", names, Wire.with(options, "locks", locks));
  }

  private boolean isMutex() {
    return locks.equals(exclusive(name()).locks);
  }
}
