package conclave;

import static java.util.concurrent.TimeUnit.SECONDS;
import static java.util.stream.Collectors.joining;
import static java.util.stream.Collectors.partitioningBy;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import conclave.junit.TestCluster;
import java.io.File;
import java.io.IOException;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.regex.Pattern;
import java.util.spi.ToolProvider;
import java.util.stream.Stream;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** Compiles the guides' Java examples, and runs those of each guide in order on a new server. */
class GuidesTest {
  private static final Pattern BLOCK = Pattern.compile("(?ms)^```java\n(.*?)^```");
  private static final int KILLED_BY_SIGTERM = 143;

  /** Only the jars that an application needs, with which a JVM also starts sooner. */
  private static final String CLASS_PATH =
      Stream.of(System.getProperty("java.class.path").split(File.pathSeparator))
          .filter(it -> it.matches(".*/(conclave|jackson|opentelemetry)[^/]*jar"))
          .collect(joining(File.pathSeparator));

  /** What the examples take for granted. */
  private static final String PROGRAM =
      """
      import conclave.*;
      import java.time.*;
      import java.util.*;
      %s
      class %s {
        static final Client client = Client.connect();

        static void deploy(Object token) { System.out.println("deploying with token " + token); }

        static void send(Object text) { System.out.println("sending " + text); }

        public static void main(String[] args) throws Exception {
          try (client) { example(); }
        }

        static void example() throws Exception {
      %s
        }
      }
      """;

  private static final Map<String, List<Example>> examples = new TreeMap<>();
  @TempDir static Path directory;

  /** A code block, and the name of its class, such as {@code shared_locks_2}. */
  private record Example(String name, String code) {
    String source() {
      var lines =
          code.lines().collect(partitioningBy(it -> it.startsWith("import "), joining("\n")));
      return PROGRAM.formatted(lines.get(true), name, lines.get(false));
    }
  }

  @BeforeAll
  static void compile() throws IOException {
    try (var pages = Files.newDirectoryStream(Path.of("../../docs/guides"), "*.md")) {
      for (Path page : pages) {
        // JunitTest runs that one.
        if (!page.endsWith("testing.md")) {
          collect(page);
        }
      }
    }
    var arguments = new ArrayList<>(List.of("-proc:none", "--release", "17", "-cp", CLASS_PATH));
    for (Example it : examples.values().stream().flatMap(List::stream).toList()) {
      arguments.add(Files.writeString(directory.resolve(it.name + ".java"), it.source()) + "");
    }
    var messages = new StringWriter();
    var writer = new PrintWriter(messages);
    var javac = ToolProvider.findFirst("javac").orElseThrow();
    assertEquals(
        0, javac.run(writer, writer, arguments.toArray(String[]::new)), messages::toString);
  }

  static Iterable<String> guides() {
    return examples.keySet();
  }

  @ParameterizedTest
  @MethodSource("guides")
  void theExamplesRun(String guide) throws Exception {
    try (var cluster = TestCluster.start("--nodes=1")) {
      for (Example example : examples.get(guide)) {
        run(example, cluster);
      }
    }
  }

  private static void collect(Path page) throws IOException {
    String guide = page.getFileName().toString().replace(".md", "").replace('-', '_');
    for (var block = BLOCK.matcher(Files.readString(page)); block.find(); ) {
      List<Example> found = examples.computeIfAbsent(guide, it -> new ArrayList<>());
      found.add(new Example(guide + "_" + (found.size() + 1), block.group(1)));
    }
  }

  /** An example that mentions SIGTERM gets it once it has printed something. */
  private static void run(Example example, TestCluster cluster) throws Exception {
    File output = directory.resolve("output").toFile();
    Path errors = directory.resolve("errors");
    Process process =
        command(example, cluster).redirectOutput(output).redirectError(errors.toFile()).start();
    try {
      boolean isStopped = example.code.contains("SIGTERM");
      if (isStopped) {
        Checks.eventually(() -> output.length() + Files.size(errors) > 0 || !process.isAlive());
        process.destroy();
      }
      boolean hasEnded = process.waitFor(60, SECONDS);
      // A handler's exception is only logged.
      assertEquals("", Files.readString(errors), example.name);
      assertTrue(hasEnded, example.name + " did not end");
      int code = process.exitValue();
      assertTrue(code == 0 || isStopped && code == KILLED_BY_SIGTERM, example.name + ": " + code);
    } finally {
      process.destroyForcibly();
    }
  }

  private static ProcessBuilder command(Example example, TestCluster cluster) {
    String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
    String path = directory + File.pathSeparator + CLASS_PATH;
    var builder = new ProcessBuilder(java, "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-ea");
    builder.command().addAll(List.of("-cp", path, example.name));
    // The JVM reports the variables that give it options on stderr.
    builder.environment().keySet().removeIf(it -> it.matches("CONCLAVE_.*|.*JAVA.*_OPTIONS"));
    builder.environment().putAll(cluster.environment());
    return builder;
  }
}
