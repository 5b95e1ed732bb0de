package conclave;

import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;

/** A real server with flags that {@code conclave dev} does not pass on. */
final class LoneServer implements AutoCloseable {
  private final String endpoint;
  private final Process process;

  LoneServer(Path directory, String... flags) throws IOException {
    endpoint = "127.0.0.1:" + Ports.free();
    String peer = "http://127.0.0.1:" + Ports.free();
    String binary = System.getenv().getOrDefault("CONCLAVE_BINARY", "conclave");
    var builder = new ProcessBuilder(binary, "serve", "--name=lone", "--members=lone=" + peer);
    builder.command().add("--data-dir=" + directory.resolve("data"));
    builder.command().add("--listen-client-urls=http://" + endpoint);
    builder.command().addAll(List.of(flags));
    builder.environment().keySet().removeIf(it -> it.matches("(CONCLAVE|ETCD)_.*"));
    process =
        builder.redirectErrorStream(true).redirectOutput(directory.resolve("log").toFile()).start();
  }

  /** The client's calls wait for the server to start. */
  Client connect() {
    return new Settings(Map.of()).endpoints(endpoint).connect();
  }

  @Override
  public void close() {
    process.destroyForcibly().onExit().join();
  }
}
