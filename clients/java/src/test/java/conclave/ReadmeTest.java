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
import java.time.Duration;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.spi.ToolProvider;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** Runs the README's programs in another directory, with only the jars that they need. */
@ExtendWith(ConclaveExtension.class)
class ReadmeTest {
  @TempDir Path directory;
  private Process process;

  @AfterEach
  void stop() throws IOException {
    if (process != null) {
      process.destroyForcibly();
      System.err.print(Files.readString(directory.resolve("log")));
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
  void theShutdownHook(TestCluster cluster, Client client) throws Exception {
    client.queue("reports").put("7");
    assertEquals("writing 7", start(cluster, "Reporter"));
    process.toHandle().destroy();
    process.waitFor();
    QueueStats stats = client.queue("reports").stats();
    assertEquals(List.of(0L, 0L), List.of(stats.ready(), stats.claimed()));
  }

  @Test
  void theService(TestCluster cluster) throws Exception {
    assertTrue(start(cluster, "Primary").startsWith("active in term "));
  }

  @Test
  void theShardedServiceHandsOverAtSigterm(TestCluster cluster, Client client) throws Exception {
    var polled = new HashSet<String>();
    for (String line = start(cluster, "Shards"); ; line = process.inputReader().readLine()) {
      if (polled.add(line.split(" ")[2]) && polled.size() == 16) {
        break;
      }
    }
    process.toHandle().destroy();
    assertEquals(16, process.inputReader().lines().filter(it -> it.startsWith("handing")).count());
    process.waitFor();
    assertEquals(List.of(), client.slots("shards", 16).members());
  }

  @Test
  void theSpringBootApplicationRunsFromAnExecutableJarAndStopsInOrder(
      TestCluster cluster, Client client) throws Exception {
    Path classes = directory.resolve("jar/BOOT-INF/classes");
    Path source = Files.writeString(directory.resolve("Shop.java"), program("Shop"));
    String path = System.getProperty("java.class.path");
    runTool("javac", "-proc:none", "-cp", path, "-d", classes.toString(), source.toString());
    launch(cluster, "-jar", executableJar("shop.Shop").toString());
    JobQueue orders = client.queue("orders");
    orders.result(orders.put(Checks.kept("7")));
    Checks.eventually(() -> client.election("shop").leader().isPresent());
    Checks.eventually(() -> client.slots("carts", 16).owner(0).isPresent());
    orders.putAll(Collections.nCopies(500, NewJob.of("").attempts(1)));
    process.destroy();
    process.waitFor();
    assertTrue(client.election("shop").leader().isEmpty());
    assertEquals(List.of(), client.slots("carts", 16).members());
    assertEquals(List.of(0L, 0L), List.of(orders.stats().claimed(), orders.stats().dead()));
  }

  @Test
  void theShedLockPage(TestCluster cluster, Client client) throws Exception {
    String page = Files.readString(Path.of("../../docs/integrations/shedlock.md"));
    Path source =
        Files.writeString(directory.resolve("Billing.java"), page.split("```(java)?\n")[1]);
    String path = System.getProperty("java.class.path");
    runTool("javac", "-proc:none", "-cp", path, "-d", directory.toString(), source.toString());
    launch(cluster, "-cp", directory + File.pathSeparator + path, "billing.Billing");
    assertTrue(process.inputReader().lines().anyMatch("sending invoices"::equals));
    process.destroy();
    process.waitFor();
    assertTrue(client.tryLock("billing/invoices", Duration.ZERO).isEmpty());
  }

  /** Packs the compiled classes as Spring Boot's build plugin does. */
  private Path executableJar(String main) throws Exception {
    Path root = directory.resolve("jar"), jar = directory.resolve("shop.jar");
    Path libraries = Files.createDirectories(root.resolve("BOOT-INF/lib"));
    for (String entry : System.getProperty("java.class.path").split(File.pathSeparator)) {
      String name = Path.of(entry).getFileName().toString();
      if (name.startsWith("spring-boot-loader")) {
        Checks.execute(root, tool("jar"), "-xf", entry, "org", "META-INF/services");
      } else if (name.matches("(conclave|jackson|spring-(?!integ)|commons-log|micrometer).*jar")) {
        Files.copy(Path.of(entry), libraries.resolve(name));
      }
    }
    String launcher = "org.springframework.boot.loader.launch.JarLauncher";
    Path manifest = Files.writeString(directory.resolve("manifest"), "Start-Class: " + main + "\n");
    runTool("jar", "c0fme", "" + jar, "" + manifest, launcher, "-C", "" + root, ".");
    return jar;
  }

  /** Returns the program's first line of output. */
  private String start(TestCluster cluster, String name) throws IOException {
    String program = program(name);
    assertTrue(program.lines().count() <= 20);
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
    launch(cluster, "-cp", String.join(File.pathSeparator, jars), name + ".java");
    String line = process.inputReader().readLine();
    return line != null ? line : fail(Files.readString(directory.resolve("log")));
  }

  private void launch(TestCluster cluster, String... arguments) throws IOException {
    var builder = new ProcessBuilder(tool("java"), "-XX:TieredStopAtLevel=1");
    builder.command().addAll(List.of(arguments));
    builder.environment().keySet().removeIf(it -> it.startsWith("CONCLAVE_"));
    builder.environment().putAll(cluster.environment());
    process =
        builder
            .directory(directory.toFile())
            .redirectError(directory.resolve("log").toFile())
            .start();
  }

  private static String program(String name) throws IOException {
    return Stream.of(Files.readString(Path.of("README.md")).split("```(java)?\n"))
        .filter(it -> it.contains("class " + name + " "))
        .findAny()
        .orElseThrow();
  }

  private static String tool(String name) {
    return Path.of(System.getProperty("java.home"), "bin", name).toString();
  }

  private static void runTool(String name, String... arguments) {
    var tool = ToolProvider.findFirst(name).orElseThrow();
    assertEquals(0, tool.run(System.out, System.err, arguments));
  }
}
