package conclave;

import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;

/** Campaigns in an election, and runs a service in each term that it wins. */
public final class LeaderLoop {
  private final Election election;
  private final Client client;
  private final String value;
  private final Election.Service service;
  private final boolean outlastsFailures;
  private final ContextLoader creator = ContextLoader.current();
  private final AtomicBoolean hasRun = new AtomicBoolean();
  private final Interruption stopping = new Interruption();

  /** Done once it has returned, and has neither a candidacy nor a term. */
  private final CompletableFuture<Void> withdrawn = new CompletableFuture<>();

  private final Callbacks callbacks = new Callbacks();

  LeaderLoop(Election election, String value, Election.Service service, boolean outlastsFailures) {
    this.election = election;
    this.value = Objects.requireNonNull(value, "value");
    this.service = Objects.requireNonNull(service, "service");
    this.outlastsFailures = outlastsFailures;
    client = election.client;
  }

  /**
   * Works like {@link Election#lead}, and also returns after a {@link #stop}. If the service
   * throws, the loop resigns, logs that, and campaigns again after a second. A loop runs once. The
   * service gets its context class loader as the handlers of a {@link Worker} do.
   *
   * @throws ConclaveException if the cluster rejects it for good, or the client is closed
   */
  public void run() throws InterruptedException {
    try {
      execute();
    } catch (ExecutionException e) {
      throw new AssertionError("only the loop of Election.lead ends with its service's failure", e);
    }
  }

  void execute() throws InterruptedException, ExecutionException {
    if (hasRun.getAndSet(true)) {
      throw new IllegalStateException("the leader loop has run before");
    }
    Throwable failure = stopping.run(this::lead);
    client.abandonIfBroken(failure);
    client.cleanedUp().whenComplete((value, e) -> withdrawn.complete(null));
    if (failure instanceof InterruptedException || stopping.isRequested()) {
      // The program may exit next, and would then remain a candidate for the TTL.
      long limit = Time.limit(Session.CLEANUP_WAIT);
      var overdue = Background.completeAfter(limit, new CompletableFuture<>());
      Time.outwait(CompletableFuture.anyOf(withdrawn, overdue));
    }
    if (failure instanceof InterruptedException e && !stopping.isRequested()) {
      throw e;
    } else if (failure instanceof ExecutionException e) {
      throw e;
    } else if (failure instanceof RuntimeException e) {
      throw e;
    } else if (failure instanceof Error e) {
      throw e;
    }
  }

  /**
   * Withdraws the candidacy, or interrupts the service and resigns once it has ended. Every caller
   * waits for that, up to the timeout, even without a server. A caller that the loop itself waits
   * for, such as its service, does not wait.
   *
   * @return false if it has not resigned or withdrawn yet. The stop then continues, and a service
   *     that still runs keeps its term until the session ends. It may then run beside the next
   *     leader.
   */
  public boolean stop(Duration timeout) throws InterruptedException {
    long millis = Time.millis(timeout);
    stopping.request();
    return !hasRun.get() || callbacks.awaitEnd(() -> client.awaitStop(withdrawn, millis));
  }

  @Override
  public String toString() {
    return "the leader loop of " + election.name;
  }

  private void lead() throws InterruptedException, ExecutionException {
    while (true) {
      // Below, the loss of an enclosing grant would pass for that of the term.
      Blocks.checkWrite(client.transport);
      Throwable failure = null;
      try {
        boolean wasAsked;
        // The service can fail on a loss before its event arrives. Resigning reveals that loss.
        try (Leadership leadership = election.campaign(value)) {
          failure = serve(leadership);
          wasAsked = leadership.asked.isDone();
          leadership.hasFailed =
              failure != null && election.hasPriority() && !leadership.isSteppingDown();
          leadership.check();
        }
        if (failure == null && wasAsked) {
          continue;
        } else if (failure == null) {
          return;
        }
        if (failure instanceof ConclaveException e && client.outlasts(e)) {
          throw e;
        }
        if (!outlastsFailures && !wasAsked) {
          throw new ExecutionException(Failure.of(failure).text().split("\n", 2)[0], failure);
        }
        Failure.of(failure).log("the service of " + election.name + " failed; campaigning again");
      } catch (ConclaveException e) {
        if (!(e instanceof LockLostException || client.outlasts(e))) {
          throw e;
        }
        boolean isExpected =
            failure instanceof InterruptedException
                || failure instanceof LockLostException
                || failure instanceof ConclaveException thrown && client.outlasts(thrown);
        Log.warn(
            "not leading " + election.name + "; campaigning again: " + e.getMessage(),
            isExpected ? null : failure);
      }
      Time.await(client.transport.closed, Client.RETRY_PAUSE);
    }
  }

  private Throwable serve(Leadership leadership) throws InterruptedException {
    var interruption = new Interruption();
    leadership.ended.thenRun(interruption::request);
    var failure = new AtomicReference<Throwable>();
    Background.Action term =
        () -> {
          Blocks.enter(leadership);
          service.serve(leadership);
        };
    ContextLoader loader =
        ContextLoader.current().or(creator).or(client.loader).or(ContextLoader.of(service));
    var served =
        Background.run(
            () -> loader.run(() -> callbacks.run(() -> failure.set(interruption.run(term)))));
    try {
      if (!Time.await(served, Time.FOREVER)) {
        throw client.transport.overdue(true);
      }
    } finally {
      if (!served.isDone()) {
        // A service that never blocks may check only this.
        leadership.askToStepDown();
      }
      interruption.request();
      Time.outwait(served);
    }
    try {
      // Throws if the thread has failed outside of the service.
      served.join();
    } catch (CompletionException e) {
      if (e.getCause() instanceof Error broken) {
        throw broken;
      }
      throw e;
    }
    return failure.get();
  }
}
