package conclave;

import static conclave.Checks.*;
import static conclave.Relay.Fault.LOSE_RESPONSE;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInfo;
import org.junit.jupiter.api.extension.ExtendWith;

/** Jobs that may be what crashes their workers. */
@ExtendWith(ConclaveExtension.class)
class IsolationTest {
  private static final Duration LONG = Duration.ofHours(1);

  private final LinkedBlockingQueue<Job> started = new LinkedBlockingQueue<>();
  private final Semaphore gate = new Semaphore(0);
  private final AtomicInteger takes = new AtomicInteger();
  private final AtomicLong clock = new AtomicLong();
  private final Isolation isolation = new Isolation(clock::get);
  private TestCluster cluster;
  private JobQueue queue;
  private Relay relay;

  /** The worker's client, behind the relay. */
  private Client client;

  @BeforeEach
  void connect(TestCluster cluster, Client direct, TestInfo test) throws IOException {
    this.cluster = cluster;
    queue = direct.queue(test.getTestMethod().orElseThrow().getName());
    relay = new Relay(cluster);
    relay.edit(
        request -> {
          takes.addAndGet(request.contains("/queue/take ") ? 1 : 0);
          return request;
        });
    client = relay.settings().ttl(LONG).connect();
  }

  @AfterEach
  void disconnect() throws IOException {
    gate.release(10);
    client.close();
    relay.close();
  }

  @Test
  void aSuspectWaitsInTheQueueForRunningJobs() throws Exception {
    Client doomed = putAndHold(2, 2);
    queue.put("");
    serve();
    started.take();
    crashAndAwaitReturn(doomed, 2);
    int before = takes.get();
    Thread.sleep(200);
    assertEquals(List.of(before, 0), List.of(takes.get(), started.size()));
    for (long ready = 1; ready >= 0; ready--) {
      gate.release();
      assertEquals(2, started.take().attempt());
      assertCounts(1, ready);
    }
  }

  @Test
  void aStopEndsTheWaitForRunningJobs() throws Exception {
    Client doomed = putAndHold(1, 2);
    queue.put("");
    Worker worker = serve();
    started.take();
    crashAndAwaitReturn(doomed, 1);
    worker.stop(Duration.ZERO);
    assertGivenBack(2, 1);
  }

  @Test
  void aStopEndsTheWaitForASuspect() throws Exception {
    crash(putAndHold(2, 2), 2);
    Worker worker = serve();
    started.take();
    assertCounts(1, 1);
    worker.stop(Duration.ZERO);
    assertGivenBack(2, 2);
  }

  @Test
  void aSuspectDoesNotStartBeforeTheOthersAreBackAndAStopGivesItBackToo() throws Exception {
    crash(putAndHold(2, 2), 2);
    Semaphore lost = relay.inject(LOSE_RESPONSE, "queue/complete");
    Worker worker = serve();
    lost.acquire(2);
    var stopping = run(() -> worker.stop(LONG));
    eventually(() -> queue.stats().ready() == 2);
    relay.heal("queue/complete");
    stopping.get();
    assertTrue(started.isEmpty());
    assertGivenBack(2, 2);
  }

  @Test
  void aSuspectThatIgnoresItsCancellationDelaysNoOtherJob() throws Exception {
    crash(putAndHold(2, 2), 2);
    Worker.Handler handler =
        job -> {
          started.add(job);
          gate.acquireUninterruptibly();
        };
    run(client.queue(queue.name).worker(4, handler)::run);
    queue.cancel(started.take().number());
    assertEquals(2, started.take().attempt());
  }

  @Test
  void ordinaryRetriesRunTogether() throws Exception {
    queue.configure(new QueueOptions().attempts(2).backoff(Duration.ofMillis(1)));
    var together = new CountDownLatch(2);
    Worker.Handler handler =
        job -> {
          if (job.attempt() == 1) {
            throw new IOException("fails once");
          }
          together.countDown();
          together.await();
        };
    queue.putAll(List.of(NewJob.of(""), NewJob.of("")));
    run(client.queue(queue.name).worker(2, handler)::run);
    together.await();
  }

  @Test
  void jobsThatRunForLongDelayNoOthers() throws Exception {
    crash(putAndHold(2, 2), 2);
    isolation.track(admitted().get(0), new CompletableFuture<>());
    clock.addAndGet(Isolation.ALONE_MAX);
    assertEquals(1, isolation.awaitTurn(4));
    assertEquals(1, admitted().size());
  }

  @Test
  void earlyAttemptsAreIsolatedOnlyForAWhile() throws Exception {
    crash(putAndHold(2, 9), 2);
    crash(hold(2), 2);
    for (int round = 0; round < 2; round++) {
      List<Job> alone = admitted();
      assertEquals(1, alone.size());
      Job.snooze(alone, 0);
      clock.addAndGet(Isolation.EARLY_MAX);
      List<Job> both = admitted();
      assertEquals(List.of(2, 4), List.of(both.size(), isolation.awaitTurn(4)));
      Job.snooze(both, 0);
      clock.addAndGet(Isolation.EARLY_PAUSE);
    }
  }

  /** Each job runs until it gets a permit of the gate. */
  private Worker serve() {
    Worker.Handler handler =
        job -> {
          started.add(job);
          gate.acquire();
        };
    Worker worker = client.queue(queue.name).worker(4, handler);
    run(worker::run);
    return worker;
  }

  private List<Job> admitted() throws InterruptedException {
    var jobs = new ArrayList<>(queue.take(4));
    isolation.admit(jobs);
    return jobs;
  }

  /** Puts jobs with so many attempts, and returns a client that has claimed them. */
  private Client putAndHold(int count, int attempts) throws InterruptedException {
    queue.putAll(Collections.nCopies(count, NewJob.of("").attempts(attempts)));
    return hold(count);
  }

  private Client hold(int count) throws InterruptedException {
    Client doomed = cluster.settings().ttl(LONG).connect();
    assertEquals(count, doomed.queue(queue.name).take(count).size());
    return doomed;
  }

  private void crash(Client doomed, int count) throws Exception {
    doomed.close();
    eventually(() -> queue.stats().ready() == count);
  }

  /** Waits until the worker has taken the jobs and given them back. */
  private void crashAndAwaitReturn(Client doomed, int count) throws Exception {
    eventually(() -> stats(queue.client, queue.name).path("waiting").asInt() == 1);
    doomed.close();
    eventually(
        () -> {
          var stats = stats(queue.client, queue.name);
          return stats.path("waiting").asInt() == 0 && stats.path("ready").asInt() == count;
        });
  }

  private void assertCounts(long claimed, long ready) throws InterruptedException {
    QueueStats stats = queue.stats();
    assertEquals(List.of(claimed, ready), List.of(stats.claimed(), stats.ready()));
  }

  /** Asserts that so many jobs are back, and that the suspects among them kept their attempt. */
  private void assertGivenBack(int count, long suspects) throws Exception {
    eventually(() -> queue.stats().ready() == count);
    List<Job> jobs = queue.take(count);
    assertEquals(suspects, jobs.stream().filter(it -> it.isSuspect() && it.attempt() == 2).count());
  }
}
