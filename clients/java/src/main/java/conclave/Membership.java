package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** A member of slots in one session, from its Join to its Leave. One thread must begin both. */
final class Membership {
  final String owner = Contest.newOwner();
  final Session session;
  private final Slots slots;
  private final SlotCalls calls;
  private final ContextLoader loader;

  private long highestToken;
  private boolean isLeaving, hasJoined, wasRefused;
  private CompletableFuture<Void> left;

  Membership(Slots slots, Session session, SlotCalls calls, ContextLoader loader) {
    this.slots = slots;
    this.session = session;
    this.calls = calls;
    this.loader = loader;
  }

  /** However it ends, {@link #leave} must follow. */
  void join(String value) throws InterruptedException {
    session.holdings.add(this);
    try {
      ask(
          "slots/join",
          Transport.Kind.ORDINARY,
          "count",
          slots.count,
          "value",
          value.getBytes(UTF_8));
      hasJoined = true;
    } catch (ConclaveException e) {
      wasRefused = !e.mayHaveApplied;
      throw e;
    }
  }

  /** Call it in the order of the tokens. Reconnects and renewals repeat the held grants. */
  synchronized void onGrant(String election, long token) {
    if (token <= highestToken) {
      return;
    }
    highestToken = token;
    var slot =
        new Slot(
            new Contest.Won(slots.client, session, List.of(election), owner, owner, token, token));
    session.holdings.add(slot);
    if (isLeaving) {
      // Until the cluster knows of the drain and asks for it, a resigned slot would come back.
      slot.asked.thenRun(() -> calls.start(slot, loader));
    } else {
      calls.start(slot, loader);
    }
  }

  /**
   * Asks all slots to step down, and leaves once they have. It does not block, and acts once. The
   * result is done once the member has left, or can no longer do so.
   */
  CompletableFuture<Void> leave() {
    if (left == null) {
      List<SlotCall> last = stopServing();
      // As a release, it would queue behind the resignations.
      CompletableFuture<?> draining =
          last.isEmpty()
              ? new CompletableFuture<>()
              : Background.call(() -> ask("slots/leave", Transport.Kind.ORDINARY, "drain", true));
      last.forEach(it -> it.slot.askToStepDown());
      Background.Action leaving =
          () -> {
            draining.cancel(true);
            session.holdings.remove(this);
            sendLeave();
          };
      // Other loops wait for cleanups when they stop, so a cleanup must not wait for the work.
      var resigned = last.stream().map(it -> it.resigned).toArray(CompletableFuture<?>[]::new);
      left =
          CompletableFuture.allOf(resigned)
              .thenCompose(it -> session.cleanUp(Background.THREADS, leaving));
    }
    return left;
  }

  /** Returns the last calls that may run the work. */
  private synchronized List<SlotCall> stopServing() {
    isLeaving = true;
    return calls.of(owner);
  }

  /** It acknowledges the Join's request ID, so a Join that is still under way cannot follow it. */
  private void sendLeave() throws InterruptedException {
    try {
      if (!wasRefused) {
        ask("slots/leave", Transport.Kind.RELEASE);
      }
    } catch (ConclaveException e) {
      // The cluster would have refused an unanswered Join for the same reason.
      if (hasJoined || !e.is("PERMISSION_DENIED", "INVALID_NAME")) {
        throw e;
      }
    }
  }

  private JsonNode ask(String method, Transport.Kind kind, Object... fields)
      throws InterruptedException {
    var body = Wire.with(Wire.object("name", slots.name, "owner", owner), fields);
    return session.ask(method, body, kind);
  }
}
