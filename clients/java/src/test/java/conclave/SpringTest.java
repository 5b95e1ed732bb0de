package conclave;

import static conclave.Checks.*;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.io.File;
import java.io.IOException;
import java.net.HttpURLConnection;
import java.net.Socket;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** Runs {@link Storefront} in a JVM of its own. */
@ExtendWith(ConclaveExtension.PerTest.class)
class SpringTest {
  @TempDir Path directory;
  private Process process;
  private int port;

  @AfterEach
  void stop() throws IOException {
    if (process != null) {
      process.destroyForcibly();
      System.err.print(log());
    }
  }

  @Test
  void atSigtermTheLeaderResignsAndThenRequestsGetTheirJobs(TestCluster cluster, Client client)
      throws Exception {
    launch(cluster, Map.of());
    awaitService(client, 0);
    Grant gate = client.lock("checkout");
    var request = call(() -> get("/checkout/").getResponseCode());
    contenders(client, "checkout", 2);
    process.toHandle().destroy();
    eventually(this::isDraining);
    assertTrue(client.election("pricing").leader().isEmpty());
    gate.close();
    assertEquals(200, request.get());
    process.waitFor();
  }

  @Test
  void itWorksAgainAfterAJobHasExhaustedTheMemory(TestCluster cluster, Client client)
      throws Exception {
    launch(cluster, Map.of());
    long term = awaitService(client, 0);
    client.queue("reports").put(NewJob.of("").attempts(1));
    assertEquals("", process.inputReader().readLine());
    // The other worker gets a job, and the session expires, while there is no memory for either.
    JobQueue orders = client.queue("orders");
    long number = orders.put(kept(""));
    eventually(() -> client.transport.call("session/list", Map.of()).path("sessions").size() == 1);
    process.getOutputStream().write('\n');
    process.getOutputStream().flush();
    orders.result(number);
    awaitService(client, term);
    JobQueue reports = client.queue("reports");
    reports.put(NewJob.of("").attempts(1));
    assertEquals("", process.inputReader().readLine());
  }

  /** To reject them for a minute, as after a restore, pass {@code -DrejectedSeconds=60}. */
  @Test
  void itWorksAgainAfterItsLoginsWereRejected(TestCluster cluster) throws Exception {
    try (Client root = cluster.settings().user("root", "pw").connect()) {
      enableUsers(root);
      var login = Wire.object("name", "shop", "password", "right");
      etcd(root, "auth/user/add", login);
      etcd(root, "auth/user/grant", Wire.object("user", "shop", "role", "root"));
      launch(cluster, Map.of("CONCLAVE_USER", "shop", "CONCLAVE_PASSWORD", "right"));
      long term = awaitService(root, 0);
      etcd(root, "auth/user/changepw", Wire.with(login, "password", "other"));
      eventually(() -> log().contains("the worker of orders has failed"));
      eventually(() -> log().contains("the leader loop of pricing has failed"));
      eventually(() -> health().matches("DEGRADED .*session=failed.*orders=the worker.*"));
      assertEquals(200, get("/health/").getResponseCode());
      Thread.sleep(1000L * Integer.getInteger("rejectedSeconds", 0));
      etcd(root, "auth/user/changepw", login);
      awaitService(root, term);
      String loops = "{orders=running, pricing=running, reports=running}";
      eventually(() -> health().equals("UP {session=ok, loops=" + loops + "}"));
    }
  }

  @Test
  void anIdleClientReportsAnOutageAndItsEnd(TestCluster cluster) throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().ttl(Duration.ofSeconds(3)).connect()) {
      assertTrue(client.problem().isEmpty());
      Grant lock = client.lock("idle");
      relay.inject(Relay.Fault.HANG, "session/open");
      relay.inject(Relay.Fault.HANG, "session/renew");
      lock.onLoss().get();
      assertTrue(client.problem().isPresent());
      relay.heal("session/open");
      relay.heal("session/renew");
      eventually(() -> client.problem().isEmpty());
    }
  }

  private String health() throws IOException {
    return get("/health/").getHeaderField("Health");
  }

  /** Waits until it runs a job, and its service runs in a later term. Returns that term. */
  private static long awaitService(Client client, long earlier) throws Exception {
    JobQueue orders = client.queue("orders");
    orders.result(orders.put(kept("")));
    try (var changes = client.election("pricing").observe()) {
      while (true) {
        var active =
            changes.next().filter(it -> it.term() > earlier && it.value().equals("active"));
        if (active.isPresent()) {
          return active.get().term();
        }
      }
    }
  }

  private boolean isDraining() {
    try {
      new Socket("127.0.0.1", port).close();
      return false;
    } catch (IOException refused) {
      return true;
    }
  }

  private HttpURLConnection get(String path) throws IOException {
    return (HttpURLConnection)
        URI.create("http://127.0.0.1:" + port + path).toURL().openConnection();
  }

  private String log() throws IOException {
    return Files.readString(directory.resolve("log"));
  }

  private void launch(TestCluster cluster, Map<String, String> variables) throws IOException {
    String libraries =
        Pages.jars(
            "conclave|jackson|spring-(?!integ|.*test)|commons-log|micrometer|tomcat|jspecify");
    var builder =
        new ProcessBuilder(
            Pages.tool("java"),
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
            "-Xmx48m",
            "-cp",
            String.join(File.pathSeparator, libraries, "target/test-classes", "target/web/*"),
            Storefront.class.getName(),
            "--server.address=127.0.0.1",
            "--server.port=0",
            "--server.tomcat.basedir=" + directory,
            "--spring.main.banner-mode=off");
    builder.environment().keySet().removeIf(it -> it.startsWith("CONCLAVE_"));
    builder.environment().putAll(cluster.environment());
    builder.environment().putAll(variables);
    process = builder.redirectError(directory.resolve("log").toFile()).start();
    port = Integer.parseInt(process.inputReader().readLine());
  }
}
