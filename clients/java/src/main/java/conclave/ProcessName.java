package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;

/** The default name of a session: {@code HOST/PID}. */
final class ProcessName {
  private static final int BYTES_MAX = 256;
  private static final String NAME = of(host(), ProcessHandle.current().pid());

  private ProcessName() {}

  static String get() {
    return NAME;
  }

  static String of(String host, long pid) {
    String suffix = "/" + pid;
    return Wire.cut(host, BYTES_MAX - suffix.length()) + suffix;
  }

  /** Not {@code InetAddress.getLocalHost}, which asks the name service, and may hang or fail. */
  private static String host() {
    Path linux = Path.of("/proc/sys/kernel/hostname");
    try (InputStream name =
        Files.exists(linux)
            ? Files.newInputStream(linux)
            : new ProcessBuilder("hostname").start().getInputStream()) {
      return new String(name.readAllBytes(), UTF_8).strip();
    } catch (IOException e) {
      return "unknown";
    }
  }
}
