package conclave;

import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;

/** Is a member of {@link Slots}, and runs the work for each slot that it owns. */
public final class SlotLoop {
  private final Slots slots;
  private final Client client;
  private final String value;
  private final Slots.Work work;
  private final SlotCalls calls;
  private final ContextLoader creator = ContextLoader.current();
  private final AtomicBoolean hasRun = new AtomicBoolean();
  private final Interruption stopping = new Interruption();

  /** Done once a stop no longer waits for the calls to return by themselves. */
  private final CompletableFuture<Void> overdue = new CompletableFuture<>();

  /** Done once it has ended, and has neither a membership nor a call. */
  private final CompletableFuture<Void> left = new CompletableFuture<>();

  /** The current or the last one, if any. */
  private Membership membership;

  SlotLoop(Slots slots, String value, Slots.Work work) {
    this.slots = slots;
    this.value = Objects.requireNonNull(value, "value");
    this.work = Objects.requireNonNull(work, "work");
    calls = new SlotCalls(work);
    client = slots.client;
    // This cancels the timers of stops.
    left.thenRun(() -> overdue.complete(null));
  }

  /**
   * Joins, and calls the work on a thread of its own for each owned slot. A slot is resigned only
   * after its call has ended, and the calls for one index never overlap. If a call returns or
   * throws by itself, its slot is resigned after a second, and the cluster may bench the value. A
   * failure is logged. A slot is also resigned if the earlier call for its index still runs a
   * second after the grant.
   *
   * <p>It outlasts outages and lost sessions, and returns after a {@link #stop}. An interrupt is a
   * stop with a timeout of zero. In any case, it ends only after all calls have. A loop runs once.
   * The work gets its context class loader as the handlers of a {@link Worker} do.
   *
   * @throws ConclaveException if the cluster rejects it for good, as with {@code INVALID_COUNT}, or
   *     the client is closed
   */
  public void run() throws InterruptedException {
    if (hasRun.getAndSet(true)) {
      throw new IllegalStateException("the slot loop has run before");
    }
    Throwable failure = stopping.run(this::serve);
    client.abandonIfBroken(failure);
    boolean isStopped = stopping.isRequested();
    if (!isStopped) {
      overdue.complete(null);
    }
    finish();
    if (failure instanceof InterruptedException e && !isStopped) {
      throw e;
    } else if (failure instanceof RuntimeException e) {
      throw e;
    } else if (failure instanceof Error e) {
      throw e;
    }
  }

  /**
   * Asks all slots to step down, resigns each once its call has ended, and then leaves. Every
   * caller waits for that, up to the timeout, even without a server. A caller that the loop itself
   * waits for, such as its work, does not wait. Calls that still run at the timeout are
   * interrupted.
   *
   * @return false if it has not left yet. The stop then continues, and a call that still runs keeps
   *     its slot until the session ends. It may then run beside the next owner's.
   */
  public boolean stop(Duration timeout) throws InterruptedException {
    long millis = Time.millis(timeout);
    stopping.request();
    if (!hasRun.get()) {
      return true;
    }
    Background.completeAfter(millis, overdue);
    return calls.callbacks.awaitEnd(() -> client.awaitStop(left, millis));
  }

  @Override
  public String toString() {
    return "the slot loop of " + slots.name;
  }

  private void serve() throws InterruptedException {
    while (true) {
      try {
        serveIn(client.session());
      } catch (ConclaveException e) {
        if (!client.outlasts(e)) {
          throw e;
        }
        Log.warn("failed to join " + slots.name + "; retrying: " + e.getMessage());
        if (membership != null) {
          await(CompletableFuture.anyOf(membership.leave(), membership.session.ended));
        }
        Time.await(client.transport.closed, Client.RETRY_PAUSE);
      }
    }
  }

  /** Returns once the session has ended. */
  private void serveIn(Session session) throws InterruptedException {
    ContextLoader loader =
        ContextLoader.current().or(creator).or(client.loader).or(ContextLoader.of(work));
    if (membership != null && membership.session != session) {
      // The new session shows that the cluster can be reached again.
      membership.session.closeLost();
    }
    membership = new Membership(slots, session, calls, loader);
    membership.join(value);
    await(session.ended);
    if (session.loss() != Session.CLOSED) {
      Log.warn("lost the slots of " + slots.name + "; joining again");
    }
  }

  private void finish() throws InterruptedException {
    if (membership == null) {
      left.complete(null);
      return;
    }
    CompletableFuture<Void> departure = membership.leave();
    CompletableFuture<Void> idle = calls.returned();
    CompletableFuture.allOf(departure, idle).whenComplete((value, e) -> left.complete(null));
    overdue.thenRun(calls::interrupt);
    try {
      Time.await(idle, Time.FOREVER);
    } finally {
      overdue.complete(null);
      Time.outwait(idle);
      // The program may exit next, and would then keep its slots for the TTL.
      Time.outwait(Background.completeAfter(Time.limit(client.transport.timeout), left.copy()));
    }
  }

  private void await(CompletableFuture<?> future) throws InterruptedException {
    if (!Time.await(future, Time.FOREVER)) {
      throw client.transport.overdue(true);
    }
  }
}
