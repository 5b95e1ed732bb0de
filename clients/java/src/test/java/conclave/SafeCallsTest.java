package conclave;

import static conclave.Checks.call;
import static conclave.Checks.contenders;
import static conclave.Checks.eventually;
import static conclave.Checks.kept;
import static conclave.Checks.run;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** The ordinary calls of a queue neither reach too far nor pretend success. */
@ExtendWith(ConclaveExtension.class)
class SafeCallsTest {
  private static final Duration LONG = Duration.ofHours(1);

  @Test
  void aQueueReachesOnlyItsOwnJobs(Client client) throws Exception {
    JobQueue payroll = client.queue("payroll"), docs = client.queue("docs");
    long done = payroll.put(kept(""));
    Testing.drain(payroll, job -> {});
    long waiting = payroll.put("");
    assertReason("NOT_FOUND", () -> docs.result(done));
    assertReason("NOT_FOUND", () -> docs.job(done).await());
    assertFalse(docs.cancel(waiting));
    assertTrue(payroll.cancel(waiting));
    assertFalse(payroll.cancel(waiting));
  }

  @Test
  void aQueueReachesOnlyItsOwnSchedules(Client client) throws Exception {
    JobQueue owner = client.queue("owner"), rival = client.queue("rival");
    owner.schedule("nightly", LONG, NewJob.of(""));
    rival.unschedule("nightly");
    assertThrows(IllegalArgumentException.class, () -> client.queue("").unschedule("nightly"));
    assertReason("NAME_IN_USE", () -> rival.schedule("nightly", LONG, NewJob.of("")));
    owner.unschedule("nightly");
    rival.schedule("nightly", LONG, NewJob.of(""));
  }

  @Test
  void aResultThatWasNotKeptIsAnError() {
    var end = new JobEnd(1, Wire.decode("{\"outcome\": \"DONE\", \"result_not_kept\": true}"));
    end.check();
    assertTrue(assertReason("RESULT_DROPPED", end::result).contains("keepResult"));
  }

  @Test
  void awaitingTheEndNeedsNoResult(Client client) throws Exception {
    JobQueue queue = client.queue("ends");
    JobRef large = queue.job(queue.put(kept(""))), cancelled = queue.job(queue.put(kept("")));
    assertThrows(WaitTimeoutException.class, () -> large.await(Duration.ZERO));
    cancelled.cancel();
    Testing.drain(queue, job -> job.setResult(new byte[100_000]));
    large.await();
    assertReason("RESULT_DROPPED", large::result);
    assertReason("CANCELLED", cancelled::await);
  }

  @Test
  void aReceiptTellsOfADuplicate(Client client) throws Exception {
    JobQueue queue = client.queue("receipts");
    NewJob a = NewJob.of("").key("a"), b = NewJob.of("").key("b");
    Receipt first = queue.putWithReceipt(a);
    assertFalse(first.isDuplicate());
    assertEquals(new Receipt(first.number(), true), queue.putWithReceipt(a));
    List<Receipt> receipts = queue.putAllWithReceipts(List.of(a, b, NewJob.of(""), b, a));
    assertEquals(
        List.of(true, false, false, true, true),
        receipts.stream().map(Receipt::isDuplicate).toList());
  }

  @Test
  void aDeadJobHaltsItsGroupAndKeepsItsKey(Client client) throws Exception {
    JobQueue queue = client.queue("ledger");
    NewJob credit = NewJob.of("").group("ann").key("credit").attempts(1);
    queue.putAll(List.of(credit, NewJob.of("").group("ann")));
    Worker.Handler failing =
        job -> {
          throw new Permanent("declined");
        };
    assertEquals(1, Testing.drain(queue, failing).failed());
    assertReason("KEY_OF_DEAD_JOB", () -> queue.put(credit));
  }

  @Test
  void anUnknownBatchNeedsAllowEmpty(Client client) throws Exception {
    JobQueue queue = client.queue("waiters");
    NewJob waiter = NewJob.of("").after("misspelled");
    assertReason("UNKNOWN_BATCH", () -> queue.put(waiter));
    assertThrows(IllegalArgumentException.class, () -> queue.put(NewJob.of("").allowEmpty()));
    queue.put(waiter.allowEmpty().attempts(1));
    Throwable error = Testing.drain(queue, job -> job.then(waiter)).errors().get(0);
    assertEquals("UNKNOWN_BATCH", assertInstanceOf(ConclaveException.class, error).reason());
  }

  @Test
  void inputThatMeansSomethingElseIsRejected() {
    NewJob job = NewJob.of("");
    for (Executable call :
        List.<Executable>of(
            () -> job.group(""),
            () -> job.key(""),
            () -> job.batch(""),
            () -> job.after("a", ""),
            () -> new Snooze(Duration.ofMillis(System.currentTimeMillis())))) {
      assertThrows(IllegalArgumentException.class, call);
    }
  }

  @Test
  void aDrainRefusesARealServer(@TempDir Path directory) throws Exception {
    try (var server = new LoneServer(directory);
        Client client = server.connect()) {
      JobQueue queue = client.queue("real");
      queue.put(NewJob.of("").delay(LONG));
      assertThrows(IllegalStateException.class, () -> Testing.drain(queue, job -> {}));
      assertEquals(
          1, Testing.drain(queue, job -> {}, Testing.Option.ALLOW_REAL_CLUSTER).completed());
    }
  }

  @Test
  void aStopIsConfirmedOnceTheHandlerHasReturned(Client client) throws Exception {
    JobQueue queue = client.queue("lingering");
    var gate = new Semaphore(0);
    var running = new CompletableFuture<Job>();
    Worker.Handler handler =
        job -> {
          running.complete(job);
          gate.acquireUninterruptibly();
        };
    long number = queue.put(NewJob.of("").group("ann"));
    Worker worker = queue.worker(2, handler);
    run(worker::run);
    Job job = running.get();
    queue.cancel(number);
    job.lost.get();
    assertEquals(1, stopping(queue));
    long finishes = Checks.requests(client, "Finish");

    gate.release();
    eventually(() -> stopping(queue) == 0);
    // The place would also have expired by itself.
    assertTrue(Checks.requests(client, "Finish") > finishes);
    worker.stop(LONG);
  }

  @Test
  void aStopIsConfirmedForAJobThatNeverArrived(TestCluster cluster) throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().connect()) {
      Semaphore reported = relay.inject(Relay.Fault.HANG, "queue/finish", 1);
      var event = Map.of("claim", Map.of("number", 1, "token", 1));
      Checks.deliver(client.session(), 1, "claim_ended", event);
      reported.acquire();
    }
  }

  @Test
  void aHandlersWaitsEndWithItsJob(Client client, Client other) throws Exception {
    JobQueue queue = client.queue("waiting");
    long number = queue.put(""), never = other.queue("never").put("");
    other.lock("held");
    Worker.Handler handler =
        job -> {
          assertReason("STALE_CLAIMS", client.lockView("held")::lock);
          Thread.interrupted();
          assertThrows(InterruptedException.class, () -> client.lock("held"));
          assertThrows(InterruptedException.class, () -> client.queue("never").result(never));
          client.queue("recorded").put("");
        };
    var draining = call(() -> Testing.drain(queue, handler));
    contenders(other, "held", 2);
    queue.cancel(number);
    draining.get();
    assertEquals(1, other.queue("recorded").stats().ready());
    contenders(other, "held", 1);
  }

  @Test
  void aStoppedHandlersCleanUpMayWait(Client client, Client other) throws Exception {
    JobQueue queue = client.queue("cleaning");
    long number = queue.put("");
    var started = new Semaphore(0);
    var staysStopped = new CompletableFuture<Boolean>();
    Grant held = other.lock("cleaned");
    Worker.Handler handler =
        job -> {
          started.release();
          assertThrows(InterruptedException.class, () -> Thread.sleep(LONG.toMillis()));
          Thread.currentThread().interrupt();
          Client.despiteLoss(() -> client.lock("cleaned")).close();
          boolean isInterrupted = Thread.interrupted();
          assertThrows(InterruptedException.class, () -> client.lock("cleaned"));
          staysStopped.complete(isInterrupted);
        };
    var draining = call(() -> Testing.drain(queue, handler));
    started.acquire();
    queue.cancel(number);
    contenders(other, "cleaned", 2);
    held.close();
    draining.get();
    assertTrue(staysStopped.getNow(false));
  }

  private static long stopping(JobQueue queue) throws InterruptedException {
    return queue.info().path("stopping").asLong();
  }

  /** Returns the message. */
  private static String assertReason(String reason, Executable call) {
    var error = assertThrows(ConclaveException.class, call);
    assertEquals(reason, error.reason(), error::getMessage);
    return error.getMessage();
  }
}
