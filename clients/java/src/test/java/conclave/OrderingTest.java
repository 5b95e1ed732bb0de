package conclave;

import static conclave.Checks.*;
import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Collections.nCopies;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;

@ExtendWith(ConclaveExtension.class)
class OrderingTest {
  private static final Duration LONG = Duration.ofHours(1);
  private static final JobFilter ALL = new JobFilter();

  @Test
  void aSearchFindsJobsByEachConditionAcrossSteps(Client client) throws Exception {
    JobQueue queue = client.queue("find");
    long first =
        queue.put(NewJob.of("\"J\\u00fcrgen\"").group("g").key("k").headers(Map.of("run", "7")));
    bury(queue, 1);
    queue.putAll(nCopies(1000, NewJob.of("other")));
    queue.putAll(nCopies(1000, NewJob.of("other")));
    var headers = Map.of("run", "7", "empty", "");
    long last = queue.put(NewJob.of("Last").batch("b").headers(headers).delay(LONG));
    for (JobFilter filter :
        List.of(
            ALL.bodyContains("jürgen"),
            ALL.errorContains("BROKEN"),
            ALL.dead(),
            ALL.group("g"),
            ALL.key("k"))) {
      assertEquals(List.of(first), numbers(queue, filter));
    }
    assertEquals(List.of(first, last), numbers(queue, ALL.header("run", "7")));
    assertEquals(List.of(last), numbers(queue, ALL.header("empty", "").header("run", "7")));
    assertEquals(List.of(), numbers(queue, ALL.group("g").batch("b")));
    assertEquals(2002, numbers(queue, ALL).size());
    assertEquals(1500, queue.find(ALL, 1500).size());
    FoundJob dead = queue.find(ALL, 1).get(0);
    assertEquals(
        List.of(FoundJob.Status.DEAD, 1, "broken", "g", "k"),
        List.of(dead.status(), dead.attempts(), dead.error(), dead.group(), dead.key()));
    FoundJob delayed = queue.find(ALL.batch("b"), 1).get(0);
    assertEquals(
        List.of(FoundJob.Status.DELAYED, "Last", headers, "b"),
        List.of(delayed.status(), delayed.text(), delayed.headers(), delayed.batch()));
  }

  @Test
  void aFilterThatWouldSelectEveryJobByMistakeIsRejected(Client client) throws Exception {
    JobQueue queue = client.queue("mistakes");
    queue.put("");
    bury(queue, 1);
    queue.put("");
    List<Function<String, JobFilter>> conditions =
        List.of(
            ALL::bodyContains,
            ALL::errorContains,
            ALL::group,
            ALL::batch,
            ALL::key,
            it -> ALL.header(it, ""));
    for (var condition : conditions) {
      assertThrows(IllegalArgumentException.class, () -> condition.apply(""));
      assertThrows(IllegalArgumentException.class, () -> condition.apply(null));
    }
    assertThrows(NullPointerException.class, () -> ALL.header("run", null));
    assertThrows(IllegalArgumentException.class, () -> ALL.bodyContains("a").bodyContains("b"));
    assertThrows(IllegalArgumentException.class, () -> ALL.header("a", "1").header("a", "2"));
    assertThrows(IllegalArgumentException.class, () -> queue.cancelMatching(ALL));
    assertThrows(IllegalArgumentException.class, () -> queue.redriveMatching(ALL));
    assertThrows(IllegalArgumentException.class, () -> queue.find(ALL, 0));
    assertEquals(1, queue.cancelMatching(ALL.dead()));
    assertEquals(List.of(FoundJob.Status.READY), statuses(queue));
  }

  @Test
  void aCancelInSeveralStepsStartsNoneOfItsMatches(Client client) throws Exception {
    JobQueue queue = client.queue("steps");
    NewJob match = NewJob.of("match");
    queue.setOrdering(new Ordering().haltOnDead(true));
    queue.put(match.group("ann"));
    bury(queue, 1);
    queue.put(match.batch("steps").delay(LONG));
    queue.putAll(nCopies(1000, match.group("ann")));
    queue.putAll(nCopies(1000, match.delay(LONG)));
    queue.putAll(List.of(match.group("ann"), match.after("steps")));
    var started = new LinkedBlockingQueue<String>();
    var working = run(queue.worker(1, job -> started.add(job.text()))::run);
    eventually(() -> stats(client, "steps").path("waiting").asInt() == 1);
    assertEquals(2004, queue.cancelMatching(ALL.bodyContains("match")));
    queue.put("other");
    assertEquals("other", started.take());
    working.assertInterruptible();
  }

  @Test
  void aCancelSparesAJobThatIsDone(Client client) throws Exception {
    JobQueue queue = client.queue("spared");
    NewJob keyed = kept("").key("k").keepKey(LONG);
    long done = queue.put(keyed);
    var working = run(queue.worker(1, job -> job.setResult("sent".getBytes(UTF_8)))::run);
    queue.result(done);
    working.assertInterruptible();
    assertFalse(queue.cancel(done));
    assertEquals(0, queue.cancelMatching(ALL.key("k")));
    assertEquals(done, queue.put(keyed));
    assertEquals("sent", new String(queue.result(done), UTF_8));
    assertTrue(queue.cancel(queue.put(kept("").delay(LONG))));
    assertEquals(List.of(FoundJob.Status.DONE), statuses(queue));
  }

  @Test
  void aRedriveRequeuesOnlyDeadMatchesAndNamesThoseThatItSkips(Client client) throws Exception {
    JobQueue queue = client.queue("redrive");
    NewJob mail = NewJob.of("mail");
    long keyed = queue.put(mail.key("k"));
    queue.putAll(nCopies(1000, mail));
    queue.putAll(List.of(mail, NewJob.of("other")));
    bury(queue, 1003);
    queue.put(mail.key("k").delay(LONG));
    assertEquals(
        new Redriven(1001, List.of(keyed)), queue.redriveMatching(ALL.bodyContains("mail")));
    assertEquals(2, stats(client, "redrive").path("dead").asInt());
    assertEquals(1, stats(client, "redrive").path("delayed").asInt());
  }

  @Test
  void anOrderingChangesOnlyWhatItNames(Client client) throws Exception {
    JobQueue queue = client.queue("ordering");
    queue.setOrdering(new Ordering().fair(true).unordered(true));
    queue.setOrdering(new Ordering().groupConcurrency(4));
    assertEquals(
        Map.of("halt_on_dead", "false", "group_concurrency", "4", "fair", "true"),
        Wire.strings(stats(client, "ordering").path("ordering")));
    assertTrue(stats(client, "ordering").path("unordered").asBoolean());
    queue.putAll(List.of(NewJob.of("").group("g").delay(LONG), NewJob.of("").group("g")));
    assertEquals(List.of(FoundJob.Status.DELAYED, FoundJob.Status.READY), statuses(queue));
    Ordering halting = new Ordering().haltOnDead(true).groupConcurrency(1);
    assertEquals(
        "INVALID_ARGUMENT",
        assertThrows(ConclaveException.class, () -> queue.setOrdering(halting)).reason());
    queue.setOrdering(halting.unordered(false));
    assertThrows(IllegalArgumentException.class, () -> halting.groupConcurrency(0));
  }

  @Test
  void aJobCanAwaitABatchThatFailsAndLearnsItsCounts(Client client) throws Exception {
    JobQueue parts = client.queue("parts");
    JobQueue whole = client.queue("whole");
    NewJob part = NewJob.of("").batch("book");
    parts.putAll(nCopies(2, part));
    bury(parts, 2);
    List<Long> rest = parts.putAll(nCopies(4, part));
    whole.put(NewJob.of("strict").after("book"));
    whole.put(NewJob.of("lenient").after("book", "unknown").allowEmpty().evenIfFailed());
    parts.cancel(rest.get(0));
    var jobs = new LinkedBlockingQueue<Job>();
    var workers =
        List.of(run(parts.worker(1, job -> {})::run), run(whole.worker(1, jobs::add)::run));
    assertEquals(Map.of("book", new BatchOutcome(3, 2, 1)), jobs.take().awaited());
    whole.put("plain");
    assertEquals(Map.of(), jobs.take().awaited());
    workers.forEach(Running::assertInterruptible);
    assertEquals(
        "INVALID_ARGUMENT",
        assertThrows(ConclaveException.class, () -> whole.put(NewJob.of("").evenIfFailed()))
            .reason());
  }

  @ParameterizedTest
  @EnumSource(names = {"HANG", "LOSE_RESPONSE"})
  void aChangeThatMayHaveBegunIsNotRepeated(Relay.Fault fault, TestCluster cluster)
      throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().timeout(Duration.ofSeconds(3)).connect()) {
      relay.inject(fault, "queue/cancel_matching", 1);
      JobQueue queue = client.queue("once");
      var failure =
          assertThrows(UnavailableException.class, () -> queue.cancelMatching(ALL.dead()));
      assertTrue(failure.mayHaveApplied());
    }
  }

  @Test
  void aChangeSkipsASilentMember(Client direct, TestCluster cluster) throws Exception {
    direct.queue("skipping").put("match");
    try (var silent = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
        Client client =
            cluster
                .settings()
                .endpoints(
                    "127.0.0.1:" + silent.getLocalPort(),
                    cluster.environment().get("CONCLAVE_ENDPOINTS"))
                .timeout(LONG)
                .connect()) {
      assertEquals(1, client.queue("skipping").cancelMatching(ALL.bodyContains("match")));
    }
  }

  @ParameterizedTest
  @ValueSource(
      strings = {"", "{'error': {'code': 14, 'message': 'no leader', 'may_have_applied': false}}"})
  void aStreamThatEndsEarlyMayHaveApplied(String last) throws Exception {
    var changes = new AtomicInteger();
    var member = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    member.createContext(
        "/",
        exchange -> {
          String body = "{}";
          if (exchange.getRequestURI().getPath().endsWith("_matching")) {
            changes.incrementAndGet();
            body = "{'result': {'numbers': ['1']}}\n" + last;
          }
          exchange.sendResponseHeaders(200, 0);
          exchange.getResponseBody().write(body.replace('\'', '"').getBytes(UTF_8));
          exchange.close();
        });
    member.start();
    var settings = new Settings(Map.of()).endpoints("127.0.0.1:" + member.getAddress().getPort());
    try (Client client = settings.connect()) {
      JobQueue queue = client.queue("early");
      var failure =
          assertThrows(UnavailableException.class, () -> queue.cancelMatching(ALL.dead()));
      assertTrue(failure.mayHaveApplied());
      assertEquals(1, changes.get());
    } finally {
      member.stop(0);
    }
  }

  /** Makes so many ready jobs dead, with few calls. */
  private static void bury(JobQueue queue, int count) throws InterruptedException {
    while (count > 0) {
      List<Job> jobs = queue.take(Math.min(count, 1000));
      var nacks =
          jobs.stream()
              .map(it -> Wire.object("claim", it.claim, "error", "broken", "dead", true))
              .toList();
      queue
          .client
          .session()
          .ask("queue/finish", Wire.object("nacks", nacks), Transport.Kind.REPORT);
      count -= jobs.size();
    }
  }

  private static List<Long> numbers(JobQueue queue, JobFilter filter) throws InterruptedException {
    return queue.find(filter, Integer.MAX_VALUE).stream().map(FoundJob::number).toList();
  }

  private static List<FoundJob.Status> statuses(JobQueue queue) throws InterruptedException {
    return queue.find(ALL, 10).stream().map(FoundJob::status).toList();
  }
}
