package conclave;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;

/** The nginx on the PATH, in front of a port. It sends every response in chunks. */
final class Nginx implements AutoCloseable {
  private static final String CONFIGURATION =
      """
      daemon off; master_process off; pid nginx.pid; events {}
      http {
        access_log off;
        client_body_temp_path t1; proxy_temp_path t2; fastcgi_temp_path t3;
        uwsgi_temp_path t4; scgi_temp_path t5;
        server {
          listen 127.0.0.1:%d;
          keepalive_requests 3;
          # A filter makes the length unknown.
          sub_filter_types application/json; sub_filter absent absent;
          location / { proxy_pass http://127.0.0.1:%d; proxy_http_version 1.1; }
        }
      }
      """;

  final int port;
  private final Process process;

  /** It may not listen yet, which clients outlast. */
  Nginx(Path directory, int upstream) throws IOException {
    port = Ports.free();
    Files.writeString(directory.resolve("nginx.conf"), CONFIGURATION.formatted(port, upstream));
    process =
        new ProcessBuilder("nginx", "-p", directory.toString(), "-e", "log", "-c", "nginx.conf")
            .start();
  }

  @Override
  public void close() {
    process.destroyForcibly().onExit().join();
  }
}
