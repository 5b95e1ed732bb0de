package conclave;

import static conclave.Checks.*;
import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.io.IOException;
import java.io.OutputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** Endpoints that do not lead to a client port. */
@ExtendWith(ConclaveExtension.class)
class EndpointsTest {
  private static final String NO_API = " does not serve Conclave's client API (";
  private static final String USE_TLS = " seems to expect TLS; use https://";
  private static final String NO_TLS = " does not seem to use TLS; use http://";
  private static final String PAGE = "<html><body>Welcome</body></html>";
  private static final String JSON = "{\"ok\":true}";

  private final List<ServerSocket> listeners = new ArrayList<>();

  @AfterEach
  void stop() throws IOException {
    for (ServerSocket it : listeners) {
      it.close();
    }
  }

  @Test
  void theWrongPortOrSchemeOfAMemberIsExplained(TestCluster plain) throws Exception {
    assertExplained(plain, endpoint(plain, "http", 1), NO_API);
    assertExplained(plain, endpoint(plain, "https", 0), NO_TLS);
    try (var secure = TestCluster.start("--nodes=1", "--tls")) {
      assertExplained(plain, endpoint(secure, "http", 0), USE_TLS);
      assertExplained(secure, endpoint(secure, "https", 1), "a peer port");
    }
  }

  @Test
  void otherServersAreExplained(TestCluster cluster) throws Exception {
    assertExplained(cluster, web(404, "not found\n"), NO_API + "HTTP 404 not found)");
    assertExplained(cluster, web(200, PAGE), NO_API + "HTTP 200)");
    assertExplained(cluster, web(200, JSON), NO_API + "HTTP 200 " + JSON);
    assertExplained(cluster, web(302, PAGE), NO_API + "HTTP 302)");
    assertExplained(cluster, web(400, PAGE).replace("http", "https"), NO_TLS);
    assertExplained(cluster, serve("SSH-2.0-OpenSSH\r\n"), NO_API);
    assertExplained(cluster, serve("\25\3\3\0\2\2\120"), USE_TLS);
    String closed = serve("");
    stop();
    assertExplained(cluster, closed, "that the server is running");
  }

  @Test
  void aProxyWithoutAMemberIsATemporaryFailure() {
    var server = new Server("proxy", "http");
    for (int status : List.of(502, 503, 504)) {
      var response = new Response(status, PAGE);
      var error = assertThrows(UnavailableException.class, () -> Wire.read(server, response));
      assertEquals(server + ": HTTP " + status, error.getMessage());
    }
  }

  @Test
  void aCallSkipsWrongEndpoints(TestCluster cluster) throws Exception {
    String wrong = String.join(",", web(404, PAGE), web(302, ""), web(200, JSON));
    String all = String.join(",", wrong, endpoint(cluster, "http", 1), cluster.endpoints());
    try (Client client = cluster.settings().endpoints(all).user("ann", "pw").connect()) {
      client.queue("skipped").put("");
      assertEquals(1, client.queue("skipped").stats().ready());
    }
  }

  @Test
  void aWaitOutlastsABrief404OfItsProxies(Client holder, TestCluster cluster) throws Exception {
    try (var a = new Relay(cluster);
        var b = new Relay(cluster);
        Client client =
            a.settings().endpoints("127.0.0.1:" + a.port(), "127.0.0.1:" + b.port()).connect()) {
      Grant held = holder.lock("deployed");
      var waiting = call(() -> client.lock("deployed"));
      contenders(holder, "deployed", 2);
      List.of(a, b).forEach(it -> it.edit(request -> request.replace("/v1/", "/no/")));
      var error = assertThrows(ConclaveException.class, client::timestamp);
      // A wait follows a failover within this time.
      Thread.sleep(1_000);
      List.of(a, b).forEach(it -> it.edit(request -> request));
      held.close();
      waiting.get().close();
      assertEquals("UNROUTED", error.reason());
      assertFalse(error.getMessage().contains(NO_API), error.getMessage());
    }
  }

  @Test
  void aClosedHandshakeMayBeAProxyWithoutABackend(TestCluster cluster) throws Exception {
    assertExplained(cluster, serve("").replace("http", "https"), "a proxy without a backend");
  }

  @Test
  void ifAllAreWrongCallsFailAndLoopsLog() throws Exception {
    try (Client client = new Settings(Map.of()).endpoints(web(404, ""), web(404, "")).connect()) {
      JobQueue queue = client.queue("a");
      var error = assertThrows(ConclaveException.class, () -> queue.find(new JobFilter(), 1));
      assertEquals("UNROUTED", error.reason());
      assertFalse(error.mayHaveApplied());
      LeaderLoop leader = client.election("a").leaderLoop("", it -> {});
      for (var loop : List.<Background.Action>of(queue.worker(1, it -> {})::run, leader::run)) {
        logOf(
            logged -> {
              var running = run(loop);
              eventually(() -> logged.stream().anyMatch(it -> it.contains(NO_API)));
              running.assertInterruptible();
            });
      }
    }
  }

  /** With both HTTP clients, and with a login. */
  private static void assertExplained(TestCluster cluster, String endpoint, String cause)
      throws InterruptedException {
    for (Settings settings :
        List.of(
            cluster.settings(),
            cluster.settings().directCalls(false),
            cluster.settings().user("ann", "pw"))) {
      String message = "";
      // On a busy machine, a short timeout passes before the first response.
      for (long millis = 25; millis < 10_000 && !message.contains(cause); millis *= 2) {
        try (Client client =
            settings.endpoints(endpoint).timeout(Duration.ofMillis(millis)).connect()) {
          message = assertThrows(ConclaveException.class, () -> client.lock("a")).getMessage();
          assertTrue(message.contains(endpoint) && message.matches("[ -~&&[^<?]]+"), message);
        }
      }
      assertTrue(message.contains(cause), message);
    }
  }

  private static String endpoint(TestCluster cluster, String scheme, int portOffset) {
    Server server = cluster.settings().servers().get(0);
    return scheme + "://" + server.host + ":" + (server.port + portOffset);
  }

  private String web(int status, String body) throws IOException {
    String head = "HTTP/1.1 %d X\r\nConnection: close\r\nContent-Length: %d\r\n\r\n";
    return serve(head.formatted(status, body.length()) + body);
  }

  /** Returns the endpoint of a server that always responds with these bytes. */
  private String serve(String response) throws IOException {
    var listener = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
    listeners.add(listener);
    run(
        () -> {
          while (true) {
            Socket socket = listener.accept();
            run(() -> respond(socket, response));
          }
        });
    return "http://127.0.0.1:" + listener.getLocalPort();
  }

  private static void respond(Socket socket, String response) throws IOException {
    try (socket) {
      socket.getInputStream().read();
      socket.getOutputStream().write(response.getBytes(ISO_8859_1));
      socket.shutdownOutput();
      socket.getInputStream().transferTo(OutputStream.nullOutputStream());
    }
  }
}
