package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * A held lock, or several. Any thread may use and close it.
 *
 * <p>Once it is known to be lost, and until it is closed, the thread that acquired it can write
 * nothing through the same client: puts, cancels, schedules, further locks and the like throw
 * {@link LockLostException}. The same holds on the thread of a leader's service or a slot's work.
 * {@link Client#despiteLoss} is the way out. Only a {@link #guard} stops a write that is already on
 * its way.
 */
public sealed class Grant implements AutoCloseable permits Leadership {
  private static final Loss RELEASED = new Loss(Loss.Reason.RELEASED);

  final Session session;
  final Map<String, Object> identity;

  /** It was granted at or before this revision. */
  final long revision;

  /** Who holds it, as far as the deadlock report is concerned. */
  final String party;

  /** The grants of the thread whose block it is, or null; see {@link Blocks}. */
  volatile Set<Grant> block;

  final CompletableFuture<Loss> ended = new CompletableFuture<>();
  private final CompletableFuture<Loss> lost = new CompletableFuture<>();
  final CompletableFuture<Void> released = new CompletableFuture<>();
  private final AtomicBoolean isClosed = new AtomicBoolean();
  private final String name, releaseMethod;
  private final long token;
  private final boolean isSet;
  private final ContextLoader loader;

  /** Whether the release may have succeeded before the session ended. */
  private volatile boolean isInDoubt;

  Grant(Contest.Won won) {
    this(won, "token", "lock/release");
  }

  Grant(Contest.Won won, String tokenField, String releaseMethod) {
    this.releaseMethod = releaseMethod;
    session = won.session();
    loader = won.client().loader;
    name = won.names().get(0);
    isSet = won.names().size() > 1;
    party = won.party();
    token = won.token();
    revision = won.revision();
    identity = Wire.object("name", name, "owner", won.owner(), tokenField, token);
  }

  /** The name of the election or lock; of several, the first. */
  public String name() {
    return name;
  }

  /** Exceeds the tokens of all earlier conflicting grants. Pass it to the protected resource. */
  public long token() {
    return token;
  }

  /** A guard that requires this grant to be held exclusively. */
  public Guard guard() {
    return new Guard(name, token);
  }

  /**
   * Why it is no longer held. Makes no call. Expiry shows here before the cluster can grant the
   * lock to another, even after a pause of the JVM; a forced release shows shortly after, and
   * always within the TTL.
   */
  public Optional<Loss> loss() {
    return Optional.ofNullable(lost.getNow(ended.getNow(session.loss())));
  }

  /** Throws {@link LockLostException} if it is no longer held. Makes no call. */
  public void check() {
    loss().ifPresent(this::fail);
  }

  /**
   * Completes if it is lost, which a release is not. Callbacks may block: they delay no renewal.
   */
  public CompletableFuture<Loss> onLoss() {
    return lost.thenApplyAsync(it -> it, ContextLoader.current().or(loader)::execute);
  }

  /**
   * Ends the tie to the thread that acquired it, whose writes then no longer depend on it. Call it
   * if that thread passes the grant on, and turns to unrelated work.
   */
  public Grant detach() {
    Blocks.leave(this);
    return this;
  }

  /** Makes an exclusive lock shared, with the same token. There is no upgrade. */
  public void downgrade() throws InterruptedException {
    check();
    session.ask(
        "lock/downgrade",
        Wire.with(identity, "term", null, "token", token),
        Transport.Kind.ORDINARY);
  }

  /**
   * Releases it. After an interrupt or a deadline, the release continues in the background. Further
   * calls only wait for the release, and throw nothing.
   *
   * @throws LockLostException if it had been lost, or if the session is lost before the cluster
   *     confirms the release. If the release may have come first, {@code mayHaveApplied} is true.
   */
  @Override
  public void close() {
    boolean isFirst = !isClosed.getAndSet(true);
    if (isFirst) {
      lose(loss().orElse(RELEASED));
      detach();
      session.holdings.remove(this);
      session.track(released);
    }
    boolean wasInterrupted = Thread.interrupted();
    try {
      if (isFirst) {
        // A lost grant is released too: its successor waits for that, and so does the rest of a
        // set.
        releaseOrHandOver();
      }
      Time.await(released, Time.FOREVER);
    } catch (InterruptedException e) {
      wasInterrupted = true;
    }
    if (wasInterrupted) {
      Thread.currentThread().interrupt();
    }
    if (isFirst && lost.isDone()) {
      fail(lost.join());
    }
  }

  void lose(Loss loss) {
    if (ended.complete(loss) && loss != RELEASED) {
      lost.complete(loss);
    }
  }

  String describe(Loss loss) {
    return name + " is no longer held: " + session.explain(loss);
  }

  JsonNode sendRelease(Request request, Map<String, Object> body) throws InterruptedException {
    return request.send(releaseMethod, () -> body, Transport.Kind.RELEASE);
  }

  /** If this thread cannot finish the release, the background repeats the same request. */
  private void releaseOrHandOver() throws InterruptedException {
    var request = new Request(session);
    try {
      release(request);
    } finally {
      if (!released.isDone()) {
        session
            .cleanUp(session.releases, () -> release(request))
            .whenComplete((value, e) -> released.complete(null));
      }
    }
  }

  private void release(Request request) throws InterruptedException {
    boolean wasSent = request.id() != 0;
    try {
      JsonNode response = sendRelease(request, identity);
      if (response.path("lost").asBoolean()) {
        lost.complete(new Loss(isSet ? Loss.Reason.KEY_DELETED : Loss.Reason.FORCED));
      }
    } catch (UnavailableException overdue) {
      return;
    } catch (ConclaveException e) {
      // A session needs no permission to release what it holds.
      if (!e.is("NOT_HOLDER", "PERMISSION_DENIED")) {
        session.abandon(e);
      }
      // Closing the client only finishes what the holder has begun.
      if (session.loss() != Session.CLOSED && !lost.isDone()) {
        isInDoubt = e.mayHaveApplied || wasSent;
        lost.complete(lossOf(e));
      }
    }
    request.close();
    released.complete(null);
  }

  private Loss lossOf(ConclaveException rejection) {
    String forced = rejection.metadata.get("forced");
    return forced != null
        ? new Loss(Loss.Reason.FORCED, forced)
        : Objects.requireNonNullElse(session.loss(), new Loss(Loss.Reason.KEY_DELETED));
  }

  private void fail(Loss loss) {
    var error = new LockLostException(describe(loss));
    error.mayHaveApplied = isInDoubt;
    throw error;
  }
}
