package conclave;

import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;

/** A held lock, or several. It belongs to no thread: any may use and close it. */
public sealed class Grant implements AutoCloseable permits Leadership {
  private static final Loss RELEASED = new Loss(Loss.Reason.RELEASED);

  final Session session;
  final Map<String, Object> identity;

  /** It was granted at or before this revision. */
  final long revision;

  /** Who holds it, as far as the deadlock report is concerned. */
  final String party;

  volatile Thread thread = Thread.currentThread();
  final CompletableFuture<Loss> ended = new CompletableFuture<>();
  private final CompletableFuture<Loss> lost = new CompletableFuture<>();
  private final AtomicBoolean isClosed = new AtomicBoolean();
  private final String name, releaseMethod;
  private final long token;

  Grant(Contest.Won won) {
    this(won, "token", "lock/release");
  }

  Grant(Contest.Won won, String tokenField, String releaseMethod) {
    this.releaseMethod = releaseMethod;
    session = won.session();
    name = won.name();
    party = won.party();
    token = won.response().path(tokenField).asLong();
    revision = won.response().at("/header/revision").asLong();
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
   * lock to another, even after a pause of the JVM; a forced release shows shortly after.
   */
  public Optional<Loss> loss() {
    return Optional.ofNullable(ended.getNow(session.loss()));
  }

  /** Throws {@link LockLostException} if it is no longer held. Makes no call. */
  public void check() {
    loss().ifPresent(this::fail);
  }

  /**
   * Completes if it is lost, which a release is not. Callbacks may block: they delay no renewal.
   */
  public CompletableFuture<Loss> onLoss() {
    return lost.thenApplyAsync(it -> it, Background.THREADS);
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
   * Releases it, and throws {@link LockLostException} if it had been lost. After an interrupt or a
   * deadline, the release continues in the background. Further calls do nothing.
   */
  @Override
  public void close() {
    if (isClosed.getAndSet(true)) {
      return;
    }
    lose(loss().orElse(RELEASED));
    session.holdings.remove(this);
    boolean wasInterrupted = Thread.interrupted();
    try {
      // A lost grant is released too: that ends its lock-delay and frees the rest of a set.
      Time.await(session.cleanUp(this::release), Time.FOREVER);
    } catch (InterruptedException e) {
      wasInterrupted = true;
    }
    if (wasInterrupted) {
      Thread.currentThread().interrupt();
    }
    if (lost.isDone()) {
      fail(lost.join());
    }
  }

  void lose(Loss loss) {
    if (ended.complete(loss) && loss != RELEASED) {
      lost.complete(loss);
    }
  }

  private void release() throws InterruptedException {
    try {
      if (session.ask(releaseMethod, identity, Transport.Kind.URGENT).path("lost").asBoolean()) {
        lost.complete(new Loss(Loss.Reason.KEY_DELETED));
      }
    } catch (ConclaveException e) {
      // A session needs no permission to release what it holds.
      if (!e.is("NOT_HOLDER", "PERMISSION_DENIED")) {
        throw e;
      }
      String forced = e.metadata.get("forced");
      lost.complete(
          forced == null
              ? new Loss(Loss.Reason.KEY_DELETED)
              : new Loss(Loss.Reason.FORCED, forced));
    }
  }

  private void fail(Loss loss) {
    throw new LockLostException(name + " is no longer held: " + loss);
  }
}
