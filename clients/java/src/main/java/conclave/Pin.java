package conclave;

import java.util.Set;

/**
 * An open transaction. Until it is closed or its session is lost, its {@link SafePoint} does not
 * pass its timestamp. It belongs to no thread.
 */
public final class Pin implements AutoCloseable {
  private final Session session;
  private final Set<Pin> open;

  /** Only a lower bound while the timestamp is being requested. */
  private volatile long timestamp;

  private Pin(Session session, Set<Pin> open, long bound) {
    this.session = session;
    this.open = open;
    timestamp = bound;
  }

  /** It joins the open ones first, since the session's pin could otherwise pass its timestamp. */
  static Pin begin(Session session, Set<Pin> open, Timestamps timestamps)
      throws InterruptedException {
    var pin = new Pin(session, open, timestamps.highest());
    open.add(pin);
    try {
      pin.timestamp = timestamps.get(1);
      return pin;
    } catch (InterruptedException | RuntimeException | Error e) {
      open.remove(pin);
      throw e;
    }
  }

  /**
   * The transaction's start, with the guarantee of {@link Client#timestamp}. Read the versions
   * below it.
   */
  public long timestamp() {
    return timestamp;
  }

  /**
   * Asks the cluster whether the pin has held so far. Call it after the last read and before the
   * commit. It costs a round trip, but no write.
   *
   * @throws SessionLostException if the session has ended, as it does in a restore
   * @throws IllegalStateException if the transaction is closed
   */
  public void check() throws InterruptedException {
    if (!open.contains(this)) {
      throw new IllegalStateException("the transaction is closed");
    }
    session.repeat("session/renew", session::identity, Transport.Kind.ORDINARY);
  }

  /**
   * Ends the transaction. Makes no call, and does nothing the second time.
   *
   * @throws SessionLostException if the session has ended or is no longer trusted. The
   *     transaction's reads may then have missed deleted versions.
   */
  @Override
  public void close() {
    if (open.remove(this)) {
      session.check();
    }
  }
}
