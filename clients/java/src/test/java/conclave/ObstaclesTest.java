package conclave;

import static conclave.Checks.*;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** Ordinary keys that block a lock or an election. */
@ExtendWith(ConclaveExtension.class)
class ObstaclesTest {
  @Test
  void anErrorNamesTheKey(Client client) throws Exception {
    put(client, "report/color");
    LockSpec lock = LockSpec.exclusive("report").atLeast(Duration.ofMinutes(1));
    var error = assertThrows(ConclaveException.class, () -> client.lock(lock));
    assertEquals("LOCK_HELD", error.reason());
    assertTrue(error.getMessage().contains("report/color"), error.getMessage());
  }

  @Test
  void pollingLogsTheKeyOnce(Client client) throws Exception {
    put(client, "polled/color");
    put(client, "timed/color");
    logOf(
        logged -> {
          for (int i = 0; i < 3; i++) {
            assertTrue(client.tryLock("polled", Duration.ZERO).isEmpty());
            assertTrue(client.election("timed").tryCampaign("", Duration.ofMillis(50)).isEmpty());
          }
          assertEquals(1, count(logged, "polled/color"));
          assertEquals(1, count(logged, "timed/color"));
        });
  }

  @Test
  void longWaitsShareACheckEachMinute(TestCluster cluster) throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().connect()) {
      AtomicInteger checks = countAndDelayChecks(relay);
      put(client, "second/color");
      put(client, "primary/color");
      logOf(
          logged -> {
            long start = Time.now();
            together(10, i -> client.lock(LockSpec.shared("first").and(LockSpec.shared("second"))));
            call(() -> client.election("primary").campaign(""));
            eventually(() -> count(logged, "/color") == 2);
            client.obstacles.ask(start + 60_000);
            assertEquals(3, checks.get());
            client.obstacles.ask(Time.now() + 60_000);
            assertEquals(6, checks.get());
            assertEquals(2, count(logged, "second/color"));
            assertEquals(2, count(logged, "primary/color"));
          });
    }
  }

  @Test
  void aShortWaitCostsNoCheck(TestCluster cluster) throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().connect()) {
      AtomicInteger checks = countAndDelayChecks(relay);
      long start = Time.now();
      client.obstacles.during(
          List.of("short"),
          () -> {
            client.obstacles.ask(start + 4_999);
            return null;
          });
      client.obstacles.ask(start + 60_000);
      assertEquals(0, checks.get());
    }
  }

  /** The delay makes the client's timer fire during each round of three checks. */
  private static AtomicInteger countAndDelayChecks(Relay relay) {
    var checks = new AtomicInteger();
    relay.edit(
        request -> {
          if (request.contains("\"token\":0")) {
            checks.incrementAndGet();
            LockSupport.parkNanos(Duration.ofMillis(600).toNanos());
          }
          return request;
        });
    return checks;
  }

  private static long count(List<String> logged, String part) {
    return logged.stream().filter(it -> it.contains(part)).count();
  }

  private static void put(Client client, String key) throws Exception {
    etcd(client, "kv/put", Wire.object("key", key.getBytes(UTF_8)));
  }
}
