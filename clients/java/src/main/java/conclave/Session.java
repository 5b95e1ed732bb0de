package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.security.SecureRandom;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;

/** A session: its renewal, and its end. */
final class Session {
  /** The loss of a session that its own client has closed. Compared by identity. */
  static final Loss CLOSED = new Loss(Loss.Reason.SESSION_CLOSED);

  /** Exists in advance, since it is needed when the heap is full. */
  private static final Loss BROKEN = new Loss(Loss.Reason.ABANDONED, "an Error in the client");

  /** How long something that ends waits for cleanups, if it has no timeout of its own. */
  static final long CLEANUP_WAIT = 2_000;

  /** The part of the TTL for which a renewal is trusted; the rest allows for clock drift. */
  private static final double TRUSTED = 0.85;

  final String id;
  final Transport transport;
  final CompletableFuture<Loss> ended = new CompletableFuture<>();
  final Request.Numbers numbers = new Request.Numbers();
  final Holdings holdings = new Holdings(this);
  final Claims claims = new Claims();
  final ProgressSender progress = new ProgressSender(this);
  final Pins pins;

  /** Whether the denied snooze of a group has been logged. */
  final AtomicBoolean hasWarnedOfGroupSnooze = new AtomicBoolean();

  /** Thousands of virtual threads may release at once, and must not need a platform thread each. */
  final Executor releases = Background.limited(Transport.Kind.RELEASE.limit);

  private final Set<CompletableFuture<?>> cleanups = ConcurrentHashMap.newKeySet();
  private final long ttl;
  private long confirmed;
  private Loss loss;

  /** How a member has rejected the login, unless a renewal was confirmed since. */
  private volatile String rejection;

  private Session(Transport transport, Timestamps timestamps, JsonNode opened, long sent) {
    this.transport = transport;
    pins = new Pins(this, timestamps);
    id = opened.path("session_id").asText();
    ttl = opened.path("ttl_ms").asLong();
    confirmed = sent;
  }

  static Session open(Transport transport, Timestamps timestamps, long ttl, String name)
      throws InterruptedException {
    long sent = Uptime.SYSTEM.now();
    JsonNode opened = sendOpen(transport, ttl, name);
    if (Uptime.SYSTEM.now() - sent > ttl / 3) {
      // A retry does not renew the session, so much of its TTL may be gone.
      sent = Uptime.SYSTEM.now();
      transport.call("session/renew", Wire.object("session_id", opened.get("session_id")));
    }
    var session = new Session(transport, timestamps, opened, sent);
    Background.run(session::keepAlive);
    // Without its events, a forced release would go unnoticed.
    Background.run(session.holdings::follow)
        .whenComplete(
            (value, e) -> session.end(new Loss(Loss.Reason.ABANDONED, "no events: " + e)));
    return session;
  }

  /** The secret makes a retry return the same session. */
  static JsonNode sendOpen(Transport transport, long ttl, String name) throws InterruptedException {
    var secret = new byte[16];
    new SecureRandom().nextBytes(secret);
    return transport.call(
        "session/open", Wire.object("ttl_ms", ttl, "name", name, "secret", secret));
  }

  /**
   * Null while it is live. Reads the clock, so it is correct right after a pause. A loss is final.
   */
  synchronized Loss loss() {
    if (loss == null && remaining() <= 0) {
      loss = new Loss(Loss.Reason.SESSION_EXPIRED);
    }
    return loss;
  }

  /** Throws {@link SessionLostException} unless it is live. */
  void check() {
    if (loss() != null) {
      throw lost(false);
    }
  }

  /** Stops renewing, and fails the session's calls, grants and claims. The first reason wins. */
  void end(Loss reason) {
    synchronized (this) {
      loss = Objects.requireNonNullElse(loss(), reason);
    }
    ended.complete(loss());
    holdings.loseAll(loss());
    claims.loseAll();
  }

  void close() throws InterruptedException {
    // Jobs that are being given back would otherwise use an attempt.
    Time.await(cleanedUp(), CLEANUP_WAIT);
    boolean isLive = loss() == null;
    end(CLOSED);
    if (isLive) {
      sendClose();
    }
  }

  /**
   * Tries to close a lost session in the background, since its expiry would bench its members of
   * slots. Closing skips lock-delays, so it waits for the holders of its locks and leaderships.
   * Slots and jobs get the time to stop that an expiry would leave them.
   */
  void closeLost() {
    long left = (long) (ttl * (1 - TRUSTED));
    var expiry = Background.completeAfter(left, new CompletableFuture<Void>());
    var others = holdings.released(it -> !(it instanceof Slot));
    CompletableFuture.allOf(expiry, others).thenRun(() -> Background.run(this::sendClose));
  }

  Map<String, Object> identity() {
    return Wire.object("session_id", id);
  }

  /** Executes a request exactly once, retrying until the session ends. */
  JsonNode ask(String method, Map<String, Object> body, Transport.Kind kind)
      throws InterruptedException {
    try (var request = new Request(this)) {
      return request.send(method, () -> body, kind);
    }
  }

  /** Sends an idempotent request until the cluster responds or the session ends. */
  JsonNode repeat(String method, Supplier<Map<String, Object>> body, Transport.Kind kind)
      throws InterruptedException {
    check();
    try {
      return transport.call(method, body, kind, ended);
    } catch (SessionLostException e) {
      end(e.loss());
      throw e;
    } catch (ConclaveException e) {
      throw e.is("CLIENT_CLOSED") ? lost(e.mayHaveApplied) : e;
    }
  }

  /** Gives something up in the background. If that is rejected, only an expiry can free it. */
  CompletableFuture<Void> cleanUp(Executor threads, Background.Action action) {
    var cleanup =
        CompletableFuture.runAsync(
            () -> {
              try {
                action.run();
              } catch (ConclaveException e) {
                abandon(e);
              } catch (Exception e) {
                throw new CompletionException(e);
              } catch (Error e) {
                abandonIfBroken(e);
                throw e;
              }
            },
            threads);
    track(cleanup);
    return cleanup;
  }

  /** Makes {@link #cleanedUp} wait for it. */
  void track(CompletableFuture<?> cleanup) {
    cleanups.add(cleanup);
    cleanup.whenComplete((value, e) -> cleanups.remove(cleanup));
  }

  /** Done once all that is being given up now has been, or the session has ended. */
  CompletableFuture<Void> cleanedUp() {
    return CompletableFuture.allOf(cleanups.toArray(CompletableFuture<?>[]::new));
  }

  /** Leaves the session to expire, so that its other holders have time to stop. */
  void abandon(Throwable rejection) {
    if (loss() == null) {
      end(new Loss(Loss.Reason.ABANDONED, String.valueOf(rejection.getMessage())));
    }
  }

  /**
   * An {@code Error} can strike the client's own code anywhere, as between the grant of a term and
   * the start of its service. Renewals would then keep for ever what nobody knows of, so the
   * session is left to expire. This needs no memory; the renewals tell the holders within a second.
   */
  synchronized void abandonIfBroken(Throwable failure) {
    if (failure instanceof Error && loss == null) {
      loss = BROKEN;
    }
  }

  @Override
  public String toString() {
    return "session " + Long.toHexString(Long.parseLong(id));
  }

  private void sendClose() throws InterruptedException {
    Time.within(
        Math.min(transport.timeout, ttl),
        () ->
            transport.call(
                "session/close", this::identity, Transport.Kind.RELEASE, transport.closed));
  }

  SessionLostException lost(boolean mayHaveApplied) {
    String reason = "SESSION_" + loss().reason().name().replace("SESSION_", "");
    var error = new SessionLostException(reason, "the session was lost: " + describeLoss());
    error.mayHaveApplied = mayHaveApplied;
    return error;
  }

  /** Describes a loss. An expiry names the rejected login that has probably caused it. */
  String explain(Loss lost) {
    return describe(lost, rejection);
  }

  private String describeLoss() {
    return describe(loss(), Objects.requireNonNullElse(rejection, transport.cause()));
  }

  private static String describe(Loss lost, String cause) {
    boolean hasCause = cause != null && lost.reason() == Loss.Reason.SESSION_EXPIRED;
    return lost + (hasCause ? " (" + cause + ")" : "");
  }

  private synchronized long remaining() {
    return (long) (ttl * TRUSTED) - (Uptime.SYSTEM.now() - confirmed);
  }

  private synchronized void confirm(long sent) {
    if (loss() == null && sent >= confirmed) {
      confirmed = sent;
      rejection = null;
    }
  }

  private void keepAlive() throws Exception {
    Background.Action announceEnd =
        () -> {
          end(new Loss(Loss.Reason.ABANDONED, "the renewals failed"));
          if (loss() != CLOSED) {
            Log.warn(this + " was lost: " + describeLoss());
          }
        };
    try {
      renewUntilLost();
    } finally {
      Background.insist(announceEnd);
    }
  }

  private void renewUntilLost() throws InterruptedException {
    // With a short TTL, renew earlier so that an election fits before the deadline.
    long interval = Math.min(Math.max((long) (ttl * 0.55) - 1250, ttl / 6), ttl / 3);
    Transport.Route route = transport.newRoute(0);
    try {
      while (loss() == null) {
        long due = remaining() - (long) (ttl * TRUSTED) + interval;
        if (due > 0) {
          // Timers stop during suspend.
          Time.await(ended, Math.min(due, 1000));
        } else {
          route = renew(route);
        }
      }
    } finally {
      route.connections().retire();
    }
  }

  /**
   * Asks one server after another, without giving up on late ones. Returns the next route to use.
   */
  private Transport.Route renew(Transport.Route last) throws InterruptedException {
    Transport.Route shared = transport.route();
    var first = new Transport.Route(shared.server(), last.connections(), last.left());
    var winner = new CompletableFuture<Transport.Route>();
    long late = Math.min(Math.max(ttl / 24, 20), 500);
    for (int attempt = 0; loss() == null && !winner.isDone(); attempt++) {
      // Behind one address, only a new connection can lead to another member.
      Transport.Route route =
          attempt == 0 ? first : transport.otherRoute(shared.server() + attempt);
      Background.run(() -> renewAt(route, winner));
      Time.await(winner, Math.min(late, remaining()));
      // A member that rejects the login is not slow, and few of the others may accept it.
      if (rejection == null) {
        late = Math.min(late * 3 / 2, Math.min(ttl / 6, 1000));
      }
    }
    winner.complete(first);
    if (winner.join() != first) {
      // The first attempt was overtaken, so its member is probably hung.
      first.connections().retire();
      transport.move(shared, winner.join().server());
    }
    return winner.join();
  }

  private void renewAt(Transport.Route route, CompletableFuture<Transport.Route> winner)
      throws InterruptedException {
    long sent = Uptime.SYSTEM.now();
    boolean hasWon = false;
    try {
      long limit = Math.min(ttl / 2, 15_000);
      JsonNode renewed = transport.attempt(route, "session/renew", identity(), limit, ended, null);
      if (renewed.hasNonNull("attached")) {
        // The stream of events may be silent, and the renewal must not prolong a lost grant.
        holdings.onAttached(renewed.get("attached"), renewed.at("/header/revision").asLong());
      }
      confirm(sent);
      hasWon = winner.complete(route);
    } catch (SessionLostException e) {
      end(e.loss());
    } catch (ConclaveException e) {
      if (e.is("LOGIN_OVER", "LOGIN_NEEDED", "LOGIN_FAILED")) {
        Server server = transport.servers.get(route.server());
        rejection = server + " rejected a renewal: " + e.getMessage();
      }
      throw e;
    } finally {
      if (!hasWon) {
        route.connections().retire();
      }
    }
  }
}
