package conclave.junit;

import conclave.Settings;
import java.io.BufferedReader;
import java.io.IOException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;

/**
 * Real servers on free ports: {@code CONCLAVE_BINARY}, or else {@code conclave} on the PATH. They
 * stop and remove their data when this is closed, or when the JVM ends in any way.
 */
public final class TestCluster implements AutoCloseable {
  private static final String READY = "the test cluster is ready";

  private final Process process;
  private final Map<String, String> environment = new HashMap<>();

  private TestCluster(Process process, List<String> output) {
    this.process = process;
    output.stream()
        .filter(it -> it.matches("CONCLAVE_\\w+=.*"))
        .map(it -> it.split("=", 2))
        .forEach(it -> environment.put(it[0], it[1]));
  }

  /** Runs {@code conclave dev} with these flags, such as {@code --nodes=1} or {@code --tls}. */
  public static TestCluster start(String... flags) throws IOException {
    for (int attempt = 1; ; attempt++) {
      Process process = launch(flags);
      var output = new ArrayList<String>();
      BufferedReader reader = process.inputReader();
      for (String line; (line = reader.readLine()) != null; output.add(line)) {
        if (line.equals(READY)) {
          return new TestCluster(process, output);
        }
      }
      String text = String.join("\n", output);
      if (attempt == 10 || !text.contains("in use")) {
        throw new IOException("conclave dev did not start:\n" + text);
      }
    }
  }

  /** The variables that a client or the CLI needs. */
  public Map<String, String> environment() {
    return Map.copyOf(environment);
  }

  /** The addresses, separated by commas, such as for a property of a Spring test. */
  public String endpoints() {
    return environment.get("CONCLAVE_ENDPOINTS");
  }

  /** New settings for a client of this cluster. */
  public Settings settings() {
    return new Settings(environment);
  }

  @Override
  public void close() throws IOException {
    process.getOutputStream().close();
    try {
      if (!process.waitFor(30, TimeUnit.SECONDS)) {
        process.destroyForcibly();
      }
    } catch (InterruptedException e) {
      // The servers are stopping by themselves.
      Thread.currentThread().interrupt();
    }
  }

  private static Process launch(String... flags) throws IOException {
    String binary = System.getenv().getOrDefault("CONCLAVE_BINARY", "conclave");
    var command =
        new ArrayList<>(
            List.of(binary, "dev", "--port=" + ThreadLocalRandom.current().nextInt(3000, 12_000)));
    command.addAll(List.of(flags));
    // The cluster lasts as long as this command, which ends when its input is closed.
    command.addAll(
        List.of("--", "sh", "-c", "env | grep ^CONCLAVE_; echo " + READY + "; exec cat"));
    var builder = new ProcessBuilder(command).redirectErrorStream(true);
    builder.environment().keySet().removeIf(it -> it.startsWith("CONCLAVE_"));
    try {
      return builder.start();
    } catch (IOException e) {
      throw new IOException(
          e.getMessage() + "; put conclave on the PATH, or set CONCLAVE_BINARY", e);
    }
  }
}
