package conclave;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/**
 * An ordinary key under the name of a lock or election blocks it, and a waiter cannot tell that
 * from a slow holder. So while a wait has lasted five seconds, the client asks the cluster about
 * its names, once a minute for each. It logs each obstacle at most once a minute.
 */
final class Obstacles {
  private static final long ASK_AFTER = 5_000, INTERVAL = 60_000;

  /** Per interval. It limits both the log and the memory if a program polls many names. */
  private static final int WARNINGS_MAX = 100;

  /** Compared by identity. */
  private static final class Wait {
    final List<String> names;
    final long start = Time.now();

    Wait(List<String> names) {
      this.names = names;
    }
  }

  private final Transport transport;
  private final Set<Wait> waits = ConcurrentHashMap.newKeySet();

  /** When each name was last asked about. It is locked, since tests call ask too. */
  private final Map<String, Long> asked = new HashMap<>();

  /** When each obstacle was last logged. */
  private final Map<String, Long> logged = new HashMap<>();

  private CompletableFuture<Void> asking = CompletableFuture.completedFuture(null);

  Obstacles(Transport transport) {
    this.transport = transport;
    Background.eachSecond(this::tick, transport.closed);
  }

  /** Runs a call that waits for these names. */
  <T> T during(List<String> names, Client.Calls<T> call) throws InterruptedException {
    var wait = new Wait(names);
    waits.add(wait);
    try {
      return call.run();
    } finally {
      waits.remove(wait);
    }
  }

  /** Logs the obstacle, if any, of an error that the application will not see. */
  void report(ConclaveException refusal) {
    warn(refusal.metadata.getOrDefault("obstacle", ""), Time.now());
  }

  /** Asks about the names that are due, one at a time. */
  void ask(long now) throws InterruptedException {
    synchronized (asked) {
      asked.values().removeIf(it -> now - it >= INTERVAL);
      for (Wait wait : waits) {
        for (String name : wait.names) {
          if (now - wait.start >= ASK_AFTER && asked.putIfAbsent(name, now) == null) {
            warn(obstacleOf(name), now);
          }
        }
      }
    }
  }

  private void tick() {
    if (!waits.isEmpty() && asking.isDone()) {
      asking = Background.run(() -> ask(Time.now()));
    }
  }

  private String obstacleOf(String name) throws InterruptedException {
    try {
      var body = Wire.object("name", name, "token", 0);
      return transport.call("lock/check", body).path("obstacle").asText();
    } catch (ConclaveException e) {
      // The wait reports its own failures.
      return "";
    }
  }

  private void warn(String obstacle, long now) {
    if (!obstacle.isEmpty() && admit(obstacle, now)) {
      Log.warn(obstacle);
    }
  }

  private synchronized boolean admit(String obstacle, long now) {
    logged.values().removeIf(it -> now - it >= INTERVAL);
    return logged.size() < WARNINGS_MAX && logged.putIfAbsent(obstacle, now) == null;
  }
}
