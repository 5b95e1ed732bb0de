package conclave;

import static conclave.Checks.*;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import conclave.spring.ConclaveLockRegistry;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.integration.leader.Context;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;

@ExtendWith(ConclaveExtension.class)
class ElectionsTest {
  @Test
  void theLeaderProclaims(Client client) throws Exception {
    Election election = client.election("values");
    try (Leadership leadership = election.campaign("first")) {
      assertTrue(election.tryCampaign("other", Duration.ZERO).isEmpty());
      assertEquals("first", election.leader().orElseThrow().value());
      leadership.proclaim("zweite Größe");
      assertEquals(
          Optional.of(new Election.Leader(leadership.token(), "zweite Größe")), election.leader());
    }
    assertTrue(election.leader().isEmpty());
  }

  @Test
  void theLoopInterruptsALostTermAndLeadsAgain(Client client) throws Exception {
    var events = new LinkedBlockingQueue<String>();
    var leading =
        run(
            () ->
                client
                    .election("loop")
                    .lead(
                        "",
                        leadership -> {
                          events.add("began");
                          try {
                            new CountDownLatch(1).await();
                          } finally {
                            events.add("ended");
                          }
                        }));
    assertEquals("began", events.take());
    forceRelease(client, "loop");
    assertEquals(List.of("ended", "began"), List.of(events.take(), events.take()));
    leading.assertInterruptible();
    assertEquals("ended", events.poll());
    assertTrue(client.election("loop").leader().isEmpty());
  }

  @Test
  void theLoopResignsWhenItsServiceEnds(Client client) throws Exception {
    Election election = client.election("ends");
    election.lead("", Leadership::check);
    var failure =
        assertThrows(
            ExecutionException.class,
            () ->
                election.lead(
                    "",
                    leadership -> {
                      throw new IOException("broken");
                    }));
    assertInstanceOf(IOException.class, failure.getCause());
    assertTrue(election.leader().isEmpty());
  }

  @Test
  void anObserverSeesEveryChangeAcrossConnections(Client client, TestCluster cluster)
      throws Exception {
    try (var relay = new Relay(cluster);
        Client observer = relay.settings().connect()) {
      Observation changes = observer.election("observed").observe();
      assertEquals(Optional.empty(), changes.next());
      // More than an observation buffers.
      int count = 300;
      try (Leadership leadership = client.election("observed").campaign("0")) {
        for (int i = 1; i < count; i++) {
          leadership.proclaim("" + i);
          if (i == 10) {
            relay.disconnect();
          }
        }
      }
      for (int i = 0; i < count; i++) {
        assertEquals("" + i, changes.next().orElseThrow().value());
      }
      assertEquals(Optional.empty(), changes.next());
      call(changes::next).assertInterruptible();
      var waiting = call(changes::next);
      changes.close();
      assertInstanceOf(IllegalStateException.class, waiting.failure());
    }
  }

  @Test
  void anObservationEndsWithARejectionOrItsClient(TestCluster cluster) throws Exception {
    Client client = cluster.settings().connect();
    Observation nameless = client.election("").observe();
    assertEquals("INVALID_NAME", assertThrows(ConclaveException.class, nameless::next).reason());
    Observation changes = client.election("closed").observe();
    changes.next();
    client.close();
    assertEquals("CLIENT_CLOSED", assertThrows(ConclaveException.class, changes::next).reason());
  }

  @Test
  void springElectsOneLeaderThatYieldsAfterAForcedRelease(Client one, Client other)
      throws Exception {
    var events = new LinkedBlockingQueue<String>();
    var first = initiator(one, "first", events);
    assertEquals("first leads", events.take());
    var second = initiator(other, "second", events);
    try {
      contenders(one, "spring/role", 2);
      assertNull(events.poll());
      forceRelease(one, "spring/role");
      assertEquals(Set.of("first yields", "second leads"), Set.of(events.take(), events.take()));
      second.stop();
      assertEquals(Set.of("second yields", "first leads"), Set.of(events.take(), events.take()));
    } finally {
      first.destroy();
      second.destroy();
    }
  }

  private static LockRegistryLeaderInitiator initiator(
      Client client, String id, BlockingQueue<String> events) {
    var registry = new ConclaveLockRegistry(client, "spring/");
    var candidate =
        new DefaultCandidate(id, "role") {
          @Override
          public void onGranted(Context context) {
            long token = registry.obtain(getRole()).grant().token();
            events.add(id + (token > 0 ? " leads" : " has no token"));
          }

          @Override
          public void onRevoked(Context context) {
            events.add(id + " yields");
          }
        };
    var initiator = new LockRegistryLeaderInitiator(registry, candidate);
    // It is also how long a candidate stays in the queue. The second must not be between two waits.
    initiator.setHeartBeatMillis(id.equals("first") ? 100 : 600_000);
    initiator.start();
    return initiator;
  }
}
