package conclave;

import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Semaphore;

/**
 * Limits the calls that wait in the cluster, since each needs a connection and a request ID.
 *
 * <p>An idle worker never gives its slot back. With a worker for each of 130 tenants, no lock would
 * get a place in the cluster's line. So a client has one instance for takes, and one for the rest.
 */
final class Waits {
  /** Enough for a worker per tenant, and only a quarter of a session's request IDs. */
  static final int TAKES_MAX = 1024;

  /** Each comes from a thread of the application, of which there may be any number. */
  static final int OTHERS_MAX = 128;

  private static final int SLOTS_PER_LINE = 32, POLLS = 32;

  /** How long after its end a queued wait may still get its turn to poll. */
  private static final long POLL_GRACE = 500;

  interface Call<T> {
    /** Waits in the cluster for so many milliseconds, and then returns nothing. */
    Optional<T> run(long wait) throws InterruptedException;
  }

  private static final class Line {
    final Semaphore front = new Semaphore(SLOTS_PER_LINE, true);
    int users;
  }

  private final Transport transport;
  private final Semaphore slots;
  private final Semaphore polls = new Semaphore(POLLS, true);
  private final Map<Object, Line> lines = new HashMap<>();

  Waits(Transport transport, int limit) {
    this.transport = transport;
    slots = new Semaphore(limit, true);
  }

  /** The cluster serves the calls with equal keys in order, so only the first few need a slot. */
  <T> Optional<T> run(Object key, long wait, Call<T> call) throws InterruptedException {
    if (wait > 0) {
      Handling.checkWait();
    }
    long end = Time.now() + wait;
    Line line = enter(key);
    try {
      return Time.within(
          wait + transport.timeout,
          () -> {
            if (wait == 0) {
              return call.run(0);
            } else if (!Time.acquire(line.front, wait)) {
              return poll(end, call);
            }
            try {
              return inSlot(end, call);
            } finally {
              line.front.release();
            }
          });
    } finally {
      leave(key, line);
    }
  }

  /** A call without a slot polls, so that it still succeeds once it need not wait. */
  private <T> Optional<T> inSlot(long end, Call<T> call) throws InterruptedException {
    long pause = 0;
    while (!Time.acquire(slots, Math.min(pause, end - Time.now()))) {
      Optional<T> result = poll(end, call);
      if (result.isPresent() || Time.now() >= end) {
        return result;
      }
      pause = 250 + 10L * slots.getQueueLength();
    }
    try {
      return call.run(Math.max(end - Time.now(), 0));
    } finally {
      slots.release();
    }
  }

  /** Thousands of polls must neither delay other calls nor outlast their waits. */
  private <T> Optional<T> poll(long end, Call<T> call) throws InterruptedException {
    if (!Time.acquire(polls, end + Math.min(POLL_GRACE, transport.timeout / 2) - Time.now())) {
      if (transport.isFailing() || Time.isOverdue() && Time.now() < end) {
        throw transport.overdue(false);
      }
      return Optional.empty();
    }
    try {
      return call.run(0);
    } finally {
      polls.release();
    }
  }

  private synchronized Line enter(Object key) {
    Line line = lines.computeIfAbsent(key, it -> new Line());
    line.users++;
    return line;
  }

  private synchronized void leave(Object key, Line line) {
    if (--line.users == 0) {
      lines.remove(key);
    }
  }
}
