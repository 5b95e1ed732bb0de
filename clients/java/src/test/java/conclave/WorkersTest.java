package conclave;

import static conclave.Checks.*;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import conclave.junit.ConclaveExtension;
import java.time.Duration;
import java.time.Instant;
import java.time.ZoneId;
import java.time.ZoneOffset;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

@ExtendWith(ConclaveExtension.class)
class WorkersTest {
  private static final Duration LONG = Duration.ofHours(1);

  @Test
  void aCompletionHasItsResultAndFollowUps(Client client) throws Exception {
    JobQueue queue = client.queue("complete");
    long number = queue.put(kept("Größe").headers(Map.of("to", "ann")));
    long large = queue.put(kept("x".repeat(70_000)));
    var working =
        run(
            queue.worker(
                    1,
                    job -> {
                      job.setResult((job.text() + job.headers()).getBytes(UTF_8));
                      job.then(NewJob.of("next").queue("follow-ups"));
                    })
                ::run);
    assertEquals("Größe{to=ann}", new String(queue.result(number), UTF_8));
    assertEquals(
        "RESULT_DROPPED",
        assertThrows(JobFailedException.class, () -> queue.result(large)).reason());
    assertEquals(2, stats(client, "follow-ups").path("ready").asInt());
    working.assertInterruptible();
  }

  @Test
  void everyFailureIsReported(Client client) throws Exception {
    JobQueue queue = client.queue("fail");
    var working =
        run(
            queue.worker(
                    1,
                    job -> {
                      switch (job.text()) {
                        case "permanent" -> throw new Permanent("hopeless");
                        case "error" -> throw new AssertionError("impossible");
                        case "interrupt" -> throw new InterruptedException("own");
                        case "emoji" -> throw new Permanent("x" + "😀".repeat(600));
                        default -> job.setGuard(new Guard("nobody", 1));
                      }
                    })
                ::run);
    var causes =
        Map.of("error", "impossible", "interrupt", "own", "emoji", "😀", "guard", "LockLost");
    for (var it : causes.entrySet()) {
      assertDead(queue, kept(it.getKey()).attempts(1), it.getValue());
    }
    assertDead(queue, kept("permanent"), "hopeless");
    working.assertInterruptible();
  }

  @Test
  void aSnoozeUsesNoAttempt(Client client) throws Exception {
    JobQueue queue = client.queue("snooze");
    var runs = new AtomicInteger();
    var working =
        run(
            queue.worker(
                    1,
                    job -> {
                      if (runs.incrementAndGet() < 3) {
                        throw new Snooze(Duration.ofMillis(1));
                      }
                      job.setResult(new byte[] {(byte) job.attempt()});
                    })
                ::run);
    assertArrayEquals(new byte[] {1}, queue.result(queue.put(kept("").attempts(1))));
    working.assertInterruptible();
  }

  @Test
  void aCancelledJobInterruptsOnlyItsOwnHandler(Client client) throws Exception {
    JobQueue queue = client.queue("cancel");
    var events = new LinkedBlockingQueue<String>();
    var working =
        run(
            queue.worker(
                    1,
                    job -> {
                      events.add("began, interrupted: " + Thread.currentThread().isInterrupted());
                      while (job.text().equals("spin") && !Thread.currentThread().isInterrupted()) {
                        LockSupport.park();
                      }
                      events.add("cancelled: " + job.isCancelled());
                    })
                ::run);
    long number = queue.put(kept("spin"));
    events.take();
    queue.cancel(number);
    assertEquals("cancelled: true", events.take());
    assertEquals(
        "CANCELLED", assertThrows(JobFailedException.class, () -> queue.result(number)).reason());
    queue.result(queue.put(kept("")));
    assertEquals(List.of("began, interrupted: false", "cancelled: false"), List.copyOf(events));
    working.assertInterruptible();
  }

  @Test
  void aStopWaitsForRunningJobsAndTakesNoMore(Client client) throws Exception {
    JobQueue queue = client.queue("stop");
    var gate = new CountDownLatch(1);
    Worker worker = queue.worker(2, job -> gate.await());
    long number = queue.put(kept(""));
    var working = run(worker::run);
    eventually(() -> stats(client, "stop").path("waiting").asInt() == 1);
    var stopping = run(() -> worker.stop(LONG));
    eventually(() -> stats(client, "stop").path("waiting").asInt() == 0);
    queue.put("later");
    assertFalse(stopping.task().isDone());
    gate.countDown();
    stopping.get();
    working.get();
    queue.result(number);
    assertEquals(1, stats(client, "stop").path("ready").asInt());
  }

  @Test
  void aStopTimeoutGivesTheJobBack(Client client) throws Exception {
    JobQueue queue = client.queue("overdue");
    var attempts = new LinkedBlockingQueue<Integer>();
    queue.put("");
    for (int round = 0; round < 2; round++) {
      Worker worker =
          queue.worker(
              1,
              job -> {
                attempts.add(job.attempt());
                Thread.sleep(LONG.toMillis());
              });
      var working = run(worker::run);
      assertEquals(1, attempts.take());
      worker.stop(Duration.ofMillis(10));
      working.get();
    }
  }

  @Test
  void aStopTimeoutGivesTheJobBackEvenIfItsHandlerReturns(Client client) throws Exception {
    JobQueue queue = client.queue("swallowed");
    var started = new CountDownLatch(1);
    Worker worker =
        queue.worker(
            1,
            job -> {
              started.countDown();
              try {
                Thread.sleep(LONG.toMillis());
              } catch (InterruptedException e) {
                Thread.currentThread().interrupt();
              }
            });
    long number = queue.put(kept("").attempts(1));
    run(worker::run);
    started.await();
    worker.stop(Duration.ZERO);
    var working = run(queue.worker(1, job -> job.setResult("again".getBytes(UTF_8)))::run);
    assertEquals("again", new String(queue.result(number), UTF_8));
    working.assertInterruptible();
  }

  @Test
  void aScheduleEnqueuesUntilItIsDeleted(Client client) throws Exception {
    JobQueue queue = client.queue("scheduled");
    var times = new LinkedBlockingQueue<Optional<Instant>>();
    queue.schedule("tick", Duration.ofSeconds(1), NewJob.of(""));
    queue.schedule("nightly", "0 3 * * *", ZoneId.of("Europe/Berlin"), NewJob.of(""));
    queue.schedule("nightly", "0 3 * * *", ZoneOffset.UTC, NewJob.of(""));
    var working = run(queue.worker(1, job -> times.add(job.scheduledFor()))::run);
    assertTrue(times.take().isPresent());
    queue.unschedule("tick");
    assertEquals(
        List.of("nightly"),
        client.transport.call("queue/list_schedules", Map.of()).findValuesAsText("name"));
    working.assertInterruptible();
  }

  @Test
  void optionsOrderAndDeduplicate(Client client) throws Exception {
    JobQueue queue = client.queue("options");
    NewJob keyed = NewJob.of("old").key("k").keepKey(LONG).group("g").attemptTimeout(LONG);
    assertEquals(queue.put(keyed), queue.put(NewJob.of("new").key("k").group("g").replace()));
    queue.putAll(
        List.of(
            NewJob.of("delayed").delay(LONG),
            NewJob.of("due").due(Instant.now().plus(LONG)),
            NewJob.of("part").batch("b"),
            NewJob.of("sum").after("b").priority(9),
            NewJob.of("urgent").priority(5)));
    var order = new LinkedBlockingQueue<String>();
    var working = run(queue.worker(1, job -> order.add(job.text()))::run);
    assertEquals(
        List.of("urgent", "new", "part", "sum"),
        List.of(order.take(), order.take(), order.take(), order.take()));
    working.assertInterruptible();
    assertEquals(2, stats(client, "options").path("delayed").asInt());
  }

  @Test
  void aClaimEndsUnlessItIsExtended(Client client) throws Exception {
    JobQueue queue = client.queue("extend");
    var reasons = new LinkedBlockingQueue<String>();
    Worker.Handler handler =
        job -> {
          job.extend(LONG);
          if (job.text().equals("stuck")) {
            try {
              job.extend(Duration.ofMillis(1));
              new CountDownLatch(1).await();
            } catch (InterruptedException e) {
              reasons.add(assertThrows(ConclaveException.class, () -> job.extend(LONG)).reason());
            }
          }
        };
    var working = run(queue.worker(1, handler)::run);
    queue.result(queue.put(kept("").attempts(1)));
    assertDead(queue, kept("stuck").attempts(1), "");
    assertEquals("STALE_CLAIMS", reasons.take());
    working.assertInterruptible();
  }

  @Test
  void settingsChangeOnlyWhatTheyNameAndJobsAreCounted(Client client) throws Exception {
    JobQueue queue = client.queue("settings");
    assertTrue(queue.settings().isEmpty());
    assertEquals(0, queue.stats().ready());
    Duration[] times = IntStream.range(1, 8).mapToObj(Duration::ofMinutes).toArray(Duration[]::new);
    var limits = new QueueOptions().attempts(3).maxJobs(4).maxBytes(5 << 20).jitterPercent(6);
    queue.configure(limits.concurrency(7).rate(9).burst(8).paused(true));
    queue.configure(new QueueOptions().backoff(times[0]).maxBackoff(times[1]).maxWaiting(times[2]));
    var kept = new QueueOptions().keepDead(times[3]).keepResult(times[4]);
    queue.configure(kept.attemptTimeout(times[5]).ratePeriod(times[6]));
    QueueSettings it = queue.settings().orElseThrow();
    assertTrue(it.toString().startsWith("QueueSettings[attempts=3, backoff=PT1M, "), it::toString);
    assertEquals(
        List.of(3, 4L, 5L << 20, 6, 7, 8, 9, true),
        List.of(
            it.attempts(),
            it.maxJobs(),
            it.maxBytes(),
            it.jitterPercent(),
            it.concurrency(),
            it.burst(),
            it.rate(),
            it.paused()));
    assertEquals(
        List.of(times),
        List.of(
            it.backoff(),
            it.maxBackoff(),
            it.maxWaiting(),
            it.keepDead(),
            it.keepResult(),
            it.attemptTimeout(),
            it.ratePeriod()));
    NewJob grouped = NewJob.of("").group("g");
    queue.putAll(List.of(grouped, grouped, grouped, NewJob.of("").delay(Duration.ofSeconds(170))));
    QueueStats stats = queue.stats();
    assertEquals(List.of(1L, 2L, 1L), List.of(stats.ready(), stats.blocked(), stats.delayed()));
    assertTrue(stats.oldestReady().isPresent());
    assertEquals("QUEUE_FULL", assertThrows(ConclaveException.class, () -> queue.put("")).reason());
    queue.configure(new QueueOptions().attempts(0));
    assertEquals(25, queue.settings().orElseThrow().attempts());
    assertThrows(IllegalArgumentException.class, () -> limits.rate(-1));
  }

  @Test
  void queuedWaitsForResultsTimeOutLikeOthers(Client client) throws Exception {
    JobQueue queue = client.queue("results");
    var waits =
        queue.putAll(Collections.nCopies(300, kept(""))).stream()
            .map(number -> call(() -> queue.result(number, Duration.ofSeconds(1))))
            .toList();
    waits.forEach(it -> assertInstanceOf(WaitTimeoutException.class, it.failure()));
    long number = queue.put(kept(""));
    assertThrows(WaitTimeoutException.class, () -> queue.result(number, Duration.ZERO));
    queue.cancel(number);
    assertThrows(JobFailedException.class, () -> queue.result(number, Duration.ZERO));
  }

  static void assertDead(JobQueue queue, NewJob job, String cause) throws InterruptedException {
    long number = queue.put(job);
    var failure = assertThrows(JobFailedException.class, () -> queue.result(number));
    assertEquals("DEAD", failure.reason());
    assertTrue(failure.getMessage().contains(cause), failure.getMessage());
  }
}
