package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;

/** A won election. Its token is the term, and no term has two leaders. Closing it resigns. */
public sealed class Leadership extends Grant permits Slot {
  /** Done once it has been asked to step down. */
  final CompletableFuture<Void> asked = new CompletableFuture<>();

  private final CompletableFuture<?> askedOrEnded = CompletableFuture.anyOf(asked, ended);

  /** Whether its resignation counts as a failure. */
  volatile boolean hasFailed;

  Leadership(Contest.Won won) {
    super(won, "term", "election/resign");
  }

  /**
   * Whether its work should end, because it was asked to step down or is no longer held. After a
   * request, it stays held until it resigns or a transfer's deadline passes. Makes no call.
   */
  public boolean isSteppingDown() {
    return asked.isDone() || loss().isPresent();
  }

  /** Waits until {@link #isSteppingDown}. */
  public void awaitSteppingDown() throws InterruptedException {
    awaitSteppingDown(Duration.ofMillis(Time.FOREVER));
  }

  /** Waits for at most the timeout, and returns {@link #isSteppingDown}. */
  public boolean awaitSteppingDown(Duration timeout) throws InterruptedException {
    if (!isSteppingDown() && !Time.await(askedOrEnded, Time.millis(timeout)) && Time.isOverdue()) {
      throw session.transport.overdue(false);
    }
    return isSteppingDown();
  }

  /** Publishes a new value. Throws {@link LockLostException} if the term is over. */
  public void proclaim(String value) throws InterruptedException {
    check();
    session.ask(
        "election/proclaim",
        Wire.with(identity, "value", value.getBytes(UTF_8)),
        Transport.Kind.ORDINARY);
  }

  @Override
  JsonNode sendRelease(Request request, Map<String, Object> body) throws InterruptedException {
    return super.sendRelease(request, Wire.with(body, "failed", hasFailed));
  }

  void askToStepDown() {
    asked.complete(null);
  }
}
