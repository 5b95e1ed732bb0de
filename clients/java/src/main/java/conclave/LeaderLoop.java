package conclave;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicBoolean;

/** Campaigns in an election, and runs a service in each term that it wins. */
public final class LeaderLoop {
  private final Election election;
  private final Client client;
  private final String value;
  private final Election.Service service;
  private final ContextLoader creator = ContextLoader.current();
  private final AtomicBoolean hasRun = new AtomicBoolean();
  private final Interruption stopping = new Interruption();

  /** Done once it has returned, and has neither a candidacy nor a term. */
  private final CompletableFuture<Void> withdrawn = new CompletableFuture<>();

  /** Around the service of the current or the last term. */
  private volatile Interruption serving = new Interruption();

  LeaderLoop(Election election, String value, Election.Service service) {
    this.election = election;
    this.value = value;
    this.service = service;
    client = election.client;
  }

  /**
   * Works like {@link Election#lead}, and also returns after a {@link #stop}. A loop runs once. The
   * service gets its context class loader as the handlers of a {@link Worker} do.
   */
  public void run() throws InterruptedException, ExecutionException {
    if (hasRun.getAndSet(true)) {
      throw new IllegalStateException("the leader loop has run before");
    }
    Throwable failure = stopping.run(this::lead);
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
   * waits for that, up to the timeout, even without a server. The service itself does not wait.
   *
   * @return false if it has not resigned or withdrawn yet. The stop then continues, and a service
   *     that still runs keeps its term.
   */
  public boolean stop(Duration timeout) throws InterruptedException {
    long millis = Time.millis(timeout);
    stopping.request();
    return !hasRun.get() || !serving.isOnThisThread() && Time.await(withdrawn, millis);
  }

  private void lead() throws InterruptedException, ExecutionException {
    while (true) {
      Throwable failure = null;
      try {
        // The service can fail on a loss before its event arrives. Resigning reveals that loss.
        try (Leadership leadership = election.campaign(value)) {
          failure = serve(leadership);
          leadership.check();
        }
        if (failure == null) {
          return;
        }
        if (failure instanceof ConclaveException e && client.outlasts(e)) {
          throw e;
        }
        throw new ExecutionException(Failure.of(failure).text().split("\n", 2)[0], failure);
      } catch (ConclaveException e) {
        if (!(e instanceof LockLostException || client.outlasts(e))) {
          throw e;
        }
        boolean isExpected =
            failure instanceof InterruptedException || failure instanceof ConclaveException;
        Log.warn(
            "not leading " + election.name + "; campaigning again: " + e.getMessage(),
            isExpected ? null : failure);
        Time.await(client.transport.closed, Client.RETRY_PAUSE);
      }
    }
  }

  private Throwable serve(Leadership leadership) throws InterruptedException {
    var interruption = new Interruption();
    serving = interruption;
    leadership.ended.thenRun(interruption::request);
    var served = new CompletableFuture<Throwable>();
    Background.Action term =
        () -> {
          leadership.thread = Thread.currentThread();
          service.serve(leadership);
        };
    ContextLoader loader =
        ContextLoader.current().or(creator).or(client.loader).or(ContextLoader.of(service));
    loader.execute(() -> served.complete(interruption.run(term)));
    try {
      if (!Time.await(served, Time.FOREVER)) {
        throw client.transport.overdue(true);
      }
    } finally {
      interruption.request();
      Time.outwait(served);
    }
    return served.join();
  }
}
