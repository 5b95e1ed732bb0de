package conclave;

import static conclave.Checks.*;
import static conclave.FoundJob.Status.*;
import static conclave.Relay.Fault.HANG;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.function.Executable;

/** What an application can read about a job, and what a handler knows of its own. */
@ExtendWith(ConclaveExtension.class)
class JobStatusTest {
  private static final JobFilter FINISHED = new JobFilter().finished();

  @Test
  void aStatusFollowsItsJobToTheEnd(Client client) throws Exception {
    JobQueue queue = client.queue("followed");
    JobRef ref = queue.job(queue.put(kept("query").group("ann").key("export")));
    JobStatus ready = ref.status().orElseThrow();
    assertEquals(
        List.of(ref.number(), READY, 0), List.of(ready.number(), ready.status(), ready.attempts()));
    assertEquals(Optional.empty(), ready.startedAt().or(ready::finishedAt));
    assertEquals(Optional.empty(), ready.progress(Object.class));
    assertThrows(WaitTimeoutException.class, () -> ref.result(Duration.ZERO));

    queue.take(1).get(0).fail("busy", false, 0L);
    Job job = queue.take(1).get(0);
    assertEquals(
        List.of("ann", "export", ready.enqueuedAt()),
        List.of(job.group(), job.key(), job.enqueuedAt()));
    JobStatus claimed = ref.status().orElseThrow();
    assertEquals(
        List.of(CLAIMED, 2, "busy"),
        List.of(claimed.status(), claimed.attempts(), claimed.error()));

    job.setResult("file".getBytes(UTF_8));
    job.complete();
    assertEquals("file", new String(ref.result(), UTF_8));
    assertFalse(ref.cancel());
    JobStatus done = ref.status().orElseThrow();
    assertEquals(List.of(DONE, "ann", "export"), List.of(done.status(), done.group(), done.key()));
    List<Instant> times =
        List.of(
            done.enqueuedAt().orElseThrow(),
            done.startedAt().orElseThrow(),
            done.finishedAt().orElseThrow());
    assertEquals(times.stream().sorted().toList(), times);
    assertEquals(claimed.startedAt(), done.startedAt());
  }

  @Test
  void aCancelledJobIsGoneUnlessItIsKept(Client client) throws Exception {
    JobQueue queue = client.queue("cancelled");
    JobRef plain = queue.job(queue.put(""));
    JobRef kept = queue.job(queue.put(kept("")));
    assertTrue(plain.cancel() && kept.cancel());
    assertGone(plain);
    assertEquals(CANCELLED, kept.status().orElseThrow().status());
    assertEquals("CANCELLED", assertThrows(JobFailedException.class, kept::result).reason());
  }

  @Test
  void aForeignNumberLooksGone(Client client) throws Exception {
    JobQueue billing = client.queue("billing");
    long done = billing.put(kept(""));
    billing.take(1).get(0).complete();
    long waiting = billing.put("");
    JobQueue docs = client.queue("docs");
    docs.put("");
    for (long number : List.of(done, waiting, 0L, -1L, Long.MAX_VALUE)) {
      assertGone(docs.job(number));
    }
    assertGone(client.queue("").job(Long.MAX_VALUE));
    assertEquals(READY, billing.job(waiting).status().orElseThrow().status());
  }

  @Test
  void aJobThatTheUserMayNotReadLooksGone() throws Exception {
    try (var cluster = TestCluster.start("--nodes=1");
        Client root = cluster.settings().user("root", "pw").connect();
        Client guest = cluster.settings().user("guest", "pw").connect()) {
      enableUsers(root);
      etcd(root, "auth/user/add", Wire.object("name", "guest", "password", "pw"));
      assertGone(guest.queue("private").job(root.queue("private").put("")));
    }
  }

  @Test
  void aWaitForAResultOutlastsAnOutage(Client other, TestCluster cluster) throws Exception {
    JobQueue queue = other.queue("outage");
    long number = queue.put(kept(""));
    queue.take(1).get(0).complete();
    try (var relay = new Relay(cluster);
        Client client = relay.settings().timeout(Duration.ofMillis(500)).connect()) {
      Semaphore hung = relay.inject(HANG, "queue/show");
      JobRef ref = client.queue(queue.name).job(number);
      assertThrows(UnavailableException.class, () -> ref.result(Duration.ZERO));
      hung.drainPermits();
      var waiting = call(ref::result);
      hung.acquire(2);
      relay.heal("queue/show");
      assertArrayEquals(new byte[0], waiting.get());
    }
  }

  @Test
  void aHandlerKnowsItsSnoozesAndItsLastAttempt(Client client) throws Exception {
    JobQueue queue = client.queue("known");
    JobRef ref = queue.job(queue.put(kept("").attempts(2)));
    var runs = new ArrayList<String>();
    Testing.drain(
        queue,
        job -> {
          runs.add(job.snoozes() + " " + job.isLastAttempt());
          throw switch (runs.size()) {
            case 1 -> new Snooze(Duration.ZERO);
            case 2, 4 -> new Snooze(Duration.ofSeconds(-5));
            default -> new IllegalStateException("broken");
          };
        });
    assertEquals(List.of("0 false", "0 false", "1 false", "1 true", "2 true"), runs);
    JobStatus dead = ref.status().orElseThrow();
    assertEquals(List.of(DEAD, 2), List.of(dead.status(), dead.snoozes()));
    assertTrue(dead.finishedAt().isPresent());
  }

  @Test
  void finishedJobsAreFoundNewestFirst(Client client) throws Exception {
    JobQueue queue = client.queue("finished");
    long large = queue.put(kept("x" + "ö".repeat(100) + "end").group("ann").key("large"));
    long small = queue.put(kept("small").group("bob"));
    long waiting = queue.put(kept("small").group("ann"));
    queue.cancel(small);
    // Jobs that finish in the same millisecond have no order.
    Thread.sleep(20);
    queue.take(1).get(0).complete();
    assertEquals(List.of(large, small), numbers(queue, FINISHED, 10));
    assertEquals(List.of(large), numbers(queue, FINISHED, 1));
    assertEquals(List.of(large), numbers(queue, FINISHED.group("ann"), 10));
    assertEquals(List.of(small), numbers(queue, FINISHED.bodyContains("SMALL"), 10));
    assertEquals(List.of(), numbers(queue, FINISHED.bodyContains("end"), 10));
    assertEquals(List.of(waiting), numbers(queue, new JobFilter(), 10));
    FoundJob found = queue.find(FINISHED.key("large"), 10).get(0);
    assertEquals(
        List.of(DONE, 204L, "x" + "ö".repeat(49) + "\uFFFD"),
        List.of(found.status(), found.bodySize(), found.text()));

    assertEquals("INVALID_ARGUMENT", reasonOf(() -> queue.find(FINISHED.dead(), 1)));
    assertThrows(IllegalArgumentException.class, () -> queue.cancelMatching(FINISHED.group("ann")));
    assertThrows(IllegalArgumentException.class, () -> queue.redriveMatching(FINISHED));
  }

  @Test
  void aSearchOfFinishedJobsTakesSeveralSteps(Client client) throws Exception {
    JobQueue queue = client.queue("many");
    var all = new ArrayList<>(queue.putAll(Collections.nCopies(1000, kept("job"))));
    all.addAll(queue.putAll(Collections.nCopies(100, kept("job"))));
    queue.cancelMatching(new JobFilter().bodyContains("job"));
    assertEquals(all, numbers(queue, FINISHED, 5000).stream().sorted().toList());
    assertEquals(1050, queue.find(FINISHED, 1050).size());
  }

  private static void assertGone(JobRef ref) throws InterruptedException {
    assertEquals(Optional.empty(), ref.status());
    assertFalse(ref.cancel());
    assertEquals("NOT_FOUND", assertThrows(JobFailedException.class, ref::result).reason());
  }

  private static String reasonOf(Executable call) {
    return assertThrows(ConclaveException.class, call).reason();
  }

  private static List<Long> numbers(JobQueue queue, JobFilter filter, int limit)
      throws InterruptedException {
    return queue.find(filter, limit).stream().map(FoundJob::number).toList();
  }
}
