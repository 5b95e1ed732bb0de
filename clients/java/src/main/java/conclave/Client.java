package conclave;

import java.lang.invoke.MethodHandles;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/**
 * A connection to a cluster, for all threads of a program. It opens a session at first use, renews
 * it, and opens another after a loss. It does not keep the JVM alive.
 */
public final class Client implements AutoCloseable {
  static final long RETRY_PAUSE = 1_000;

  // A class whose static initializer finds the heap full stays unusable until the JVM restarts.
  // These have one, and may first be needed much later, or only when something fails.
  static {
    initialize(
        ConclaveException.class, Diagnosis.class, Failure.class, Log.class, Loss.Reason.class);
    initialize(Callbacks.class, Grant.class, LogContext.class, TraceContext.class);
    initialize(Blocks.class, Handling.class, StopReason.class);
  }

  /** Code that calls a client. */
  @FunctionalInterface
  public interface Calls<T> {
    T run() throws InterruptedException;
  }

  final Transport transport;
  final Waits waits, takes;
  final Obstacles obstacles;
  final Map<LockView.Holder, LockView.Hold> holds = new ConcurrentHashMap<>();
  final Traces traces;
  final ContextLoader loader = ContextLoader.current();

  /** The workers that are running. */
  final Set<Worker> workers = ConcurrentHashMap.newKeySet();

  private final Timestamps timestamps;
  private final long ttl;
  private final String name;
  private CompletableFuture<Session> opening;
  private CompletableFuture<Void> closing;
  private boolean hasLostSession;

  /** What became of the session, or the try to open one, that came before {@link #opening}. */
  private String setback;

  /** The cleanups for which a stop has waited in vain. */
  private CompletableFuture<Void> givenUp = CompletableFuture.completedFuture(null);

  Client(Settings settings) {
    transport = new Transport(settings);
    waits = new Waits(transport, Waits.OTHERS_MAX);
    takes = new Waits(transport, Waits.TAKES_MAX);
    obstacles = new Obstacles(transport);
    timestamps = new Timestamps(transport);
    traces = new Traces(settings.tracing);
    ttl = settings.ttl;
    name = settings.name;
  }

  /** Uses {@code CONCLAVE_ENDPOINTS} and the CLI's other variables. See {@link Settings}. */
  public static Client connect() {
    return new Settings().connect();
  }

  /**
   * Gives all calls that the code makes on this thread a deadline, which holds without a server.
   * After it, they throw {@link UnavailableException}, also if the cluster is healthy.
   */
  public static <T> T within(Duration time, Calls<T> calls) throws InterruptedException {
    return Time.within(Time.millis(time), calls);
  }

  /**
   * Lets the calls write although a lock, leadership or slot of this thread is lost, such as to
   * record that failure; see {@link Grant}. In a handler that was told to stop, they may also wait.
   * An earlier interrupt is set aside until they end, but a new one applies.
   */
  public static <T> T despiteLoss(Calls<T> calls) throws InterruptedException {
    return Handling.despiteStop(() -> Blocks.despiteLoss(calls));
  }

  /** Waits for an exclusive lock, in FIFO order. Not reentrant. An interrupt cancels the wait. */
  public Grant lock(String name) throws InterruptedException {
    return lock(LockSpec.exclusive(name));
  }

  /**
   * Like {@link #lock(String)}, for a shared lock, a semaphore or several locks. With {@link
   * LockSpec#atLeast} it does not wait, and fails with {@code LOCK_HELD} instead.
   */
  public Grant lock(LockSpec locks) throws InterruptedException {
    Contest contest = locks.contest(this);
    return locks.mayWait()
        ? contest.enter(Time.FOREVER, Grant::new).orElseThrow()
        : contest.enterNow();
  }

  /**
   * Like {@link #lock(String)}, but returns nothing once the wait, which may be zero, has passed.
   *
   * <p>The cluster times the wait, and only it knows whether the lock is held. So in an outage the
   * call keeps trying for up to the wait plus {@link Settings#timeout}, and then throws {@link
   * UnavailableException}. By default, a wait of 1 s can thus take 16 s. {@link #within} sets a
   * firm limit.
   */
  public Optional<Grant> tryLock(String name, Duration wait) throws InterruptedException {
    return tryLock(LockSpec.exclusive(name), wait);
  }

  /** Like {@link #lock(LockSpec)}, but returns nothing once the wait has passed. */
  public Optional<Grant> tryLock(LockSpec locks, Duration wait) throws InterruptedException {
    if (!wait.isZero() && !locks.mayWait()) {
      throw new IllegalArgumentException("a minimum hold needs a wait of zero, not " + wait);
    }
    return locks.contest(this).enter(Time.millis(wait), Grant::new);
  }

  /** The exclusive lock of this name as a {@link java.util.concurrent.locks.Lock}. */
  public LockView lockView(String name) {
    return new LockView(this, Objects.requireNonNull(name));
  }

  public Election election(String name) {
    return new Election(this, Objects.requireNonNull(name));
  }

  /** So many shards, from 1 to 4,096. All members must give the same count. */
  public Slots slots(String name, int count) {
    return new Slots(this, Objects.requireNonNull(name), count);
  }

  public JobQueue queue(String name) {
    return new JobQueue(this, Objects.requireNonNull(name));
  }

  /**
   * Like {@link JobQueue#worker} for 1 to 100 queues, which share the concurrency. Those with ready
   * jobs take turns, and priorities count only within a queue. Repeated names are dropped.
   *
   * <p>It needs write permission for all of them.
   */
  public Worker worker(List<String> queues, int concurrency, Worker.Handler handler) {
    return new Worker(
        JobSource.of(this, queues, false), concurrency, Objects.requireNonNull(handler));
  }

  /**
   * Like {@link #worker}, but takes from a later queue only what the earlier ones cannot supply, so
   * the later ones can starve. An idle worker gets the first job that is ready in any of them.
   */
  public Worker workerInOrder(List<String> queues, int concurrency, Worker.Handler handler) {
    return new Worker(
        JobSource.of(this, queues, true), concurrency, Objects.requireNonNull(handler));
  }

  /** The safe point of this name, which has 1 to 1,024 bytes. */
  public SafePoint safePoint(String name) {
    return new SafePoint(this, Objects.requireNonNull(name));
  }

  /**
   * A timestamp that exceeds all that any client received before this call began. Concurrent calls
   * share a request.
   *
   * @throws ConclaveException with {@code TIMESTAMP_WENT_BACK} while the cluster is below a
   *     timestamp that this client had received, as it may be after a restore
   */
  public long timestamp() throws InterruptedException {
    return timestamps(1);
  }

  /** Reserves 1 to 1,000,000 consecutive timestamps, and returns the first. */
  public long timestamps(int count) throws InterruptedException {
    if (count < 1) {
      throw new IllegalArgumentException("the count must be positive");
    }
    return timestamps.get(count);
  }

  /**
   * Why the client has no working session, as text for a health check. It is empty if the session
   * works, or none has been needed. This does not wait, and starts to replace a lost session, so
   * that an idle client recovers too.
   */
  public synchronized Optional<String> problem() {
    if (closing != null) {
      return Optional.of(Transport.closedError().getMessage());
    } else if (opening == null) {
      return Optional.empty();
    }
    currentSession();
    if (transport.isFailing()) {
      return Optional.of("the cluster is unavailable: " + transport.cause());
    }
    return opened() == null ? Optional.ofNullable(setback) : Optional.empty();
  }

  /**
   * Stops the workers with a timeout of zero, and ends the session, and so its locks and claims.
   * Without a server, they expire after the TTL. Every caller waits until that is done, even if it
   * is interrupted, for at most two seconds more than {@link Settings#timeout}. If a stop has
   * already waited in vain for the cluster, it is at most four seconds.
   */
  @Override
  public void close() {
    Time.outwait(beginClosing());
  }

  /** Done once the waits and jobs that are being given up now have been. */
  synchronized CompletableFuture<Void> cleanedUp() {
    Session session = opened();
    return session == null ? CompletableFuture.completedFuture(null) : session.cleanedUp();
  }

  /** Waits for a stop, and returns whether it has finished in time. */
  boolean awaitStop(CompletableFuture<Void> stopped, long timeout) throws InterruptedException {
    boolean isStopped = Time.await(stopped, timeout);
    if (!isStopped) {
      giveUpOnCleanups();
    }
    return isStopped;
  }

  /** Until they end, the cluster seems to be absent, and {@link #close} tries only briefly. */
  synchronized void giveUpOnCleanups() {
    givenUp = cleanedUp();
  }

  /** The session for a write. A lost block fails here, since it need not wait for a new one. */
  Session session() throws InterruptedException {
    Blocks.checkWrite(transport);
    CompletableFuture<Session> current = currentSession();
    if (!Time.await(current, Time.FOREVER)) {
      throw transport.overdue(false);
    }
    try {
      return Background.result(current);
    } catch (ConclaveException e) {
      // Whatever became of the session, the caller's own request was not sent.
      e.mayHaveApplied = false;
      throw e;
    }
  }

  String sessionName() {
    return name.isEmpty() ? ProcessName.get() : name;
  }

  /** Call it with whatever has ended a worker or a loop; see {@link Session#abandonIfBroken}. */
  void abandonIfBroken(Throwable failure) {
    Session session = opened();
    if (session != null) {
      session.abandonIfBroken(failure);
    }
  }

  /** Whether a worker or a leader loop tries again after this error. */
  boolean outlasts(ConclaveException error) {
    return !Time.isOverdue() && (error.isTransient() || transport.credentials.mayBeLate(error));
  }

  private static void initialize(Class<?>... classes) {
    try {
      for (Class<?> it : classes) {
        MethodHandles.lookup().ensureInitialized(it);
      }
    } catch (IllegalAccessException e) {
      throw new AssertionError("they are in this package", e);
    }
  }

  private synchronized CompletableFuture<Void> beginClosing() {
    if (closing == null) {
      long patience =
          Math.min(transport.timeout, givenUp.isDone() ? Time.FOREVER : Session.CLEANUP_WAIT);
      long limit = Time.limit(Session.CLEANUP_WAIT + patience);
      CompletableFuture<Session> last = opening;
      closing = Background.call(() -> Time.within(limit, () -> shutDown(last)));
    }
    return closing;
  }

  private Void shutDown(CompletableFuture<Session> last) throws InterruptedException {
    try {
      // The end of the session would cost their jobs an attempt.
      var stopped = workers.stream().map(Worker::abort).toArray(CompletableFuture<?>[]::new);
      Time.await(CompletableFuture.allOf(stopped), Time.FOREVER);
      if (last != null && last.isDone()) {
        Background.result(last).close();
      }
    } catch (ConclaveException e) {
      Log.debug("the session is left to expire: " + e.getMessage());
    } finally {
      if (last != null) {
        last.thenAccept(it -> it.end(Session.CLOSED));
      }
      transport.close();
    }
    return null;
  }

  private synchronized Session opened() {
    boolean isOpen = opening != null && opening.isDone() && !opening.isCompletedExceptionally();
    return isOpen ? opening.join() : null;
  }

  private synchronized CompletableFuture<Session> currentSession() {
    if (closing != null) {
      throw Transport.closedError();
    }
    if (opening == null || opening.isDone() && (opened() == null || opened().loss() != null)) {
      if (opened() != null) {
        hasLostSession = true;
        setback = opened().lost(false).getMessage();
      } else if (opening != null) {
        setback = "failed to open a session: " + opening.handle((value, e) -> e).join();
      }
      opening = Background.call(() -> Session.open(transport, timestamps, ttl, sessionName()));
      if (hasLostSession) {
        // A logger may block, or call this client.
        opening.thenAcceptAsync(
            it -> Log.warn("the cluster is available; the new " + it + " is open"),
            Background.THREADS);
      }
    }
    return opening;
  }
}
