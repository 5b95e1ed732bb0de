package conclave;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import conclave.junit.TestCluster;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.UnaryOperator;

/** A network in front of a real server, on which the calls of chosen methods fail. */
final class Relay implements AutoCloseable {
  enum Fault {
    /** The server never gets the request, and the connection stays open. */
    HANG,
    /** The server executes the request, and the connection closes before the response. */
    LOSE_RESPONSE,
    /** Likewise, but it closes a few bytes before the end of the response. */
    CUT_RESPONSE
  }

  private interface Filter {
    String apply(String text) throws IOException;
  }

  private record Rule(Fault fault, Semaphore left, Semaphore hits) {}

  private final ServerSocket listener;
  private final Map<String, Rule> rules = new ConcurrentHashMap<>();
  private final Set<Socket> clients = ConcurrentHashMap.newKeySet();
  private final TestCluster cluster;
  private volatile UnaryOperator<String> edit = it -> it, responseEdit = it -> it;

  Relay(TestCluster cluster) throws IOException {
    this(cluster, new ServerSocket(0, 500, InetAddress.getByName("127.0.0.1")));
  }

  Relay(TestCluster cluster, ServerSocket listener) {
    this.cluster = cluster;
    this.listener = listener;
    Server server = cluster.settings().servers().get(0);
    Checks.run(
        () -> {
          while (true) {
            join(listener.accept(), new Socket(server.host, server.port));
          }
        });
  }

  int port() {
    return listener.getLocalPort();
  }

  Settings settings() {
    return cluster.settings().endpoints("127.0.0.1:" + port());
  }

  /** Changes the requests, but must keep their length. */
  void edit(UnaryOperator<String> edit) {
    this.edit = edit;
  }

  /** Likewise for the responses. */
  void editResponses(UnaryOperator<String> edit) {
    responseEdit = edit;
  }

  void disconnect() throws IOException {
    for (Socket client : clients) {
      client.close();
    }
  }

  /** The result gets a permit for each call that fails. */
  Semaphore inject(Fault fault, String method, int times) {
    var hits = new Semaphore(0);
    rules.put(method, new Rule(fault, new Semaphore(times), hits));
    return hits;
  }

  Semaphore inject(Fault fault, String method) {
    return inject(fault, method, Integer.MAX_VALUE);
  }

  void heal(String method) {
    rules.remove(method);
  }

  @Override
  public void close() throws IOException {
    listener.close();
  }

  private void join(Socket client, Socket server) {
    clients.add(client);
    var broken = new AtomicReference<Rule>();
    Filter requests =
        text -> {
          Rule rule = rules.get(text.replaceFirst("(?s)POST /v\\d/(\\S+) .*", "$1"));
          if (rule != null && rule.left.tryAcquire()) {
            broken.set(rule);
            if (rule.fault == Fault.HANG) {
              rule.hits.release();
            }
          }
          return broken.get() == null || broken.get().fault != Fault.HANG ? edit.apply(text) : "";
        };
    Filter responses =
        text -> {
          if (broken.get() == null) {
            return responseEdit.apply(text);
          } else if (broken.get().fault == Fault.CUT_RESPONSE) {
            client.getOutputStream().write(text.getBytes(ISO_8859_1), 0, text.length() - 3);
          }
          broken.get().hits.release();
          throw new IOException("closes the connection");
        };
    Checks.run(() -> copy(client, server, requests));
    Checks.run(() -> copy(server, client, responses));
  }

  private void copy(Socket from, Socket to, Filter filter) throws IOException {
    try (from;
        to) {
      to.setTcpNoDelay(true);
      var buffer = new byte[8192];
      for (int length; (length = from.getInputStream().read(buffer)) > 0; ) {
        String passed = filter.apply(new String(buffer, 0, length, ISO_8859_1));
        to.getOutputStream().write(passed.getBytes(ISO_8859_1));
      }
    } finally {
      clients.remove(from);
    }
  }
}
