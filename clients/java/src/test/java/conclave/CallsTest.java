package conclave;

import static conclave.Checks.*;
import static conclave.Relay.Fault.CUT_RESPONSE;
import static conclave.Relay.Fault.HANG;
import static conclave.Relay.Fault.LOSE_RESPONSE;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ProxySelector;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.Parameter;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.ValueSource;

/** Calls behave alike whether they are direct or go through the JDK's client. */
@ExtendWith(ConclaveExtension.class)
@ParameterizedClass(name = "CONCLAVE_DIRECT_CALLS={0}")
@ValueSource(strings = {"1", "0"})
class CallsTest {
  @Parameter String direct;
  @TempDir Path directory;
  private Relay relay;
  private Client client;

  @BeforeEach
  void connect(TestCluster cluster) throws IOException {
    relay = new Relay(cluster);
    client = settings("127.0.0.1:" + relay.port()).connect();
  }

  @AfterEach
  void disconnect() throws IOException {
    client.close();
    relay.close();
  }

  @Test
  void aDirectCallWaitsOnItsOwnSocket() throws Exception {
    Semaphore hung = relay.inject(HANG, "lock/check");
    eventually(
        () -> {
          client.timestamp();
          var calling = call(() -> client.transport.call("lock/check", Map.of()));
          hung.acquire();
          String stack = Arrays.toString(calling.thread().getStackTrace());
          calling.assertInterruptible();
          return stack.contains("conclave.Connection.post") == direct.equals("1");
        });
  }

  @Test
  void aPutRunsOnceIfItsConnectionIsCut() throws Exception {
    JobQueue queue = client.queue("cut" + direct);
    queue.put("");
    for (Relay.Fault fault : List.of(LOSE_RESPONSE, CUT_RESPONSE)) {
      Semaphore hits = relay.inject(fault, "queue/put", 2);
      queue.put("");
      assertEquals(2, hits.availablePermits());
    }
    assertEquals(3, queue.stats().ready());
  }

  @Test
  void aRejectionAfterACutMayHaveApplied() throws Exception {
    client.timestamp();
    relay.inject(CUT_RESPONSE, "lock/acquire", 1);
    assertTrue(assertThrows(ConclaveException.class, () -> client.lock("")).mayHaveApplied());
  }

  @Test
  void idleConnectionsThatThePeerClosesAreReplaced() throws Exception {
    for (int round = 0; round < 3; round++) {
      client.timestamp();
      relay.disconnect();
      try (Grant grant = client.lock("idle")) {
        relay.disconnect();
        grant.check();
      }
    }
  }

  @Test
  void anInterruptOrADeadlineEndsAHungCallAndLeaksNoGrant(Client other) throws Exception {
    client.lock("hung").close();
    Semaphore hung = relay.inject(HANG, "lock/acquire");
    var locking = call(() -> client.lock("hung"));
    hung.acquire();
    locking.assertInterruptible();
    Client.Calls<Grant> lock = () -> client.lock("hung");
    assertThrows(UnavailableException.class, () -> Client.within(Duration.ofMillis(50), lock));
    relay.heal("lock/acquire");
    Grant grant = client.lock("hung");
    hung = relay.inject(HANG, "lock/release", 1);
    var closing =
        call(
            () -> {
              grant.close();
              return Thread.interrupted();
            });
    hung.acquire();
    closing.thread().interrupt();
    assertTrue(closing.get());
    grant.close();
    other.tryLock("hung", Duration.ZERO).orElseThrow().close();
  }

  @Test
  void aPeerThatReadsNothingCannotOutlastADeadline() throws Exception {
    try (var deaf = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
        Client writer = settings("127.0.0.1:" + deaf.getLocalPort()).connect()) {
      var first = call(writer::timestamp);
      try (var socket = deaf.accept()) {
        socket.getInputStream().read(new byte[1000]);
        socket
            .getOutputStream()
            .write("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}".getBytes(UTF_8));
        first.get();
        Client.Calls<?> large =
            () -> writer.transport.call("queue/put", Wire.object("body", new byte[16 << 20]));
        assertThrows(UnavailableException.class, () -> Client.within(Duration.ofSeconds(1), large));
      }
    }
  }

  @Test
  void aMemberRejectsALargeRequest(TestCluster cluster) throws Exception {
    try (Client sender = settings(cluster.environment().get("CONCLAVE_ENDPOINTS")).connect()) {
      JobQueue queue = sender.queue("large");
      queue.put("");
      NewJob large = NewJob.of(new byte[8 << 20]);
      assertEquals(
          "REQUEST_TOO_LARGE",
          assertThrows(ConclaveException.class, () -> queue.put(large)).reason());
    }
  }

  @Test
  void nginxChunksRejectsAndFails(TestCluster cluster) throws Exception {
    try (var upstream = new Relay(cluster);
        var nginx = new Nginx(directory, upstream.port());
        Client proxied = settings("127.0.0.1:" + nginx.port).connect()) {
      JobQueue queue = proxied.queue("nginx" + direct);
      String body = "größe".repeat(50_000);
      queue.put(body);
      assertEquals(body, queue.find(new JobFilter(), 1).get(0).text());
      NewJob large = NewJob.of(new byte[1 << 20]);
      var rejection = assertThrows(ConclaveException.class, () -> queue.put(large));
      assertEquals("REQUEST_TOO_LARGE", rejection.reason());
      // nginx turns this into a 502.
      Semaphore lost = upstream.inject(LOSE_RESPONSE, "queue/put", 1);
      queue.put("");
      assertTrue(lost.tryAcquire());
      assertEquals(2, queue.stats().ready());
      Grant grant = proxied.lock("nginx" + direct);
      forceRelease(proxied, grant.name());
      assertEquals(Loss.Reason.FORCED, grant.onLoss().get().reason());
    }
  }

  @Test
  void theJvmsProxyIsUsed(TestCluster cluster) throws Exception {
    ProxySelector original = ProxySelector.getDefault();
    try (var closed = new Relay(cluster)) {
      Semaphore bypassed = closed.inject(HANG, "oracle/get");
      ProxySelector.setDefault(ProxySelector.of(new InetSocketAddress("127.0.0.1", relay.port())));
      try (Client proxied = settings("127.0.0.1:" + closed.port()).connect()) {
        proxied.timestamp();
        assertEquals(0, bypassed.availablePermits());
      }
    } finally {
      ProxySelector.setDefault(original);
    }
  }

  @Test
  void certificatesMustNameTheHostAndAreReadAgain(TestCluster cluster) throws Exception {
    HostsTest.hosts("127.0.0.1 secure");
    Path served = certificate("served", "DNS:secure"), trusted = certificate("other", "DNS:x");
    try (var secure = new Relay(cluster, HostsTest.listen(served));
        Client named = settings("secure:" + secure.port()).caCertificate(trusted).connect();
        Client other = settings("127.0.0.1:" + secure.port()).caCertificate(served).connect()) {
      HostsTest.assertRejected(named, "SSLHandshakeException");
      HostsTest.assertRejected(other, "127.0.0.1 found");
      Files.write(trusted, Files.readAllBytes(served));
      Grant grant = named.lock("secure" + direct);
      var waiting = call(() -> named.lock(grant.name()));
      contenders(client, grant.name(), 2);
      waiting.assertInterruptible();
      secure.disconnect();
      grant.close();
    }
  }

  private Path certificate(String file, String names) throws Exception {
    return HostsTest.certificate(directory.resolve(file), names);
  }

  private Settings settings(String endpoint) {
    return new Settings(Map.of("CONCLAVE_DIRECT_CALLS", direct, "CONCLAVE_ENDPOINTS", endpoint));
  }
}
