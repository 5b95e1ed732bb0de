package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;

/** A mock of the servers that receive webhooks. */
final class Customers implements AutoCloseable {
  private record Rejection(int status, String retryAfter) {}

  private final HttpServer server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
  private final BlockingQueue<String> bodies = new LinkedBlockingQueue<>();
  private final BlockingQueue<Rejection> rejections = new LinkedBlockingQueue<>();

  Customers() throws IOException {
    server.createContext("/", this::respond);
    server.start();
  }

  URI url() {
    return URI.create("http://127.0.0.1:" + server.getAddress().getPort() + "/hook");
  }

  /** Responds to one more call with this status. */
  void rejectNext(int status, String retryAfter) {
    rejections.add(new Rejection(status, retryAfter));
  }

  /** Waits for the next calls, which must have these bodies. */
  void expect(String... events) throws InterruptedException {
    for (String event : events) {
      assertEquals(event, bodies.take());
    }
  }

  @Override
  public void close() {
    server.stop(0);
  }

  private void respond(HttpExchange exchange) throws IOException {
    try (exchange) {
      Rejection rejection = rejections.poll();
      bodies.add(new String(exchange.getRequestBody().readAllBytes(), UTF_8));
      if (rejection != null) {
        exchange.getResponseHeaders().set("Retry-After", rejection.retryAfter);
      }
      exchange.sendResponseHeaders(rejection == null ? 204 : rejection.status, -1);
    }
  }
}
