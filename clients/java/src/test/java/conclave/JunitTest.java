package conclave;

import java.io.File;
import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Runs an application's tests with the versions of JUnit that pom.xml copies. */
class JunitTest {
  @TempDir static Path classes;

  @BeforeAll
  static void compile() throws IOException {
    Pages.compile(classes, "README.md", "../../docs/guides/testing.md");
  }

  @Test
  void theExtensionWorksWithTheJunitAndJacksonOfSpringBoot30() throws Exception {
    var libraries = new ArrayList<>(List.of("target/test-classes"));
    for (String it : List.of("annotations", "core", "databind")) {
      libraries.add("target/dependency/jackson-" + it + "-2.14.3.jar");
    }
    run("1.9.3", String.join(File.pathSeparator, libraries), "-c=conclave.ExtensionTest");
  }

  @Test
  void theDocumentedTestsPassWithTheJunitOfSpringBoot35() throws Exception {
    run("1.12.2", Pages.jars("jackson"), "execute", "-c=MailerTest", "-c=RemindersTest");
  }

  @Test
  void theDocumentedSpringTestPasses() throws Exception {
    String libraries = Pages.jars("jackson|spring-(?!integ)|commons-log|micrometer");
    run("6.1.3", libraries, "execute", "-c=shop.ShopTest");
  }

  private static void run(String version, String libraries, String... arguments) throws Exception {
    String junit = "target/dependency/junit-platform-console-standalone-" + version + ".jar";
    String path =
        String.join(File.pathSeparator, junit, Pages.jars("conclave"), libraries, "" + classes);
    var command = new ArrayList<>(List.of(Pages.tool("java"), "-XX:TieredStopAtLevel=1"));
    command.addAll(List.of("-Djunit.jupiter.execution.timeout.default=1m", "-cp", path));
    command.add("org.junit.platform.console.ConsoleLauncher");
    command.addAll(List.of(arguments));
    command.add("--fail-if-no-tests");
    Checks.execute(Path.of("."), command.toArray(String[]::new));
  }
}
