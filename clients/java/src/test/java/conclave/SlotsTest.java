package conclave;

import static conclave.Checks.*;
import static conclave.Relay.Fault.HANG;
import static conclave.Relay.Fault.LOSE_RESPONSE;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.io.IOException;
import java.time.Duration;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.logging.Logger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

@ExtendWith(ConclaveExtension.class)
class SlotsTest {
  private static final Duration LONG = Duration.ofHours(1);

  private final BlockingQueue<Slot> started = new LinkedBlockingQueue<>();
  private final Semaphore gate = new Semaphore(0);
  private Relay relay;
  private Client client;

  @BeforeEach
  void connect(TestCluster cluster) throws IOException {
    relay = new Relay(cluster);
    client = relay.settings().ttl(LONG).connect();
  }

  @AfterEach
  void disconnect() throws IOException {
    client.close();
    relay.close();
  }

  @Test
  @Timeout(300)
  void manySlotsSpreadAndMoveWithoutOverlap(Client one, Client other) throws Exception {
    Set<Integer> busy = ConcurrentHashMap.newKeySet();
    var faults = new AtomicInteger();
    Slots.Work work =
        slot -> {
          boolean isAlone = busy.add(slot.index());
          try {
            slot.awaitSteppingDown();
          } finally {
            faults.addAndGet(isAlone && slot.loss().isEmpty() ? 0 : 1);
            busy.remove(slot.index());
          }
        };
    Slots slots = one.slots("many", 1024);
    SlotLoop first = slots.loop("a", work), second = other.slots("many", 1024).loop("b", work);
    run(first::run);
    eventually(() -> busy.size() == 1024);
    run(second::run);
    eventually(() -> shares(slots).equals(List.of(512, 512)));
    SlotMember newcomer = slots.members().get(1);
    assertEquals("b", newcomer.value());
    assertEquals("b", slots.owner(newcomer.slots().get(0)).orElseThrow().value());
    assertTrue(first.stop(LONG));
    eventually(() -> busy.size() == 1024);
    assertTrue(second.stop(LONG));
    assertEquals(List.of(), slots.members());
    assertEquals(0, faults.get());
  }

  @Test
  void aStopDrainsAndResignsEachSlotAfterItsWork() throws Exception {
    Slots slots = client.slots("stopped", 2);
    SlotLoop loop = slots.loop("", this::finishAtTheGate);
    var serving = run(loop::run);
    var owned = List.of(started.take(), started.take());
    var stop = call(() -> loop.stop(LONG));
    eventually(() -> slots.members().get(0).steppingDown().size() == 2);
    assertTrue(slots.members().get(0).isDraining());
    for (Slot slot : owned) {
      slot.awaitSteppingDown();
      slot.proclaim("finishing");
    }
    gate.release();
    eventually(() -> shares(slots).equals(List.of(1)));
    gate.release();
    assertTrue(stop.get());
    assertEquals(List.of(), slots.members());
    serving.get();
    assertNull(started.poll());
  }

  @Test
  void aStopInterruptsAtItsTimeoutAndNeedsNoDrain() throws Exception {
    Slots slots = client.slots("overdue", 2);
    SlotLoop loop = slots.loop("", this::ignoreRequests);
    run(loop::run);
    var owned = List.of(started.take(), started.take());
    relay.inject(HANG, "slots/leave");
    assertFalse(loop.stop(Duration.ZERO));
    gate.release(2);
    eventually(() -> owned.stream().allMatch(it -> it.loss().isPresent()));
    relay.heal("slots/leave");
    assertTrue(loop.stop(LONG));
    assertEquals(List.of(), slots.members());
    assertNull(started.poll());
  }

  @Test
  void workCanStopAnotherLoopWhileItsOwnStops() throws Exception {
    Election election = client.election("nested-leader");
    LeaderLoop inner = election.leaderLoop("", Leadership::awaitSteppingDown);
    run(inner::run);
    eventually(() -> election.leader().isPresent());
    Slots.Work work =
        slot -> {
          finishAtTheGate(slot);
          inner.stop(LONG);
        };
    Slots slots = client.slots("nested", 1);
    SlotLoop loop = slots.loop("", work);
    run(loop::run);
    started.take();
    var stop = call(() -> loop.stop(LONG));
    eventually(() -> slots.members().get(0).isDraining());
    gate.release();
    assertTrue(stop.get());
  }

  @Test
  void anInterruptDuringTheJoinLeavesNoMember(Client other) throws Exception {
    Semaphore lost = relay.inject(LOSE_RESPONSE, "slots/join");
    var serving = run(() -> client.slots("joining", 1).serve("", Slot::awaitSteppingDown));
    lost.acquire();
    serving.assertInterruptible();
    eventually(() -> other.slots("joining", 1).members().isEmpty());
  }

  @Test
  void aHungCallBlocksOnlyItsIndexAndTheStop(Client other) throws Exception {
    Slots slots = client.slots("lost", 2);
    Slots.Work work =
        slot -> {
          started.add(slot);
          if (slot.index() == 0) {
            gate.acquireUninterruptibly();
          }
          slot.awaitSteppingDown();
        };
    SlotLoop loop = slots.loop("", work);
    run(loop::run);
    started.take();
    revoke(other, started.take());
    assertEquals(1, started.take().index());
    var terms = new HashSet<Long>();
    eventually(
        () -> {
          slots.owner(0).ifPresent(it -> terms.add(it.term()));
          return terms.size() == 2;
        });
    assertNull(started.poll());
    gate.release();
    Slot again = started.take();
    assertEquals(0, again.index());
    revoke(other, again);
    eventually(() -> slots.members().size() == 1);
    var stop = call(() -> loop.stop(LONG));
    eventually(() -> slots.members().isEmpty());
    assertFalse(stop.task().isDone());
    gate.release();
    assertTrue(stop.get());
  }

  @Test
  void aLostSessionIsClosedOnlyAfterItsLocks(Client other) throws Exception {
    // The close waits for 15% of the TTL.
    client.close();
    client = relay.settings().ttl(Duration.ofSeconds(30)).connect();
    Slots slots = client.slots("closed", 1);
    Grant lock = client.lock("beside-slots");
    run(() -> slots.serve("a", Slot::awaitSteppingDown));
    eventually(() -> slots.members().size() == 1);
    lock.session.end(new Loss(Loss.Reason.SESSION_EXPIRED));
    eventually(() -> slots.members().size() == 2);
    assertTrue(other.tryLock("beside-slots", Duration.ZERO).isEmpty());
    assertThrows(LockLostException.class, lock::close);
    eventually(() -> slots.members().size() == 1);
    assertEquals(Duration.ZERO, slots.members().get(0).benched());
  }

  @Test
  void aLostSessionIsNotClosedBeforeItCouldExpire() throws Exception {
    Slots slots = client.slots("kept", 2);
    run(() -> slots.serve("a", this::finishAtTheGate));
    Session lost = started.take().session;
    started.take();
    lost.end(new Loss(Loss.Reason.SESSION_EXPIRED));
    gate.release(2);
    eventually(() -> client.session() != lost && slots.members().size() == 2);
    // The loop would close the session before it joins, so a close has had a head start on these.
    client.queue("kept").putAll(Collections.nCopies(1000, NewJob.of("")));
    assertEquals(lost.id, "" + slots.members().get(0).sessionId());
  }

  @Test
  void operatorsMoveDrainAndResume(Client other) throws Exception {
    Slots slots = other.slots("operated", 1);
    run(() -> client.slots("operated", 1).serve("a", this::ignoreRequests));
    Slot first = started.take();
    run(() -> slots.serve("b", Slot::awaitSteppingDown));
    eventually(() -> slots.members().size() == 2);
    var transfer = call(() -> slots.transfer(0, "b", Duration.ZERO));
    assertEquals(Loss.Reason.FORCED, first.onLoss().get().reason());
    assertEquals(Optional.empty(), slots.owner(0));
    gate.release(2);
    assertEquals("b", transfer.get().value());
    SlotMember forced = slots.members().get(0);
    assertFalse(forced.benched().isZero() || forced.benchReason().isEmpty());
    slots.resume("a");
    assertEquals(Duration.ZERO, slots.members().get(0).benched());
    relay.inject(LOSE_RESPONSE, "slots/drain", 1);
    client.slots("operated", 1).drain("b");
    assertTrue(slots.members().get(1).isDrained());
    assertEquals(0, shares(slots).get(1));
  }

  @Test
  void aDrainOutlastsTheTimeoutButNotAnOutage() throws Exception {
    Semaphore attempts = relay.inject(HANG, "slots/drain");
    try (Client operator = relay.settings().timeout(Duration.ofSeconds(2)).connect()) {
      var drain = run(() -> operator.slots("slow", 1).drain("a"));
      attempts.acquire(2);
      relay.inject(HANG, "lock/check");
      assertInstanceOf(UnavailableException.class, drain.failure());
    }
  }

  @Test
  void aReconnectFindsGrantsAndRequestsOnce(Client other) throws Exception {
    Slots slots = other.slots("reconnected", 12);
    relay.inject(HANG, "session/watch");
    Slots.Work work =
        slot -> {
          started.add(slot);
          slot.awaitSteppingDown();
        };
    SlotLoop loop = client.slots("reconnected", 12).loop("", work);
    run(loop::run);
    eventually(() -> shares(slots).equals(List.of(12)));
    relay.heal("session/watch");
    relay.disconnect();
    eventually(() -> started.size() == 12);
    relay.inject(HANG, "session/watch");
    relay.disconnect();
    run(() -> slots.serve("", Slot::awaitSteppingDown));
    eventually(() -> slots.members().get(0).steppingDown().size() == 6);
    relay.heal("session/watch");
    relay.disconnect();
    eventually(() -> shares(slots).equals(List.of(6, 6)));
    assertEquals(6, started.stream().filter(it -> !it.isSteppingDown()).count());
    assertTrue(loop.stop(LONG));
    assertEquals(12, started.size());
  }

  @Test
  void workThatEndsByItselfRunsAgainAndCanStopItsLoop() throws Exception {
    var self = new CompletableFuture<SlotLoop>();
    Slots.Work work =
        slot -> {
          started.add(slot);
          if (started.size() == 1) {
            throw new IOException("broken");
          } else if (started.size() == 3) {
            self.get().stop(LONG);
            slot.awaitSteppingDown();
          }
        };
    self.complete(client.slots("failing", 1).loop("", work));
    var logged = new CopyOnWriteArrayList<String>();
    Logger logger = Logger.getLogger("conclave");
    logger.setFilter(it -> logged.add(it.getMessage()));
    try {
      self.get().run();
    } finally {
      logger.setFilter(null);
    }
    assertEquals(3, started.stream().map(Slot::token).distinct().count());
    assertEquals(1, logged.stream().filter("the work of failing/0 failed"::equals).count());
  }

  @Test
  void aRejectionOrAClosedClientEndsTheLoop() throws Exception {
    Slots slots = client.slots("rejected", 2);
    assertThrows(IllegalArgumentException.class, () -> client.slots("rejected", 0));
    assertThrows(IllegalArgumentException.class, () -> slots.owner(2));
    assertThrows(IllegalArgumentException.class, () -> slots.owner(-1));
    assertEquals(Optional.empty(), slots.owner(1));
    var serving = run(() -> slots.serve("", Slot::awaitSteppingDown));
    eventually(() -> slots.members().size() == 1);
    long session = slots.members().get(0).sessionId();
    var rejection =
        assertThrows(
            ConclaveException.class, () -> client.slots("rejected", 3).serve("", slot -> {}));
    assertEquals("INVALID_COUNT", rejection.reason());
    assertEquals("2", rejection.metadata().get("count"));
    assertEquals("" + session, client.session().id);
    client.close();
    assertTrue(assertInstanceOf(ConclaveException.class, serving.failure()).is("CLIENT_CLOSED"));
  }

  @Test
  void anErrorAroundTheWorkGivesUpTheSession() throws Exception {
    run(client.slots("unserved", 1).loop("", this::finishAtTheGate)::run);
    Slot slot = started.take();
    var call = new SlotCall(slot);
    call.launch(
        Background.THREADS,
        () -> {
          throw new OutOfMemoryError();
        });
    call.returned.get();
    assertEquals(Loss.Reason.ABANDONED, slot.onLoss().get().reason());
    gate.release();
  }

  private void finishAtTheGate(Slot slot) throws InterruptedException {
    started.add(slot);
    slot.awaitSteppingDown();
    gate.acquire();
  }

  /** Ends only after an interrupt, and then only once it has passed the gate. */
  private void ignoreRequests(Slot slot) throws InterruptedException {
    started.add(slot);
    try {
      Thread.sleep(LONG.toMillis());
    } finally {
      gate.acquireUninterruptibly();
    }
  }

  private static List<Integer> shares(Slots slots) throws InterruptedException {
    return slots.members().stream().map(it -> it.slots().size()).toList();
  }
}
