package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;

/** A member of slots in one session, from its Join to its Leave. One thread must begin both. */
final class Membership {
  /**
   * Its futures are done once no work runs, and once the member has left or its session is lost.
   */
  record Departure(CompletableFuture<Void> idle, CompletableFuture<Void> left) {}

  final String owner = Contest.newOwner();
  final Session session;
  private final Slots slots;
  private final Slots.Work work;
  private final ContextLoader loader;

  /** Those that have not resigned yet. */
  private final Set<SlotCall> calls = ConcurrentHashMap.newKeySet();

  /** By index, the end of the latest call. */
  private final Map<Integer, CompletableFuture<Void>> latest = new HashMap<>();

  private long highestToken;
  private boolean isLeaving, hasJoined, wasRefused;
  private Departure departure;

  Membership(Slots slots, Session session, Slots.Work work, ContextLoader loader) {
    this.slots = slots;
    this.session = session;
    this.work = work;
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

  /** Call it in the order of the tokens. Each reconnect of the events repeats the held grants. */
  synchronized void onGrant(String election, long token) {
    if (token <= highestToken) {
      return;
    }
    highestToken = token;
    var slot =
        new Slot(new Contest.Won(slots.client, session, election, owner, owner, token, token));
    session.holdings.add(slot);
    if (isLeaving) {
      // Until the cluster knows of the drain and asks for it, a resigned slot would come back.
      slot.asked.thenRun(() -> start(slot));
    } else {
      start(slot);
    }
  }

  /** Asks all slots to step down, and leaves once they have. It does not block, and acts once. */
  Departure leave() {
    if (departure == null) {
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
      CompletableFuture<Void> left =
          all(last, it -> it.resigned)
              .thenCompose(it -> session.cleanUp(Background.THREADS, leaving));
      departure = new Departure(all(last, it -> it.returned), left);
    }
    return departure;
  }

  void interruptCalls() {
    calls.forEach(it -> it.interruption.request());
  }

  boolean hasCallOnThisThread() {
    return calls.stream().anyMatch(it -> it.interruption.isOnThisThread());
  }

  private synchronized void start(Slot slot) {
    var call = new SlotCall(slot);
    calls.add(call);
    call.resigned.thenRun(() -> calls.remove(call));
    CompletableFuture<Void> earlier = latest.put(slot.index(), call.returned);
    call.start(work, loader, earlier != null ? earlier : CompletableFuture.completedFuture(null));
  }

  /** Returns the last calls that may run the work. */
  private synchronized List<SlotCall> stopServing() {
    isLeaving = true;
    return List.copyOf(calls);
  }

  /** It acknowledges the Join's request ID, so a Join that is still under way cannot follow it. */
  private void sendLeave() throws InterruptedException {
    try {
      if (!wasRefused) {
        ask("slots/leave", Transport.Kind.RELEASE);
      }
    } catch (ConclaveException e) {
      // The cluster would have refused an unanswered Join for the same reason.
      if (hasJoined || !e.is("PERMISSION_DENIED", "UPGRADE_UNFINISHED", "INVALID_NAME")) {
        throw e;
      }
    }
  }

  private JsonNode ask(String method, Transport.Kind kind, Object... fields)
      throws InterruptedException {
    var body = Wire.with(Wire.object("name", slots.name, "owner", owner), fields);
    return Wire.callNew(() -> session.ask(method, body, kind));
  }

  private static CompletableFuture<Void> all(
      List<SlotCall> calls, Function<SlotCall, CompletableFuture<Void>> step) {
    return CompletableFuture.allOf(calls.stream().map(step).toArray(CompletableFuture<?>[]::new));
  }
}
