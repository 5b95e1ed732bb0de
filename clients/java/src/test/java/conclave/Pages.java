package conclave;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;
import java.util.spi.ToolProvider;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** Builds the complete classes that the documentation shows. */
final class Pages {
  private static final Pattern BLOCK = Pattern.compile("(?ms)^```java\n(.*?)^```");
  private static final Pattern CLASS = Pattern.compile("(?m)^(?:public )?(?:class|record) (\\w+)");

  private Pages() {}

  static void compile(Path into, String... pages) throws IOException {
    var arguments = new ArrayList<>(List.of("-proc:none", "-cp", jars(""), "-d", into.toString()));
    for (String page : pages) {
      for (var block = BLOCK.matcher(Files.readString(Path.of(page))); block.find(); ) {
        var name = CLASS.matcher(block.group(1));
        if (name.find()) {
          arguments.add(
              Files.writeString(into.resolve(name.group(1) + ".java"), block.group(1)) + "");
        }
      }
    }
    runTool("javac", arguments.toArray(String[]::new));
  }

  /** A class path of the tests' jars whose names begin with a match of this pattern. */
  static String jars(String pattern) {
    return Stream.of(System.getProperty("java.class.path").split(File.pathSeparator))
        .filter(it -> it.matches(".*/(" + pattern + ")[^/]*jar"))
        .collect(Collectors.joining(File.pathSeparator));
  }

  static String tool(String name) {
    return Path.of(System.getProperty("java.home"), "bin", name).toString();
  }

  static void runTool(String name, String... arguments) {
    var tool = ToolProvider.findFirst(name).orElseThrow();
    assertEquals(0, tool.run(System.out, System.err, arguments));
  }
}
