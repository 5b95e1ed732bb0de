package conclave;

import static conclave.Checks.*;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class TokensTest {
  private static final Duration TTL = Duration.ofSeconds(6);
  private static final Map<String, Object> LOGIN = Wire.object("name", "root", "password", "pw");

  @TempDir Path directory;
  private final List<Process> members = new ArrayList<>();

  @AfterEach
  void stopMembers() {
    members.forEach(member -> member.destroyForcibly().onExit().join());
  }

  @Test
  void aHolderOutlastsALeaderThatRejectsItsToken() throws Exception {
    List<String> endpoints = startDisagreeingMembers();
    Path file = directory.resolve("token");
    try (Client atLeader = root(endpoints.get(0));
        Client atFollower = root(endpoints.get(1))) {
      enableUsers(atLeader);
      issue(atLeader, file);
      var settings = new Settings(Map.of()).endpoints(String.join(",", endpoints));
      try (Client client = settings.tokenFile(file).ttl(TTL).connect();
          Observation observation = client.election("observed").observe()) {
        Grant grant = client.lock("a");
        assertTrue(observation.next().isEmpty());
        endLogins(atFollower, file);
        issue(atFollower, file);
        Thread.sleep(TTL.toMillis());
        grant.check();

        endLogins(atFollower, file);
        atFollower.election("observed").campaign("x");
        eventually(() -> grant.session.loss() != null);
        String loss = assertThrows(LockLostException.class, grant::check).getMessage();
        assertTrue(loss.matches(".*http://\\S+ rejected a renewal: \\w.*"), loss);
        issue(atFollower, file);
        assertTrue(observation.next().isPresent());
      }
    }
  }

  private static void issue(Client root, Path file) throws Exception {
    Files.writeString(file, etcd(root, "auth/authenticate", LOGIN).path("token").asText() + "\n");
  }

  private static void endLogins(Client root, Path file) throws Exception {
    Files.writeString(file, "");
    etcd(root, "auth/user/changepw", LOGIN);
  }

  private static Client root(String endpoint) {
    return new Settings(Map.of()).endpoints(endpoint).user("root", "pw").connect();
  }

  /** A leader and a follower. Each accepts only the tokens that it has signed. */
  private List<String> startDisagreeingMembers() throws Exception {
    String peers = "a=" + freeUrl() + ",b=" + freeUrl();
    var endpoints = new ArrayList<>(List.of(serve("a", peers), serve("b", peers)));
    try (Client first = root(endpoints.get(0))) {
      first.timestamp();
      JsonNode header = first.transport.call("cluster/status", Map.of()).path("header");
      if (!header.get("leader_id").equals(header.get("member_id"))) {
        Collections.reverse(endpoints);
      }
    }
    return endpoints;
  }

  private String serve(String name, String peers) throws IOException {
    String endpoint = freeUrl();
    Path key = Files.writeString(directory.resolve(name + ".key"), name.repeat(32));
    var builder =
        new ProcessBuilder(
            System.getenv().getOrDefault("CONCLAVE_BINARY", "conclave"),
            "serve",
            "--name=" + name,
            "--members=" + peers,
            "--data-dir=" + directory.resolve(name),
            "--listen-client-urls=" + endpoint,
            "--auth-token=jwt,sign-method=HS256,priv-key=" + key,
            "--bcrypt-cost=4");
    builder.environment().keySet().removeIf(it -> it.matches("(CONCLAVE|ETCD)_.*"));
    members.add(builder.redirectError(ProcessBuilder.Redirect.DISCARD).start());
    return endpoint;
  }

  private static String freeUrl() throws IOException {
    return "http://127.0.0.1:" + Ports.free();
  }
}
