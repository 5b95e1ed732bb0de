package conclave;

import static conclave.Checks.*;
import static conclave.Relay.Fault.HANG;
import static conclave.Relay.Fault.LOSE_RESPONSE;
import static java.time.Duration.ZERO;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.function.Executable;

@ExtendWith(ConclaveExtension.class)
class SafePointsTest {
  private static final Duration LONG = Duration.ofHours(1);

  @Test
  void thePinFollowsTheOldestTransactionOfAllHandles(Client client) throws Exception {
    SafePoint gc = client.safePoint("oldest");
    assertEquals(0, gc.get());
    Pin first = gc.pin(), second = client.safePoint("oldest").pin();
    assertTrue(gc.advance(ZERO) <= first.timestamp());
    assertEquals(first.timestamp(), moveAndAdvance(client, "oldest"));
    first.close();
    assertEquals(second.timestamp(), moveAndAdvance(client, "oldest"));
    assertEquals(second.timestamp(), gc.get());
    second.close();
    assertTrue(moveAndAdvance(client, "oldest") > second.timestamp());
  }

  @Test
  void onlyTheFirstTransactionWrites(Client client) throws Exception {
    long before = requests(client, "SafePoint/Pin");
    for (int round = 0; round < 2; round++) {
      for (var it : together(20, caller -> client.safePoint("once").pin())) {
        it.get().close();
      }
    }
    assertEquals(1, requests(client, "SafePoint/Pin") - before);
  }

  @Test
  void aTransactionThatAwaitsItsTimestampCountsUntilItGivesUp(TestCluster cluster)
      throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().connect()) {
      client.safePoint("awaiting").pin().close();
      long highest = client.timestamp();
      var hung = relay.inject(HANG, "oracle/get", 1);
      var beginning = call(client.safePoint("awaiting")::pin);
      hung.acquire();
      client.session().pins.move("awaiting");
      beginning.assertInterruptible();
      assertEquals(highest, client.safePoint("awaiting").advance(ZERO));
      assertTrue(moveAndAdvance(client, "awaiting") > highest);
    }
  }

  @Test
  void aPinMovesByItselfEvenIfItsCallerGaveUp(TestCluster cluster) throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().connect()) {
      SafePoint gc = client.safePoint("idle");
      var created = relay.inject(LOSE_RESPONSE, "safe_point/pin");
      var beginning = call(gc::pin);
      created.acquire();
      beginning.assertInterruptible();
      long later = client.timestamp();
      assertTrue(gc.advance(ZERO) <= later);
      relay.heal("safe_point/pin");
      eventually(() -> gc.advance(ZERO) > later);
    }
  }

  @Test
  void aLostSessionFailsItsTransactionsAndTheNextPinsAnew(Client client, Client other)
      throws Exception {
    SafePoint gc = client.safePoint("lost");
    Pin lost = gc.pin();
    Grant grant = client.lock("lost").detach();
    revoke(other, grant);
    grant.onLoss().get();
    assertThrows(SessionLostException.class, lost::close);
    lost.close();
    assertTrue(gc.advance(ZERO) > lost.timestamp());
    try (Pin next = gc.pin()) {
      assertTrue(gc.advance(ZERO) <= next.timestamp());
    }
  }

  @Test
  void aCheckAsksAboutTheSessionOfItsTransaction(Client other, TestCluster cluster)
      throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().connect()) {
      relay.inject(HANG, "session/watch");
      Pin lost = client.safePoint("checked").pin();
      lost.check();
      revoke(other, client.lock("checked").detach());
      assertThrows(SessionLostException.class, lost::check);
      Pin next = client.safePoint("checked").pin();
      next.check();
      assertThrows(SessionLostException.class, lost::check);
      next.close();
      assertThrows(IllegalStateException.class, next::check);
    }
  }

  @Test
  void aHoldOutlivesItsClientAndIsReleasedOnce(Client holder, TestCluster cluster)
      throws Exception {
    long at = holder.timestamp();
    holder.safePoint("held").hold("backup", at, LONG);
    holder.close();
    try (var relay = new Relay(cluster);
        Client client = relay.settings().connect()) {
      SafePoint gc = client.safePoint("held");
      assertTrue(gc.advance(LONG) < at);
      assertEquals(at, gc.advance(ZERO));
      relay.inject(LOSE_RESPONSE, "safe_point/release", 1);
      assertEquals(List.of(true, false), List.of(gc.release("backup"), gc.release("backup")));
      assertTrue(gc.advance(ZERO) > at);
      assertEquals("TIMESTAMP_TOO_OLD", reasonOf(() -> gc.hold("backup", at, LONG)));
    }
  }

  @Test
  void aSessionPinsAfterItsFirstPinWasRejected(TestCluster cluster) throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().connect()) {
      relay.edit(request -> request.replace("/v1/safe_point/", "/no/safe_point/"));
      SafePoint gc = client.safePoint("rejected");
      assertEquals("UNROUTED", reasonOf(gc::pin));
      relay.edit(request -> request);
      gc.pin().close();
    }
  }

  @Test
  void badArgumentsAreRejected(Client client) {
    SafePoint gc = client.safePoint("bad");
    assertThrows(IllegalArgumentException.class, () -> gc.hold("a", -1, LONG));
    assertThrows(IllegalArgumentException.class, () -> gc.advance(LONG.negated()));
    assertThrows(NullPointerException.class, () -> gc.release(null));
    assertTrue(reasonOf(() -> gc.hold("a", 1, ZERO)).startsWith("INVALID_"));
    assertTrue(reasonOf(client.safePoint("")::pin).startsWith("INVALID_"));
  }

  private static long moveAndAdvance(Client client, String name) throws InterruptedException {
    client.session().pins.move(name);
    return client.safePoint(name).advance(ZERO);
  }

  private static String reasonOf(Executable call) {
    return assertThrows(ConclaveException.class, call).reason();
  }
}
