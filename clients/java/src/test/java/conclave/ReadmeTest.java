package conclave;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.ObjectMapper;
import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.io.File;
import java.io.IOException;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** Runs the README's programs in another directory, with only the built jar and Jackson. */
@ExtendWith(ConclaveExtension.class)
class ReadmeTest {
  @TempDir Path directory;
  private Process process;

  @AfterEach
  void stop() {
    if (process != null) {
      process.destroyForcibly();
    }
  }

  @Test
  void theLock(TestCluster cluster) throws Exception {
    assertTrue(start(cluster, "Deploy").startsWith("deploying with token "));
    assertEquals(0, process.waitFor());
  }

  @Test
  void theWorker(TestCluster cluster) throws Exception {
    assertEquals("sending to ann@example.com", start(cluster, "Mailer"));
  }

  @Test
  void theService(TestCluster cluster) throws Exception {
    assertTrue(start(cluster, "Primary").startsWith("active in term "));
  }

  /** Returns the program's first line of output. */
  private String start(TestCluster cluster, String name) throws IOException {
    String program =
        Stream.of(Files.readString(Path.of("README.md")).split("```(java)?\n"))
            .filter(it -> it.contains("class " + name + " "))
            .findAny()
            .orElseThrow();
    assertTrue(program.lines().count() <= 15);
    Files.writeString(directory.resolve(name + ".java"), program);
    var jars =
        Stream.of(
                Client.class, ObjectMapper.class, JsonProcessingException.class, JsonProperty.class)
            .map(
                it ->
                    Path.of(
                            URI.create(
                                it.getProtectionDomain().getCodeSource().getLocation().toString()))
                        .toString())
            .toList();
    String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
    var builder =
        new ProcessBuilder(
            java,
            "-XX:TieredStopAtLevel=1",
            "-cp",
            String.join(File.pathSeparator, jars),
            name + ".java");
    builder.environment().keySet().removeIf(it -> it.startsWith("CONCLAVE_"));
    builder.environment().putAll(cluster.environment());
    process =
        builder
            .directory(directory.toFile())
            .redirectError(directory.resolve("log").toFile())
            .start();
    String line = process.inputReader().readLine();
    return line != null ? line : fail(Files.readString(directory.resolve("log")));
  }
}
