package conclave;

import static conclave.Checks.*;
import static conclave.Relay.Fault.HANG;
import static conclave.Relay.Fault.LOSE_RESPONSE;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import conclave.spring.ConclaveLifecycle;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.function.Supplier;
import java.util.logging.Logger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.context.SmartLifecycle;
import org.springframework.context.support.GenericApplicationContext;

/** Whoever stops or closes something may exit as soon as that returns. */
@ExtendWith(ConclaveExtension.class)
class StopsTest {
  private static final Duration LONG = Duration.ofHours(1);

  private Relay relay;
  private Client client;

  @BeforeEach
  void connect(TestCluster cluster) throws IOException {
    relay = new Relay(cluster);
    client = relay.settings().ttl(LONG).connect();
  }

  @AfterEach
  void disconnect() throws IOException {
    client.close();
    relay.close();
  }

  @Test
  void everyStopWaitsForTheJobsOfATakeInFlight(Client other) throws Exception {
    JobQueue queue = other.queue("in-flight");
    queue.put(NewJob.of("").attempts(1));
    Semaphore lost = relay.inject(LOSE_RESPONSE, "queue/take");
    Semaphore withdrawing = relay.inject(LOSE_RESPONSE, "session/withdraw");
    Worker worker = client.queue("in-flight").worker(2, job -> fail());
    run(worker::run);
    lost.acquire();
    Client.Calls<Long> stop =
        () -> {
          worker.stop(LONG);
          return queue.stats().ready();
        };
    var stops = List.of(call(stop::run), call(stop::run));
    withdrawing.acquire(3);
    relay.heal("queue/take");
    relay.heal("session/withdraw");
    for (var it : stops) {
      assertEquals(1, it.get());
    }
  }

  @Test
  void anIdleWorkerDoesNotWaitForAnAbsentServerUntilItsTimeout() throws Exception {
    try (Client brief = relay.settings().ttl(LONG).timeout(Duration.ofSeconds(2)).connect()) {
      Semaphore taking = relay.inject(HANG, "queue/take");
      relay.inject(HANG, "session/withdraw");
      Worker worker = brief.queue("absent").worker(1, job -> {});
      var working = run(worker::run);
      taking.acquire();
      worker.stop(LONG);
      working.get();
    }
  }

  @Test
  void aCloseDoesNotWaitLongForWhatAStopHasGivenUpOn() throws Exception {
    relay.inject(HANG, "session/close");
    relay.inject(HANG, "session/withdraw");
    relay.inject(HANG, "election/resign");
    Semaphore taking = relay.inject(HANG, "queue/take");
    try (Client working = relay.settings().ttl(LONG).timeout(LONG).connect();
        Client leading = relay.settings().ttl(LONG).timeout(LONG).connect()) {
      Worker worker = working.queue("given-up").worker(1, job -> {});
      run(worker::run);
      taking.acquire();
      var started = new CountDownLatch(1);
      Election.Service service =
          leadership -> {
            started.countDown();
            Thread.sleep(LONG.toMillis());
          };
      LeaderLoop loop = leading.election("given-up").leaderLoop("", service);
      run(loop::run);
      started.await();
      assertFalse(loop.stop(Duration.ZERO));
      eventually(() -> !leading.cleanedUp().isDone());
      assertFalse(loop.stop(Duration.ZERO));
      run(leading::close);
      worker.stop(Duration.ZERO);
    }
  }

  @Test
  void springCampaignsAgainAfterTheServiceFails() throws Exception {
    var terms = new LinkedBlockingQueue<Long>();
    Election.Service service =
        leadership -> {
          terms.add(leadership.token());
          throw new IOException("broken");
        };
    var lifecycle =
        ConclaveLifecycle.leader(LONG, () -> client.election("flaky").leaderLoop("", service));
    var logged = new CopyOnWriteArrayList<String>();
    Logger logger = Logger.getLogger("conclave");
    logger.setFilter(it -> logged.add(it.getMessage()));
    try {
      lifecycle.start();
      assertTrue(terms.take() < terms.take());
      assertTrue(lifecycle.isRunning());
      assertTrue(logged.contains("the service of flaky failed; campaigning again"));
    } finally {
      logger.setFilter(null);
      lifecycle.stop();
    }
    assertTrue(client.election("flaky").leader().isEmpty());
  }

  @Test
  void aHandlerCanStopItsWorker() throws Exception {
    var self = new CompletableFuture<Worker>();
    JobQueue queue = client.queue("self");
    self.complete(queue.worker(1, job -> self.get().stop(LONG)));
    long number = queue.put(kept(""));
    self.get().run();
    queue.result(number);
  }

  @Test
  void aHandlerOrAServiceCanCloseItsClient(TestCluster cluster) throws Exception {
    JobQueue queue = client.queue("self-closed");
    queue.put("");
    Worker worker = queue.worker(1, job -> client.close());
    assertTrue(assertThrows(ConclaveException.class, worker::run).is("CLIENT_CLOSED"));
    Client leader = cluster.settings().connect();
    var leading = run(() -> leader.election("self-closed").lead("", term -> leader.close()));
    assertTrue(assertInstanceOf(ConclaveException.class, leading.failure()).is("CLIENT_CLOSED"));
  }

  @Test
  void aServiceCanStopItsLoop() throws Exception {
    var self = new CompletableFuture<LeaderLoop>();
    Election.Service service =
        leadership -> {
          try {
            self.get().stop(LONG);
            new CountDownLatch(1).await();
          } finally {
            // No further interrupt would end a wait for itself.
            self.get().stop(LONG);
          }
        };
    self.complete(client.election("self").leaderLoop("", service));
    run(self.get()::run).get();
    assertTrue(client.election("self").leader().isEmpty());
  }

  @Test
  void everyCloseWaitsForTheEndOfTheSession(Client other) throws Exception {
    client.lock("closed");
    Semaphore hung = relay.inject(HANG, "session/close", 1);
    var first = run(client::close);
    hung.acquire();
    first.thread().interrupt();
    var second =
        call(
            () -> {
              client.close();
              return other.tryLock("closed", Duration.ZERO).isPresent();
            });
    eventually(() -> second.thread().getState() != Thread.State.RUNNABLE);
    relay.disconnect();
    assertTrue(second.get());
    first.get();
  }

  @Test
  void closingTheClientGivesItsJobsBack(Client other) throws Exception {
    var started = new CountDownLatch(1);
    other.queue("aborted").put(NewJob.of("").attempts(1));
    Worker.Handler handler =
        job -> {
          started.countDown();
          Thread.sleep(LONG.toMillis());
        };
    var working = run(client.queue("aborted").worker(2, handler)::run);
    started.await();
    client.close();
    assertEquals(1, other.queue("aborted").stats().ready());
    assertTrue(assertInstanceOf(ConclaveException.class, working.failure()).is("CLIENT_CLOSED"));
  }

  @Test
  void aLeaderLoopWithdrawsOrResignsOnceItsServiceHasEnded(Client other) throws Exception {
    var started = new CountDownLatch(1);
    var gate = new Semaphore(0);
    Election.Service service =
        leadership -> {
          started.countDown();
          gate.acquireUninterruptibly();
        };
    LeaderLoop leader = client.election("stopped").leaderLoop("", service);
    var leading = run(leader::run);
    started.await();
    LeaderLoop standby = client.election("stopped").leaderLoop("", service);
    var waiting = run(standby::run);
    contenders(other, "stopped", 2);
    assertTrue(standby.stop(LONG));
    waiting.get();
    assertFalse(leader.stop(Duration.ofMillis(50)));
    assertTrue(other.election("stopped").leader().isPresent());
    gate.release();
    assertTrue(leader.stop(LONG));
    assertTrue(other.election("stopped").leader().isEmpty());
    leading.get();
    assertThrows(NullPointerException.class, () -> client.election("stopped").lead("", null));
  }

  @Test
  void springCanStartAWorkerAgain() throws Exception {
    JobQueue queue = client.queue("restarted");
    var lifecycle = ConclaveLifecycle.worker(LONG, () -> queue.worker(1, job -> {}));
    for (int round = 0; round < 2; round++) {
      lifecycle.start();
      queue.result(queue.put(kept("")));
      lifecycle.stop();
      assertFalse(lifecycle.isRunning());
    }
  }

  @Test
  void springWaitsForAWorkerThatDependsOnABeanOfAnEarlierPhase(Client other) throws Exception {
    var started = new CountDownLatch(1);
    var stopping = new CountDownLatch(1);
    Worker.Handler handler =
        job -> {
          started.countDown();
          stopping.await();
          // Time for a shutdown that does not wait to close the client.
          Thread.sleep(500);
        };
    var earlier =
        new SmartLifecycle() {
          @Override
          public void start() {}

          @Override
          public void stop() {
            stopping.countDown();
          }

          @Override
          public boolean isRunning() {
            return true;
          }
        };
    JobQueue queue = client.queue("dependent");
    queue.put(NewJob.of(""));
    try (var context = new GenericApplicationContext()) {
      context.registerBean("client", Client.class, () -> client);
      context.registerBean("earlier", SmartLifecycle.class, () -> earlier);
      context.registerBean("service", Object.class, it -> it.setDependsOn("earlier"));
      Supplier<ConclaveLifecycle> workers =
          () -> ConclaveLifecycle.worker(LONG, () -> queue.worker(1, handler));
      for (String used : List.of("earlier", "service")) {
        context.registerBean(
            used + "User", ConclaveLifecycle.class, workers, it -> it.setDependsOn("client", used));
      }
      context.refresh();
      assertEquals(
          earlier.getPhase(), context.getBean("serviceUser", SmartLifecycle.class).getPhase());
      started.await();
    }
    assertEquals(0, other.queue("dependent").stats().ready());
  }

  /** As when the heap is full just as the service's thread begins. */
  @Test
  void aTermIsResignedIfItsThreadFailsBeforeTheService(Client other) throws Exception {
    LeaderLoop loop = client.election("unserved").leaderLoop("", leadership -> {});
    var callbacks = LeaderLoop.class.getDeclaredField("callbacks");
    callbacks.setAccessible(true);
    callbacks.set(loop, null);
    assertInstanceOf(NullPointerException.class, run(loop::run).failure().getCause());
    assertTrue(other.election("unserved").leader().isEmpty());
  }

  @Test
  void springOutlastsItsSupplierButNotAStopOrItsClient() throws Exception {
    var calls = new Semaphore(0);
    JobQueue queue = client.queue("supplied");
    Worker spent = queue.worker(1, job -> {});
    spent.stop(LONG);
    spent.run();
    var failing =
        ConclaveLifecycle.worker(
            LONG,
            () -> {
              calls.release();
              if (calls.availablePermits() > 1) {
                throw new AssertionError("broken");
              }
              // Running it again fails.
              return spent;
            });
    failing.start();
    eventually(() -> calls.availablePermits() == 3);
    assertTrue(failing.isRunning());
    failing.stop();
    assertFalse(failing.isRunning());

    var working = ConclaveLifecycle.worker(LONG, () -> queue.worker(1, job -> {}));
    working.start();
    client.close();
    eventually(() -> !working.isRunning());
  }
}
