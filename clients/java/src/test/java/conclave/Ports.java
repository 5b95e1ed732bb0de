package conclave;

import java.io.IOException;
import java.net.BindException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicInteger;

/** Ports for other processes, below the range from which outgoing connections take theirs. */
final class Ports {
  private static final AtomicInteger NEXT =
      new AtomicInteger(ThreadLocalRandom.current().nextInt(13_000, 19_000));

  private Ports() {}

  /** Gives each port once. */
  static int free() throws IOException {
    var host = InetAddress.getByName("127.0.0.1");
    while (true) {
      try (var socket = new ServerSocket(NEXT.getAndIncrement(), 1, host)) {
        return socket.getLocalPort();
      } catch (BindException e) {
        // Try the next.
      }
    }
  }
}
