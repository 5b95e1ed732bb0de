package conclave;

import static conclave.Checks.*;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

@ExtendWith(ConclaveExtension.class)
class ConnectionTest {
  @Test
  void timestampsIncreaseAndRejectionsHaveReasons(Client client) throws Exception {
    long first = client.timestamps(1_000_000);
    assertTrue(client.timestamp() >= first + 1_000_000);
    var rejection = assertThrows(ConclaveException.class, () -> client.lock(""));
    assertEquals("INVALID_NAME", rejection.reason());
    assertFalse(rejection.mayHaveApplied());
  }

  @Test
  void settingsAreValidated() {
    for (String endpoint : List.of("", "ftp://a", "a/b", "user@a", "a:70000", "a b")) {
      assertThrows(
          IllegalArgumentException.class,
          new Settings(Map.of()).endpoints(endpoint)::servers,
          endpoint);
    }
    var servers = new Settings(Map.of("CONCLAVE_ENDPOINTS", "a, https://b:1/,[::1]")).servers();
    assertEquals("[http://a:2379, https://b:1, http://[::1]:2379]", servers.toString());
    var listed = new Settings(Map.of()).endpoints("a, https://b:1/", "[::1]").servers();
    assertEquals(servers.toString(), listed.toString());
    assertThrows(
        IllegalArgumentException.class, () -> new Settings(Map.of("CONCLAVE_NAMESPACE", "x/")));
  }

  @Test
  void aCaExcludesPlaintextEndpoints() {
    var settings = new Settings(Map.of("CONCLAVE_CACERT", "ca.pem")).endpoints("a, http://b:1 ");
    assertEquals(
        "a CA certificate is set, but http://b:1 would get plaintext; write https://",
        assertThrows(IllegalArgumentException.class, settings::connect).getMessage());
    assertThrows(IllegalArgumentException.class, settings.endpoints("HTTP://b:1")::servers);
    assertEquals("[https://a:2379]", settings.endpoints("a").servers().toString());
  }

  @Test
  void aSilentServerIsNamedAndLeft(TestCluster cluster) throws Exception {
    try (var silent = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"))) {
      String address = "127.0.0.1:" + silent.getLocalPort();
      try (Client client = cluster.settings().endpoints(address).connect()) {
        var failure =
            assertThrows(
                UnavailableException.class,
                () -> Client.within(Duration.ofMillis(100), () -> client.lock("a")));
        assertTrue(failure.getMessage().contains(address), failure.getMessage());
      }
      try (Client client =
          cluster
              .settings()
              .endpoints(address, cluster.environment().get("CONCLAVE_ENDPOINTS"))
              .timeout(Duration.ofMinutes(5))
              .connect()) {
        client.lock("a").close();
      }
    }
  }

  @Test
  void aWaitThatRunsOutDoesNotReadAsAnOutage(Client client, Client holder) throws Exception {
    Grant held = holder.lock("held");
    var failure =
        assertThrows(
            UnavailableException.class,
            () -> Client.within(Duration.ofMillis(200), () -> client.lock("held")));
    assertTrue(failure.getMessage().contains("while waiting"), failure.getMessage());
    held.close();
  }

  @Test
  void closingStopsTheHttpThreads(TestCluster cluster) throws Exception {
    Set<Thread> before = Thread.getAllStackTraces().keySet();
    Client client = cluster.settings().directCalls(false).connect();
    client.lock("threads").close();
    var started =
        Thread.getAllStackTraces().keySet().stream()
            .filter(it -> !before.contains(it) && it.getName().startsWith("HttpClient"))
            .toList();
    assertFalse(started.isEmpty());
    client.close();
    for (Thread thread : started) {
      thread.join();
    }
  }

  @Test
  void aFullCommonPoolDelaysNoCall(Client client) throws Exception {
    // With fewer threads, futures would not use the pool at all.
    assertEquals(2, ForkJoinPool.getCommonPoolParallelism());
    var gate = new Semaphore(0);
    try {
      for (int i = 0; i < 2; i++) {
        ForkJoinPool.commonPool().execute(gate::acquireUninterruptibly);
      }
      eventually(() -> gate.getQueueLength() == 2);
      Grant grant = client.lock("pool");
      forceRelease(client, "pool");
      grant.onLoss().get();
    } finally {
      gate.release(2);
    }
  }

  @Test
  void tlsFilesAreReadAgain(@TempDir Path directory) throws Exception {
    try (var cluster = TestCluster.start("--nodes=1", "--tls");
        Client client = cluster.settings().connect()) {
      client.lock("a").close();
      Path authority = directory.resolve("ca.pem");
      Files.copy(Path.of(cluster.environment().get("CONCLAVE_CERT")), authority);
      try (Client late = cluster.settings().caCertificate(authority).connect()) {
        eventually(
            () -> {
              assertThrows(
                  UnavailableException.class,
                  () -> Client.within(Duration.ofMillis(500), late::timestamp));
              return late.transport.cause().contains("SSL");
            });
        Files.write(
            authority, Files.readAllBytes(Path.of(cluster.environment().get("CONCLAVE_CACERT"))));
        late.lock("a").close();
      }
    }
  }

  @Test
  void usersLogInAgain(@TempDir Path directory) throws Exception {
    try (var cluster = TestCluster.start("--nodes=1");
        Client root = cluster.settings().user("root", "pw").connect();
        Client wrong = cluster.settings().user("root", "other").connect();
        Client anonymous = cluster.settings().connect()) {
      var login = enableUsers(root);
      Grant grant = root.lock("a");
      assertEquals(
          "LOGIN_NEEDED",
          assertThrows(ConclaveException.class, () -> anonymous.lock("a")).reason());
      assertEquals(
          "LOGIN_FAILED", assertThrows(ConclaveException.class, () -> wrong.lock("a")).reason());
      Path file = Files.writeString(directory.resolve("token"), "outdated\n");
      try (Client byFile = cluster.settings().tokenFile(file).connect()) {
        assertEquals(
            "LOGIN_OVER", assertThrows(ConclaveException.class, () -> byFile.lock("b")).reason());
        Files.writeString(file, etcd(root, "auth/authenticate", login).path("token").asText());
        byFile.lock("b").close();
      }
      etcd(root, "auth/user/changepw", login);
      grant.close();
      assertTrue(root.tryLock("a", Duration.ZERO).isPresent());
    }
  }
}
