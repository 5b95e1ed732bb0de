package conclave;

import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/** A session's pins in the cluster: one per safe point, which covers all of its transactions. */
final class Pins {
  private static final long MOVE_EVERY = 10_000;

  private final Session session;
  private final Timestamps timestamps;

  /** In the background, since a caller that gave up could leave a pin that nobody moves. */
  private final Map<String, CompletableFuture<Void>> creations = new ConcurrentHashMap<>();

  /** The open transactions of each confirmed pin. */
  private final Map<String, Set<Pin>> transactions = new ConcurrentHashMap<>();

  private CompletableFuture<Void> moving;

  Pins(Session session, Timestamps timestamps) {
    this.session = session;
    this.timestamps = timestamps;
  }

  Pin begin(String name) throws InterruptedException {
    if (!transactions.containsKey(name)) {
      var creation =
          creations.compute(
              name,
              (key, last) ->
                  last == null || last.isCompletedExceptionally()
                      ? Background.run(() -> create(name))
                      : last);
      if (!Time.await(creation, Time.FOREVER)) {
        throw session.transport.overdue(false);
      }
      Background.result(creation);
    }
    return Pin.begin(session, transactions.get(name), timestamps);
  }

  /** Moves a confirmed pin up to its oldest transaction. */
  void move(String name) throws InterruptedException {
    // In this order, a transaction that the minimum misses starts above the fresh timestamp.
    long fresh = timestamps.get(1);
    pinAt(name, transactions.get(name).stream().mapToLong(Pin::timestamp).reduce(fresh, Math::min));
  }

  private void create(String name) throws InterruptedException {
    pinAt(name, 0);
    synchronized (this) {
      if (moving == null) {
        moving = Background.run(this::keepMoving);
      }
    }
    transactions.put(name, ConcurrentHashMap.newKeySet());
  }

  private void keepMoving() throws InterruptedException {
    while (!Time.await(session.ended, MOVE_EVERY)) {
      for (String name : transactions.keySet()) {
        try {
          move(name);
        } catch (ConclaveException | OutOfMemoryError e) {
          if (session.loss() != null) {
            return;
          }
          Log.warn("failed to move the pin of " + name + "; retrying: " + e.getMessage());
        }
      }
    }
  }

  private void pinAt(String name, long at) throws InterruptedException {
    var body = Wire.with(session.identity(), "name", name, "at", at);
    session.repeat("safe_point/pin", () -> body, Transport.Kind.ORDINARY);
  }
}
