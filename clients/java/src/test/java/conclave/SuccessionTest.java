package conclave;

import static conclave.Checks.*;
import static conclave.Relay.Fault.HANG;
import static conclave.Relay.Fault.LOSE_RESPONSE;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.function.Executable;

/** Priorities and transfers. */
@ExtendWith(ConclaveExtension.class)
class SuccessionTest {
  private static final Duration LONG = Duration.ofHours(1);

  @Test
  void theHighestPriorityLeadsNext(Client client) throws Exception {
    Election election = client.election("ranked");
    var order = new LinkedBlockingQueue<String>();
    try (Leadership first = election.campaign("")) {
      int count = 1;
      for (String value : List.of("0a", "5a", "9a", "5b")) {
        Election ranked = election.withPriority(value.charAt(0) - '0');
        run(() -> ranked.lead(value, leadership -> order.add(value)));
        contenders(client, "ranked", ++count);
      }
      assertFalse(first.awaitSteppingDown(Duration.ZERO));
    }
    for (String value : List.of("9a", "5a", "5b", "0a")) {
      assertEquals(value, order.take());
    }
  }

  @Test
  void aPreemptedLeaderHoldsUntilItResigns(Client client) throws Exception {
    Election election = client.election("preempted");
    Leadership low = election.campaign("low");
    var high = call(() -> election.withPriority(1, Duration.ZERO).campaign("high"));
    low.awaitSteppingDown();
    client.queue("preempted").putAll(List.of(NewJob.of("")), low.guard());
    low.close();
    assertFalse(high.get().isSteppingDown());
    forceRelease(client, "preempted");
    assertTrue(high.get().awaitSteppingDown(LONG));
  }

  @Test
  void theLoopFinishesItsWorkAndCampaignsAgain(Client client, TestCluster cluster)
      throws Exception {
    var events = new LinkedBlockingQueue<String>();
    Election.Service service =
        leadership -> {
          events.add("began");
          leadership.awaitSteppingDown();
          leadership.proclaim("finishing");
          events.add("finished");
        };
    Election election = client.election("planned");
    var leading = run(() -> election.lead("a", service));
    assertEquals("began", events.take());
    call(() -> election.campaign("b"));
    contenders(client, "planned", 2);
    var chosen = call(() -> election.campaign("c"));
    contenders(client, "planned", 3);
    try (var relay = new Relay(cluster);
        Client operator = relay.settings().connect()) {
      relay.inject(LOSE_RESPONSE, "election/transfer", 1);
      Election.Leader next = operator.election("planned").transfer("c", LONG);
      assertEquals(new Election.Leader(chosen.get().token(), "c"), next);
    }
    assertEquals("finished", events.poll());
    contenders(client, "planned", 3);
    var back = call(() -> election.transfer("a"));
    chosen.get().awaitSteppingDown();
    chosen.get().close();
    assertEquals("a", back.get().value());
    assertEquals("began", events.take());
    leading.assertInterruptible();
  }

  @Test
  void leadOutlastsAFailureDuringAHandover(Client client) throws Exception {
    Election election = client.election("failing");
    Election.Service service =
        leadership -> {
          leadership.awaitSteppingDown();
          throw new IllegalStateException("broken");
        };
    var leading = run(() -> election.lead("a", service));
    contenders(client, "failing", 1);
    election.withPriority(1, Duration.ZERO).campaign("b").close();
    eventually(() -> leading.task().isDone() || election.leader().isPresent());
    leading.assertInterruptible();
  }

  @Test
  void onlyALeaderWithAPriorityResignsAsFailed(Client other, TestCluster cluster) throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().directCalls(true).connect()) {
      var flags = new CopyOnWriteArrayList<Boolean>();
      relay.edit(
          request -> {
            if (request.contains("/election/resign ")) {
              flags.add(request.contains("\"failed\":true"));
            }
            return request;
          });
      Election.Service broken =
          leadership -> {
            throw new IllegalStateException("broken");
          };
      for (Election it :
          List.of(
              client.election("plain"),
              client.election("benched").withPriority(9),
              client.election("benched").withPriority(9))) {
        assertThrows(ExecutionException.class, () -> it.lead("a", broken));
        assertTrue(it.leader().isEmpty());
      }
      assertEquals(List.of(false, true, true), flags);
    }
    Election election = other.election("benched");
    Leadership first = election.campaign("");
    call(() -> election.withPriority(9).campaign("a"));
    contenders(other, "benched", 2);
    call(() -> election.withPriority(1).campaign("b"));
    contenders(other, "benched", 3);
    first.close();
    assertEquals("b", election.leader().orElseThrow().value());
  }

  @Test
  void theSuccessorOfAForcedLeaderWaitsForItsService(Client other, TestCluster cluster)
      throws Exception {
    var interrupted = new CountDownLatch(1);
    var gate = new Semaphore(0);
    Election.Service service =
        leadership -> {
          try {
            leadership.proclaim("started");
            Thread.sleep(LONG.toMillis());
          } finally {
            interrupted.countDown();
            gate.acquireUninterruptibly();
          }
        };
    Election election = other.election("forced");
    try (Client client = cluster.settings().ttl(LONG).connect()) {
      run(() -> client.election("forced").lead("", service));
      eventually(() -> election.leader().filter(it -> it.value().equals("started")).isPresent());
      call(() -> election.campaign("next"));
      contenders(other, "forced", 2);
      var transfer = call(() -> election.transfer(Duration.ZERO));
      interrupted.await();
      assertTrue(election.leader().isEmpty());
      gate.release();
      assertEquals("next", transfer.get().value());
    }
  }

  @Test
  void aRequestArrivesBeforeTheGrantOrAfterAReconnect(Client other, TestCluster cluster)
      throws Exception {
    for (String method : List.of("election/campaign", "session/watch")) {
      String name = method.replace('/', '-');
      Election election = other.election(name);
      try (var relay = new Relay(cluster);
          Client client = relay.settings().ttl(LONG).connect()) {
        relay.inject(method.equals("session/watch") ? HANG : LOSE_RESPONSE, method);
        var first = call(() -> client.election(name).campaign(""));
        contenders(other, name, 1);
        call(() -> election.campaign("next"));
        contenders(other, name, 2);
        var transfer = call(() -> election.transfer(LONG));
        var query = Wire.object("name", name);
        eventually(
            () ->
                other
                    .transport
                    .call("election/list", query)
                    .at("/elections/0")
                    .hasNonNull("step_down"));
        relay.heal(method);
        if (method.equals("session/watch")) {
          relay.disconnect();
        }
        first.get().awaitSteppingDown();
        first.get().close();
        assertEquals("next", transfer.get().value());
      }
    }
  }

  @Test
  void aTransferWithoutATermIsNotRepeated(TestCluster cluster) throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().connect()) {
      relay.inject(LOSE_RESPONSE, "election/transfer", 1);
      Election election = client.election("leaderless");
      assertTrue(assertThrows(UnavailableException.class, election::transfer).mayHaveApplied);
    }
  }

  @Test
  void badInputChangesNothing(Client client) throws Exception {
    Election election = client.election("bad");
    assertThrows(IllegalArgumentException.class, () -> election.withPriority(-1));
    assertEquals("NOT_TRANSFERABLE", reason(election::transfer));
    try (Leadership leadership = election.campaign("only")) {
      assertEquals("NO_SUCCESSOR", reason(election::transfer));
      assertEquals("NO_SUCCESSOR", reason(() -> election.transfer("nobody")));
      assertEquals("INVALID_ARGUMENT", reason(() -> election.transfer(Duration.ofDays(2))));
      assertEquals(leadership.token(), election.transfer("only").term());
      assertFalse(leadership.isSteppingDown());
    }
  }

  private static String reason(Executable call) {
    return assertThrows(ConclaveException.class, call).reason();
  }
}
