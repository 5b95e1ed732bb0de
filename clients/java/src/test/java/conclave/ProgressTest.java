package conclave;

import static conclave.Checks.*;
import static conclave.Relay.Fault.HANG;
import static org.junit.jupiter.api.Assertions.*;

import com.fasterxml.jackson.databind.util.RawValue;
import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** How progress is saved. {@link ReadmeTest} kills a worker that has some. */
@ExtendWith(ConclaveExtension.class)
class ProgressTest {
  record Rows(long done, long total) {}

  private static final Duration LONG = Duration.ofHours(1);

  /** The largest value, and twice that in a request. */
  private static final String LARGEST = "\\".repeat(511);

  @Test
  void manyUpdatesMakeFewRequests(Client client) throws Exception {
    JobQueue queue = client.queue("merged");
    JobRef ref = queue.job(queue.put(kept("")));
    Job job = queue.take(1).get(0);
    long before = requests(client, "Queue/Finish");
    for (int done = 1; done <= 10_000; done++) {
      job.setProgress(new Rows(done, 10_000));
    }
    Optional<Rows> last = Optional.of(new Rows(10_000, 10_000));
    assertEquals(last, job.progress(Rows.class));
    eventually(() -> saved(ref, Rows.class).equals(last));
    long sent = requests(client, "Queue/Finish") - before;
    assertTrue(sent >= 1 && sent <= 10, sent + " requests");
    // The sender starts again after it was idle.
    job.setProgress("uploading");
    eventually(() -> saved(ref, Object.class).equals(Optional.of("uploading")));
    job.complete();
    assertEquals(Optional.empty(), saved(ref, Object.class));
  }

  @Test
  void theJobsOfASessionShareRequests(Client client) throws Exception {
    JobQueue queue = client.queue("shared");
    List<Job> jobs = claim(queue, 1100);
    long before = requests(client, "Queue/Finish");
    jobs.forEach(it -> it.setProgress(LARGEST));
    eventually(() -> withProgress(queue) == jobs.size());
    long sent = requests(client, "Queue/Finish") - before;
    assertTrue(sent >= 2 && sent <= 10, sent + " requests");
  }

  @Test
  void largeValuesFitTheDefaultLimitOfNginx(TestCluster cluster, @TempDir Path directory)
      throws Exception {
    try (var nginx = new Nginx(directory, cluster.settings().servers().get(0).port);
        Client client = cluster.settings().endpoints("127.0.0.1:" + nginx.port).connect()) {
      JobQueue queue = client.queue("proxied");
      // Each has 4 bytes in UTF-8, and up to 12 in a request.
      claim(queue, 1000).forEach(it -> it.setProgress("😀".repeat(255)));
      eventually(() -> withProgress(queue) == 1000);
    }
  }

  @Test
  void theNextRunResumesAfterAFailureASnoozeAndADeath(Client client) throws Exception {
    JobQueue queue = client.queue("resumed");
    JobRef ref = queue.job(queue.put(""));
    var starts = new ArrayList<Integer>();
    Worker.Handler handler =
        job -> {
          int start = job.progress(Integer.class).orElse(0);
          starts.add(start);
          job.setProgress(start + 1);
          switch (starts.size()) {
            case 1 -> throw new IllegalStateException("broken");
            case 2 -> throw new Snooze(LONG);
            case 3 -> throw new Permanent("hopeless");
            default -> {}
          }
        };
    Testing.drain(queue, handler);
    assertEquals(Optional.of(3), saved(ref, Integer.class));
    queue.redriveMatching(new JobFilter().dead());
    Testing.drain(queue, handler);
    assertEquals(List.of(0, 1, 2, 3), starts);
  }

  @Test
  void aValueThatIsSetAfterAStopIsSaved(Client client) throws Exception {
    JobQueue queue = client.queue("stopped");
    queue.put("");
    var started = new CountDownLatch(1);
    Worker worker =
        queue.worker(
            1,
            job -> {
              try {
                started.countDown();
                Thread.sleep(LONG.toMillis());
              } catch (InterruptedException e) {
                job.setProgress(7);
              }
            });
    run(worker::run);
    started.await();
    worker.stop(Duration.ZERO);
    Job next = queue.take(1).get(0);
    assertEquals(List.of(1, Optional.of(7)), List.of(next.attempt(), next.progress(Integer.class)));
  }

  @Test
  void aReportCarriesTheValueInFlightAndTheLateUpdateHarmsNothing(TestCluster cluster)
      throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().connect()) {
      JobQueue queue = client.queue("overtaken");
      Job first = claim(queue, 1).get(0);
      Semaphore hung = relay.inject(HANG, "queue/finish", 1);
      first.setProgress(1);
      hung.acquire();
      Job.release(List.of(first));
      Job second = queue.take(1).get(0);
      assertEquals(Optional.of(1), second.progress(Integer.class));
      // It is sent once the update that hangs has been repeated, and found stale.
      second.setProgress(2);
      relay.disconnect();
      eventually(() -> saved(queue.job(second.number()), Integer.class).equals(Optional.of(2)));
      assertFalse(first.isCancelled() || second.isCancelled());
    }
  }

  @Test
  void aRejectedUpdateIsSentAgain(TestCluster cluster) throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().connect()) {
      JobQueue queue = client.queue("rejected");
      Job job = claim(queue, 1).get(0);
      var updates = new AtomicInteger();
      relay.edit(
          it ->
              it.contains("\"progress\"") && updates.getAndIncrement() == 0
                  ? it.replace("\"progress\"", "\"unknown_\"")
                  : it);
      job.setProgress(1);
      eventually(() -> saved(queue.job(job.number()), Integer.class).isPresent());
      assertEquals(2, updates.get());
    }
  }

  @Test
  void theSetterRejectsWhatTheClusterWould(Client client) throws Exception {
    JobQueue queue = client.queue("invalid");
    Job job = claim(queue, 1).get(0);
    String emoji = "😀".repeat(255);
    job.setProgress(emoji);
    var endless = new Object[1];
    endless[0] = endless;
    for (Object value :
        List.of(
            LARGEST + "x",
            emoji + "€",
            "\uD83D",
            endless,
            new RawValue("{"),
            new RawValue("1 2"),
            new RawValue(""))) {
      assertThrows(IllegalArgumentException.class, () -> job.setProgress(value), value::toString);
    }
    Job.release(List.of(job));
    Job next = queue.take(1).get(0);
    assertEquals(Optional.of(emoji), next.progress(String.class));
    assertThrows(IllegalArgumentException.class, () -> next.progress(Rows.class));
    next.setProgress(null);
    Job.release(List.of(next));
    assertEquals(Optional.empty(), saved(queue.job(job.number()), Rows.class));
  }

  @Test
  void valuesWithoutSpaceAreLoggedOnce(@TempDir Path directory) throws Exception {
    try (var server = new LoneServer(directory, "--quota-backend-bytes=2097152");
        Client client = server.connect()) {
      JobQueue queue = client.queue("full");
      List<Job> jobs = claim(queue, 1500);
      List<String> log =
          logOf(
              logged -> {
                jobs.forEach(it -> it.setProgress(LARGEST));
                eventually(() -> !logged.isEmpty());
                Job.release(jobs.subList(0, 750));
                Job.release(jobs.subList(750, 1500));
              });
      assertEquals(1, log.size(), log::toString);
      assertTrue(log.get(0).contains("no space for the progress"), log::toString);
      assertEquals(1500, queue.stats().ready());
    }
  }

  private static List<Job> claim(JobQueue queue, int count) throws InterruptedException {
    var jobs = new ArrayList<Job>();
    while (jobs.size() < count) {
      int more = Math.min(count - jobs.size(), 1000);
      queue.putAll(Collections.nCopies(more, NewJob.of("")));
      jobs.addAll(queue.take(more));
    }
    return jobs;
  }

  private static <T> Optional<T> saved(JobRef ref, Class<T> type) throws InterruptedException {
    return ref.status().orElseThrow().progress(type);
  }

  private static long withProgress(JobQueue queue) throws InterruptedException {
    List<FoundJob> all = queue.find(new JobFilter(), Integer.MAX_VALUE);
    return all.stream().filter(it -> it.progress(String.class).isPresent()).count();
  }
}
