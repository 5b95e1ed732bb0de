package conclave;

import static conclave.Checks.*;
import static conclave.Relay.Fault.HANG;
import static conclave.Relay.Fault.LOSE_RESPONSE;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.time.Duration;
import java.util.Arrays;
import java.util.Collections;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.logging.Logger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** The client gets no events and renews rarely, so only its own calls can reveal a loss. */
@ExtendWith(ConclaveExtension.class)
class FaultsTest {
  private Relay relay;
  private Client client;

  @BeforeEach
  void connect(TestCluster cluster) throws IOException {
    relay = new Relay(cluster);
    relay.inject(HANG, "session/watch");
    client = relay.settings().ttl(Duration.ofHours(1)).connect();
  }

  @AfterEach
  void disconnect() throws IOException {
    client.close();
    relay.close();
  }

  @Test
  void aCompletionThatIsRejectedAfterAnInterruptFreesItsJob() throws Exception {
    JobQueue queue = client.queue("rejected");
    client.transport.call(
        "queue/configure", Wire.object("queue", "full", "settings", Wire.object("jobs_max", 1)));
    client.queue("full").put("");
    queue.put("");
    Semaphore hung = relay.inject(HANG, "queue/finish", 1);
    var working = run(queue.worker(1, job -> job.then(NewJob.of("").queue("full")))::run);
    hung.acquire();
    working.assertInterruptible();
    eventually(() -> stats(client, "rejected").path("claimed").asInt() == 0);
    assertEquals(1, stats(client, "rejected").at("/totals/failed").asInt());
  }

  @Test
  void theDeadlineOfAPutSaysWhetherTheJobMayExist(TestCluster cluster, Client other)
      throws Exception {
    record Mail(String to) {}
    JobQueue queue = client.queue("bounded");
    var task = new Task<>("mail", "refused", Mail.class, Void.class);
    queue.put("first");

    relay.inject(LOSE_RESPONSE, "queue/put");
    eventually(() -> mayExistAfterDeadline(() -> queue.put("sent")));
    eventually(() -> other.queue("bounded").stats().ready() > 1);

    int port = relay.port();
    relay.close();
    relay.disconnect();
    // An attempt may still use an old connection, or be under way at the deadline.
    eventually(() -> !mayExistAfterDeadline(() -> client.queue("refused").put("")));
    eventually(() -> !mayExistAfterDeadline(() -> task.enqueue(client, new Mail("ann"))));

    relay = new Relay(cluster, new ServerSocket(port, 500, InetAddress.getByName("127.0.0.1")));
    queue.put("last");
    assertEquals(0, other.queue("refused").stats().ready());
  }

  private static boolean mayExistAfterDeadline(Client.Calls<Long> put) {
    var limit = Duration.ofMillis(200);
    return assertThrows(UnavailableException.class, () -> Client.within(limit, put))
        .mayHaveApplied();
  }

  @Test
  void aReleaseReportsARevokedSession(Client other) throws Exception {
    Grant grant = client.lock("revoked");
    revoke(other, grant);
    grant.check();
    assertFalse(assertThrows(LockLostException.class, grant::close).mayHaveApplied());
    assertEquals(grant.onLoss().get(), grant.loss().orElseThrow());
  }

  @Test
  void aReleaseReportsALossWhoseEventOvertakesIt(Client other) throws Exception {
    relay.heal("session/watch");
    Semaphore hung = relay.inject(HANG, "lock/release");
    Grant grant = client.lock("overtaken");
    var closing = run(grant::close);
    hung.acquire();
    revoke(other, grant);
    assertInstanceOf(LockLostException.class, closing.failure());
    assertEquals(Loss.Reason.REVOKED, grant.onLoss().get().reason());
  }

  @Test
  void aRetriedReleaseIsNoLoss() throws Exception {
    Semaphore lost = relay.inject(LOSE_RESPONSE, "lock/release", 1);
    client.lock("retried").close();
    assertTrue(lost.tryAcquire());
  }

  @Test
  void aReleaseThatIsNeverConfirmedMayHaveApplied(Client other) throws Exception {
    Semaphore lost = relay.inject(LOSE_RESPONSE, "lock/release");
    Grant grant = client.lock("unconfirmed");
    var closing = run(grant::close);
    lost.acquire();
    revoke(other, grant);
    relay.heal("lock/release");
    assertTrue(assertInstanceOf(LockLostException.class, closing.failure()).mayHaveApplied());
  }

  @Test
  void closingTheClientDuringAReleaseIsNoLoss() throws Exception {
    Semaphore hung = relay.inject(HANG, "lock/release");
    Grant grant = client.lock("closing");
    var closing = run(grant::close);
    hung.acquire();
    client.close();
    closing.get();
    assertEquals(Loss.Reason.RELEASED, grant.loss().orElseThrow().reason());
  }

  @Test
  void queuedReleasesNeedNoThreads() throws Exception {
    int grants = 2 * Transport.Kind.RELEASE.limit;
    Semaphore hung = relay.inject(HANG, "lock/release");
    for (int i = 0; i < grants; i++) {
      Grant grant = client.lock("queued-" + i);
      Client.within(
          Duration.ZERO,
          () -> {
            grant.close();
            return null;
          });
    }
    hung.acquire(grants / 2);
    var frames = Thread.getAllStackTraces().values().stream().flatMap(Arrays::stream);
    long threads = frames.filter(it -> it.toString().contains("conclave.Grant.release(")).count();
    assertTrue(threads < grants * 3 / 4, threads + " threads");
  }

  @Test
  void aLeaderCampaignsAgainIfItsCallRevealsTheLoss(Client other) throws Exception {
    var terms = new AtomicInteger();
    client
        .election("deposed")
        .lead(
            "",
            leadership -> {
              if (terms.incrementAndGet() == 1) {
                forceRelease(other, "deposed");
              }
              leadership.proclaim("ready");
            });
    assertEquals(2, terms.get());
  }

  @Test
  void aLeaderLogsTheFailureThatALossOverrides(Client other) throws Exception {
    var failure = new IOException("broken");
    var terms = new AtomicInteger();
    var logged = new CopyOnWriteArrayList<Throwable>();
    Logger logger = Logger.getLogger("conclave");
    logger.setFilter(it -> logged.add(it.getThrown()));
    try {
      client
          .election("broken")
          .lead(
              "",
              leadership -> {
                if (terms.incrementAndGet() == 1) {
                  forceRelease(other, "broken");
                  throw failure;
                }
              });
    } finally {
      logger.setFilter(null);
    }
    assertTrue(logged.contains(failure));
  }

  @Test
  void hungCompletionsDelayNoRelease(Client other) throws Exception {
    int jobs = Transport.Kind.REPORT.limit + 8;
    Semaphore hung = relay.inject(HANG, "queue/finish");
    Grant grant = client.lock("busy");
    other.queue("busy").putAll(Collections.nCopies(jobs, NewJob.of("")));
    run(client.queue("busy").worker(jobs, job -> {})::run);
    hung.acquire(Transport.Kind.REPORT.limit);
    run(grant::close);
    assertTrue(other.tryLock("busy", Duration.ofSeconds(20)).isPresent());
  }

  @Test
  void aHungLoginDelaysNoRenewal() throws Exception {
    try (var cluster = TestCluster.start("--nodes=1");
        var network = new Relay(cluster);
        Client root = cluster.settings().user("root", "pw").connect();
        Client holder =
            network.settings().user("root", "pw").ttl(Duration.ofSeconds(12)).connect()) {
      Map<String, Object> login = enableUsers(root);
      Grant grant = holder.lock("login");
      Semaphore hung = network.inject(HANG, "auth/authenticate", 1);
      // Ends the user's logins.
      etcd(root, "auth/user/changepw", login);
      hung.acquire();
      assertTrue(root.tryLock("login", Duration.ofSeconds(12)).isEmpty());
      grant.close();
    }
  }
}
