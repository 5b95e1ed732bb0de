package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/**
 * The leader of an election and then every change, in order. It continues through outages, and
 * skips changes only if their history was compacted or lost meanwhile. It has a connection of its
 * own until it or the client is closed.
 */
public final class Observation implements AutoCloseable {
  /** Further changes wait in the cluster's history. */
  private static final int UNREAD_MAX = 256;

  private static final long TICK = 100;

  private final Client client;
  private final Transport transport;
  private final String name;
  private final Deque<Optional<Election.Leader>> unread = new ArrayDeque<>();

  /** Its value is what {@link #next} throws from then on. */
  private final CompletableFuture<RuntimeException> ended = new CompletableFuture<>();

  private CompletableFuture<Void> arrival = new CompletableFuture<>();
  private JsonNode leader;
  private long revision;
  private String cluster;

  private Observation(Client client, String name) {
    this.client = client;
    this.name = name;
    transport = client.transport;
  }

  static Observation start(Client client, String name) {
    var observation = new Observation(client, name);
    Background.run(observation::follow)
        .whenComplete(
            (value, e) ->
                observation.ended.complete(
                    e instanceof RuntimeException failure
                        ? failure
                        : new IllegalStateException("the observation failed", e)));
    return observation;
  }

  /**
   * Waits for the next state; nothing means that there is no leader. The first is the current one.
   * After an interrupt or a deadline of {@link Client#within}, it can be called again.
   *
   * @throws UnavailableException if the first state does not arrive within the client's timeout
   * @throws IllegalStateException if the observation is closed
   */
  public Optional<Election.Leader> next() throws InterruptedException {
    while (true) {
      CompletableFuture<Void> awaited;
      long limit;
      synchronized (this) {
        if (!unread.isEmpty()) {
          return unread.remove();
        } else if (ended.isDone()) {
          throw ended.join();
        }
        awaited = arrival;
        limit = cluster == null ? transport.timeout : Time.FOREVER;
      }
      Handling.checkWait();
      if (!Time.await(CompletableFuture.anyOf(awaited, ended), limit)) {
        throw transport.overdue(false);
      }
    }
  }

  /** Also ends a {@link #next} on another thread. */
  @Override
  public synchronized void close() {
    unread.clear();
    ended.complete(new IllegalStateException("the observation is closed"));
  }

  private void follow() throws InterruptedException {
    for (int failures = 0; !ended.isDone(); failures++) {
      if (transport.closed.isDone()) {
        throw Transport.closedError();
      }
      try {
        if (isFull()) {
          Time.await(ended, TICK);
          continue;
        }
        listen();
      } catch (ConclaveException e) {
        if (e.is("REVISION_COMPACTED")) {
          restart();
        } else if (!client.outlasts(e)) {
          throw e;
        }
        failures = e.is("INTERRUPTED") ? 0 : failures;
      }
      Time.backOff(failures, ended);
    }
  }

  private void listen() throws InterruptedException {
    var body = Wire.object("name", name, "after_revision", resumedRevision());
    var over = new CompletableFuture<Void>();
    try {
      var end = CompletableFuture.anyOf(over, ended, transport.closed);
      transport.await("election/observe", () -> body, 1, end, line -> onLine(line, over));
    } finally {
      synchronized (this) {
        over.complete(null);
      }
    }
  }

  /** A cluster that has returned without its data would stay silent up to the last revision. */
  private long resumedRevision() throws InterruptedException {
    JsonNode header = transport.call("election/leader", Wire.object("name", name)).path("header");
    synchronized (this) {
      boolean isSame = header.path("cluster_id").asText().equals(cluster);
      return isSame && header.path("revision").asLong() >= revision ? revision : 0;
    }
  }

  private synchronized void restart() {
    revision = 0;
  }

  private synchronized boolean isFull() {
    return unread.size() >= UNREAD_MAX;
  }

  /** A connection that is over may still deliver lines, which the next one repeats. */
  private synchronized void onLine(String line, CompletableFuture<Void> over) {
    JsonNode change = Wire.decode(line).path("result");
    if (change.isMissingNode() || over.isDone() || ended.isDone()) {
      return;
    }
    // A stream that starts afresh may repeat the last state.
    if (!change.path("leader").equals(leader)) {
      leader = change.path("leader");
      unread.add(Election.leaderOf(change));
    }
    revision = change.path("revision").asLong();
    cluster = change.at("/header/cluster_id").asText();
    arrival.complete(null);
    arrival = new CompletableFuture<>();
    if (isFull()) {
      over.complete(null);
    }
  }
}
