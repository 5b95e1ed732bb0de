package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/**
 * An exclusive lock that lasts for a given time, whatever becomes of its holder. It is for adapters
 * such as ShedLock's, whose work can neither be stopped nor fenced. Prefer {@link Client#lock}.
 *
 * <p>A {@link Grant} passes on once its holder has been cut off for the client's TTL, although its
 * work may still run. So a lease has a session of its own, whose TTL is that time, and which needs
 * no renewal. A new leader of the cluster starts that TTL anew, so a lease can end late.
 */
public final class Lease {
  /** In milliseconds. The session must outlast the acquire, and the cluster allows a day. */
  private static final long TTL_MIN = 2_000, TTL_MAX = 24 * 3_600_000;

  private final Transport transport;
  private final String name;
  private final Map<String, Object> session;
  private final long ttl;
  private long token;

  /** Done once the current renewals are no longer wanted. */
  private CompletableFuture<Void> renewalsEnd = new CompletableFuture<>();

  private Lease(Client client, String name, long ttl) throws InterruptedException {
    this.name = name;
    this.ttl = ttl;
    transport = client.transport;
    JsonNode opened = Session.sendOpen(transport, ttl, client.sessionName());
    session = Wire.object("session_id", opened.get("session_id"));
  }

  /**
   * Returns nothing if the lock is held.
   *
   * @param time how long it lasts without a {@link #release}, but at least two seconds. Beyond 24
   *     hours, it is renewed while the client can reach the cluster.
   * @param atLeast as in {@link LockSpec#atLeast}
   */
  public static Optional<Lease> tryAcquire(
      Client client, String name, Duration time, Duration atLeast) throws InterruptedException {
    Map<String, Object> lock = LockSpec.exclusive(name).atLeast(atLeast).contest(client).body();
    long millis = Time.millis(time);
    var lease = new Lease(client, name, Math.min(Math.max(millis, TTL_MIN), TTL_MAX));
    try {
      lease.acquire(lock);
      lease.renewFor(millis);
      return Optional.of(lease);
    } catch (InterruptedException | RuntimeException | Error e) {
      if (e instanceof ConclaveException refusal && refusal.is("LOCK_HELD")) {
        client.obstacles.report(refusal);
        lease.release(Duration.ofMillis(Session.CLEANUP_WAIT));
        return Optional.empty();
      }
      // The lock may have been granted.
      lease.release(Duration.ZERO);
      throw e;
    }
  }

  /**
   * Makes it last for at least this time from now. Any part beyond its original time needs
   * renewals, and so a client that can reach the cluster.
   *
   * @return false if it is no longer held, or the cluster does not confirm that in time
   */
  public boolean extend(Duration time) throws InterruptedException {
    try {
      transport.call("session/renew", session);
      JsonNode checked = transport.call("lock/check", Wire.object("name", name, "token", token));
      if (!checked.path("held").asBoolean()) {
        return false;
      }
    } catch (ConclaveException e) {
      Log.warn("failed to extend " + name + ": " + e.getMessage());
      return false;
    }
    renewFor(Time.millis(time));
    return true;
  }

  /**
   * Releases it, even if the client is closed. After the wait or an interrupt, which it restores,
   * the release continues in the background.
   */
  public void release(Duration wait) {
    renewFor(0);
    CompletableFuture<Void> closed = Background.run(this::closeSession);
    try {
      Time.await(closed, Time.millis(wait));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }

  private void acquire(Map<String, Object> lock) throws InterruptedException {
    var body = Wire.with(lock, "wait_ms", 0, "number", Map.of("request", 1));
    body.putAll(session);
    token = transport.call("lock/acquire", body).path("token").asLong();
  }

  /** Call it right after a renewal. The last one then comes one TTL before the time is over. */
  private synchronized void renewFor(long millis) {
    renewalsEnd.complete(null);
    if (millis > ttl) {
      var end = new CompletableFuture<Void>();
      long last = Time.now() + millis - ttl;
      renewalsEnd = end;
      Background.run(() -> renewUntil(last, end));
    }
  }

  private void renewUntil(long last, CompletableFuture<Void> end) throws InterruptedException {
    try {
      while (Time.now() < last && !Time.await(end, Math.min(ttl / 3, last - Time.now()))) {
        transport.call(
            "session/renew",
            () -> session,
            Transport.Kind.ORDINARY,
            CompletableFuture.anyOf(end, transport.closed));
      }
    } catch (ConclaveException e) {
      if (!e.is("CLIENT_CLOSED")) {
        Log.warn("failed to renew " + name + ": " + e.getMessage());
      }
    }
  }

  /** Outlasts an outage while the client is open. */
  private void closeSession() throws InterruptedException {
    var never = new CompletableFuture<Void>();
    do {
      try {
        Time.within(
            transport.timeout,
            () -> transport.call("session/close", () -> session, Transport.Kind.RELEASE, never));
        return;
      } catch (SessionLostException expired) {
        return;
      } catch (UnavailableException e) {
        Log.debug("failed to release " + name + ": " + e.getMessage());
      } catch (ConclaveException e) {
        Log.warn("failed to release " + name + ", so it is left to expire: " + e.getMessage());
        return;
      }
    } while (!transport.closed.isDone());
  }
}
