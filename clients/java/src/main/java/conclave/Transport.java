package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.EnumMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** Sends calls to one server, and moves to the next when it fails. */
final class Transport {
  static final long ATTEMPT_TIMEOUT = 3_000;

  /** Proxies commonly end a silent request after a minute. */
  private static final long SILENCE_MAX = 50_000;

  /** How long a wait stays on a server that the client has left, in case it responds. */
  private static final long LINGER = 500;

  private static final long PROBE_AFTER = 2_000;
  private static final Map<String, Object> PROBE = Wire.object("name", "probe", "token", 1);

  /** Calls queue only behind others of their kind. */
  enum Kind {
    ORDINARY(64),
    /** Gives up a grant, a wait or the session. */
    RELEASE(32),
    /** Gives up a job. */
    REPORT(32),
    /** {@link Waits} limits these. */
    WAITING(Integer.MAX_VALUE);

    final int limit;

    Kind(int limit) {
      this.limit = limit;
    }

    /** The kind of a call that waits in the cluster for so many milliseconds. */
    static Kind of(long wait) {
      return wait == 0 ? ORDINARY : WAITING;
    }
  }

  /** One address may lead to any member, so each route has its own connections. */
  record Route(int server, Connections connections, CompletableFuture<Void> left) {}

  final long timeout;
  final Credentials credentials;
  final CompletableFuture<Void> closed = new CompletableFuture<>();
  final List<Server> servers;
  private final Tls tls;
  private final boolean isDirect;
  private final AtomicInteger departures = new AtomicInteger();
  private final AtomicReference<Route> route = new AtomicReference<>();
  private final Map<Kind, Semaphore> turns = new EnumMap<>(Kind.class);
  private final AtomicInteger waiting = new AtomicInteger();
  private volatile long heard, succeeded = -Time.FOREVER;
  private volatile String failure;

  Transport(Settings settings) {
    timeout = settings.timeout;
    servers = settings.servers();
    tls = new Tls(settings.authority, settings.certificate, settings.key);
    isDirect = settings.isDirect;
    credentials = new Credentials(settings);
    for (Kind kind : Kind.values()) {
      turns.put(kind, new Semaphore(kind.limit, true));
    }
    route.set(newRoute(0));
    Background.run(() -> Background.insist(this::probeWhileWaiting));
    Background.eachSecond(() -> route().connections.prune(), closed);
  }

  void close() {
    closed.complete(null);
    route().connections.retire();
  }

  Route route() {
    return route.get();
  }

  Route newRoute(int server) {
    var connections = new Connections(tls, isDirect, departures.get());
    return new Route(server % servers.size(), connections, new CompletableFuture<>());
  }

  /** A route for after a failure. It prefers another of the host's addresses. */
  Route otherRoute(int server) {
    departures.incrementAndGet();
    return newRoute(server);
  }

  /** Waiting calls follow. Does nothing if the client has left {@code from} already. */
  void move(Route from, int server) {
    if (route() == from && route.compareAndSet(from, otherRoute(server))) {
      from.connections.retire();
      Background.completeAfter(LINGER, from.left);
      if (closed.isDone()) {
        close();
      }
    }
  }

  /** Why a call has no response: the last failure, unless a server has responded since. */
  String cause() {
    return Objects.requireNonNullElse(failure, servers.get(route().server) + ": no response");
  }

  /** Whether attempts have only failed for a while. A single late response is no outage. */
  boolean isFailing() {
    return failure != null && Time.now() - succeeded >= 2 * ATTEMPT_TIMEOUT;
  }

  UnavailableException overdue(boolean mayHaveApplied) {
    // A healthy server is silent too while a call waits, so silence must not read as an outage.
    String detail =
        failure == null ? " while waiting on " + servers.get(route().server) : ": " + cause();
    return new UnavailableException(
        "DEADLINE_EXCEEDED", "the deadline passed" + detail, mayHaveApplied);
  }

  static ConclaveException closedError() {
    return new ConclaveException("CLIENT_CLOSED", "the client is closed");
  }

  /** Retries for the client's timeout. */
  JsonNode call(String method, Map<String, Object> body) throws InterruptedException {
    return Time.within(timeout, () -> call(method, () -> body, Kind.ORDINARY, closed));
  }

  /**
   * Retries until the thread's deadline, or fails with {@code CLIENT_CLOSED} once {@code end} is
   * done. The body is evaluated for each attempt, and not before the call's turn.
   */
  JsonNode call(
      String method, Supplier<Map<String, Object>> body, Kind kind, CompletableFuture<?> end)
      throws InterruptedException {
    if (!Time.acquire(turns.get(kind), Time.FOREVER)) {
      throw overdue(false);
    }
    boolean mayHaveApplied = false;
    var wrong = new HashSet<Server>();
    try {
      for (int failures = 0; !end.isDone(); failures++) {
        if (Time.isOverdue()) {
          throw overdue(false);
        }
        try {
          return kind == Kind.WAITING
              ? await(method, body, failures, end, null)
              : attempt(
                  route(),
                  method,
                  body.get(),
                  Math.min(ATTEMPT_TIMEOUT + 1500L * failures, 30_000),
                  end,
                  null);
        } catch (ConclaveException e) {
          // A release or report that failed for good would cost the session.
          boolean persists =
              (kind == Kind.RELEASE || kind == Kind.REPORT)
                  && (e.is("UNROUTED") || credentials.mayBeLate(e));
          if (!(e instanceof UnavailableException || skipsEndpoint(e, wrong) || persists)) {
            throw e;
          }
          mayHaveApplied |= e.mayHaveApplied;
          // A take gets no jobs until it is back.
          Time.backOff(e.is("INTERRUPTED") ? 0 : failures, end);
        }
      }
      throw closedError();
    } catch (ConclaveException e) {
      e.mayHaveApplied |= mayHaveApplied;
      throw e;
    } finally {
      turns.get(kind).release();
    }
  }

  /**
   * A request that something other than Conclave has rejected had no effect. So the call moves on,
   * until it has found all endpoints to be wrong.
   */
  private boolean skipsEndpoint(ConclaveException error, Set<Server> wrong) {
    if (error.wrongEndpoint == null || servers.size() == 1) {
      return false;
    }
    failure = error.getMessage();
    Route current = route();
    if (servers.get(current.server) == error.wrongEndpoint) {
      move(current, current.server + 1);
    }
    wrong.add(error.wrongEndpoint);
    return wrong.size() < servers.size();
  }

  /** A wait of unknown length. After each period, it continues only if the cluster responds. */
  JsonNode callWhileReachable(String method, Map<String, Object> body, long period)
      throws InterruptedException {
    Handling.checkWait();
    while (true) {
      try {
        return Time.within(period, () -> call(method, () -> body, Kind.WAITING, closed));
      } catch (UnavailableException overdue) {
        if (!isReachable()) {
          throw overdue;
        }
      }
    }
  }

  /** One attempt of a wait or a stream. It ends early if the client moves on, or it is silent. */
  JsonNode await(
      String method,
      Supplier<Map<String, Object>> body,
      int repeats,
      CompletableFuture<?> end,
      Consumer<String> lines)
      throws InterruptedException {
    long limit = SILENCE_MAX;
    if (servers.size() == 1) {
      // Behind a balancer, the probes may not reach the member that has the wait.
      limit = Math.min(5_000L * (repeats + 1), SILENCE_MAX);
      if (repeats > 0) {
        // Leaves a connection to a live member in the pool.
        probe(end);
      }
    }
    // Waits that all reconnect at once could exceed a proxy's limit of connections.
    limit -= ThreadLocalRandom.current().nextLong(limit / 4);
    Route current = route();
    var silence = Background.completeAfter(limit, new CompletableFuture<>());
    waiting.incrementAndGet();
    try {
      return attempt(
          current,
          method,
          body.get(),
          Time.FOREVER,
          CompletableFuture.anyOf(end, current.left, silence),
          lines);
    } finally {
      waiting.decrementAndGet();
      silence.complete(null);
    }
  }

  /**
   * Sends a request to one server, and leaves that if it fails. It also leaves one that rejects the
   * newest token, since the others may trust its issuer.
   */
  JsonNode attempt(
      Route to,
      String method,
      Map<String, Object> body,
      long limit,
      CompletableFuture<?> end,
      Consumer<String> lines)
      throws InterruptedException {
    Blocks.checkCall(this, method);
    try {
      JsonNode response = exchange(to, "/v1/" + method, Wire.encode(body), limit, end, lines);
      failure = null;
      succeeded = Time.now();
      return response;
    } catch (UnavailableException e) {
      if (!e.is("INTERRUPTED")) {
        failure = e.getMessage();
      }
      if (!e.is("INTERRUPTED", "OVERLOADED", "TOO_MANY_REQUESTS")) {
        move(to, to.server + 1);
      }
      throw e;
    } catch (ConclaveException e) {
      if (e.is("LOGIN_OVER")) {
        move(to, to.server + 1);
      }
      throw e;
    }
  }

  private JsonNode exchange(
      Route to,
      String path,
      byte[] body,
      long limit,
      CompletableFuture<?> end,
      Consumer<String> lines)
      throws InterruptedException {
    Server server = servers.get(to.server);
    for (boolean isLast = false; ; isLast = true) {
      // The copy keeps the shared login from being cancelled.
      String token =
          finish(server, credentials.token(server, to.connections).copy(), ATTEMPT_TIMEOUT, end);
      CompletableFuture<Response> sent =
          lines != null
              ? null
              : Time.block(
                  () -> to.connections.postHere(server, path, token, body, Time.limit(limit), end));
      if (sent == null) {
        sent = to.connections.post(server, path, token, body, lines);
      }
      Response response = finish(server, sent, limit, end);
      server.noteResponse();
      if (to == route()) {
        heard = Time.now();
      }
      try {
        JsonNode read = Wire.read(server, response);
        if (Diagnosis.isForeign(path, read)) {
          throw Diagnosis.ofResponse(server, response);
        }
        server.noteSuccess();
        return read;
      } catch (ConclaveException e) {
        if (!e.is("LOGIN_NEEDED", "LOGIN_OVER") || !credentials.replace(token) || isLast) {
          throw e;
        }
      }
    }
  }

  private static <T> T finish(
      Server server, CompletableFuture<T> step, long limit, CompletableFuture<?> end)
      throws InterruptedException {
    try {
      if (!step.isDone()) {
        Time.await(CompletableFuture.anyOf(step, end), limit);
      }
      if (step.isDone() && !step.isCancelled()) {
        return step.get();
      }
      // The client's own reasons to give up must not cause a failover.
      throw end.isDone() || Time.isOverdue()
          ? new UnavailableException("INTERRUPTED", server + ": no response", true)
          : Diagnosis.ofSilence(server);
    } catch (ExecutionException e) {
      Throwable cause = e.getCause();
      if (cause instanceof ConclaveException rejection) {
        throw rejection;
      }
      throw Diagnosis.ofFailure(server, cause);
    } finally {
      step.cancel(true);
    }
  }

  /** Waits are silent, so only another call can detect that their server hangs or is isolated. */
  private void probeWhileWaiting() throws InterruptedException {
    while (!Time.await(closed, PROBE_AFTER / 2)) {
      if (waiting.get() > 0 && Time.now() - heard >= PROBE_AFTER) {
        try {
          probe(closed);
        } catch (UnavailableException e) {
          Log.debug("a probe failed: " + e.getMessage());
        }
      }
    }
  }

  /** Whether a server responds within the client's timeout. Later calls go to that one. */
  boolean isReachable() throws InterruptedException {
    try {
      call("lock/check", PROBE);
      return true;
    } catch (ConclaveException e) {
      return !(e instanceof UnavailableException);
    }
  }

  private void probe(CompletableFuture<?> end) throws InterruptedException {
    try {
      attempt(route(), "lock/check", PROBE, ATTEMPT_TIMEOUT, end, null);
    } catch (ConclaveException e) {
      // Any other rejection shows that the server works.
      if (e instanceof UnavailableException) {
        throw e;
      }
    }
  }
}
