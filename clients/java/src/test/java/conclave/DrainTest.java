package conclave;

import static conclave.Checks.*;
import static conclave.Testing.drain;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInfo;
import org.junit.jupiter.api.extension.ExtendWith;

@ExtendWith(ConclaveExtension.class)
class DrainTest {
  private static final Duration HOUR = Duration.ofHours(1), DAY = Duration.ofDays(1);

  private final List<String> seen = new ArrayList<>();
  private JobQueue queue;

  record Mail(String to) {}

  @BeforeEach
  void configure(Client client, TestInfo test) throws Exception {
    queue = client.queue(test.getDisplayName());
    queue.configure(new QueueOptions().backoff(HOUR).attempts(2));
  }

  @Test
  void jobsRunInTheOrderInWhichTheyAreDue() throws Exception {
    queue.put(NewJob.of("c").due(Instant.now().plus(DAY)).batch("letters"));
    queue.put(NewJob.of("b").delay(HOUR));
    queue.put(NewJob.of("d").after("letters"));
    queue.put("a");
    assertCounts(4, 0, drain(queue, 4, job -> seen.add(job.text())));
    assertEquals(List.of("a", "b", "c", "d"), seen);
  }

  @Test
  void aGroupKeepsItsOrderThroughRetriesAndFollowUps() throws Exception {
    queue.put(NewJob.of("a").group("g").delay(DAY));
    queue.put(NewJob.of("b").group("g").delay(HOUR));
    Worker.Handler handler =
        job -> {
          seen.add(job.text());
          assertEquals(2, job.attempt());
          if (job.text().equals("a")) {
            job.then(NewJob.of("c").group("g").delay(HOUR));
          }
        };
    Drained drained = drain(queue, handler);
    assertCounts(3, 3, drained);
    assertInstanceOf(AssertionError.class, drained.errors().get(0));
    assertEquals(List.of("a", "a", "b", "b", "c", "c"), seen);
  }

  @Test
  void aJobMaySnoozeUntilALaterOneHasRun() throws Exception {
    queue.putAll(List.of(NewJob.of("early"), NewJob.of("late").delay(DAY)));
    Worker.Handler handler =
        job -> {
          seen.add(job.text());
          if (!seen.contains("late")) {
            throw new Snooze(HOUR);
          }
        };
    assertCounts(2, 0, drain(queue, handler));
  }

  @Test
  void deadAndBlockedJobsStay() throws Exception {
    queue.setOrdering(new Ordering().haltOnDead(true));
    queue.put(NewJob.of("").group("g").batch("doomed"));
    queue.put(NewJob.of("").group("g").delay(HOUR));
    queue.put(NewJob.of("").after("doomed").delay(HOUR));
    assertCounts(0, 2, drain(queue, job -> fail()));
    assertCounts(0, 0, drain(queue, job -> {}));
    assertEquals(List.of(1L, 2L), List.of(queue.stats().dead(), queue.stats().blocked()));
  }

  @Test
  void aJobThatDiesAfterTheSearchStaysDead() throws Exception {
    queue.put(NewJob.of("first").delay(HOUR));
    queue.put(NewJob.of("second").key("k").delay(DAY));
    Worker.Handler handler =
        job -> {
          if (job.text().equals("second")) {
            throw new Permanent("bad");
          }
          job.then(NewJob.of("second").key("k").replace());
        };
    assertCounts(1, 1, drain(queue, handler));
  }

  @Test
  void endlessJobsFailAtTheLimit() throws Exception {
    queue.put("");
    Worker.Handler snoozing =
        job -> {
          throw new Snooze(HOUR);
        };
    for (var handler : List.<Worker.Handler>of(snoozing, job -> job.then(NewJob.of("")))) {
      var error = assertThrows(IllegalStateException.class, () -> drain(queue, 5, handler));
      assertTrue(error.getMessage().contains("after 5 attempts"));
      assertEquals(1, queue.stats().ready());
    }
  }

  @Test
  void aPauseAndARateApply() throws Exception {
    queue.putAll(Collections.nCopies(5, NewJob.of("").delay(HOUR)));
    queue.configure(new QueueOptions().paused(true));
    assertCounts(0, 0, drain(queue, job -> {}));
    assertEquals(5, queue.stats().delayed());
    queue.configure(new QueueOptions().paused(false).rate(20));
    assertCounts(5, 0, drain(queue, job -> {}));
    queue.putAll(Collections.nCopies(5, NewJob.of("").delay(HOUR)));
    queue.configure(new QueueOptions().rate(1).ratePeriod(DAY));
    assertTrue(drain(queue, job -> {}).completed() <= 1);
  }

  @Test
  void aRejectedCompletionAndATimeoutAreFailures() throws Exception {
    queue.put("");
    assertCounts(0, 2, drain(queue, job -> job.setGuard(new Guard("unheld", 1))));
    queue.put(NewJob.of("").attemptTimeout(Duration.ofMillis(100)));
    assertCounts(0, 2, drain(queue, job -> new CountDownLatch(1).await()));
  }

  @Test
  void anInterruptGivesTheJobBack() throws Exception {
    queue.put("");
    var draining = call(() -> drain(queue, job -> new CountDownLatch(1).await()));
    eventually(() -> queue.stats().claimed() == 1);
    draining.assertInterruptible();
    eventually(() -> queue.stats().ready() == 1);
  }

  @Test
  void tasksRunThroughTheirRouter(Client client) throws Exception {
    var send = new Task<>("send", queue.name, Mail.class, String.class);
    long number = queue.put(send.job(new Mail("ann")).delay(DAY));
    assertCounts(1, 0, drain(queue, Task.router(send.handle((mail, job) -> mail.to()))));
    assertEquals("ann", send.result(client, number));
  }

  private static void assertCounts(int completed, int failed, Drained drained) {
    assertEquals(
        List.of(completed, failed),
        List.of(drained.completed(), drained.failed()),
        drained::toString);
  }

  @Test
  void aDroppedResultAndADeadWaiterAreErrors() throws Exception {
    long member = queue.put(NewJob.of("").batch("losses"));
    queue.putAll(
        List.of(NewJob.of("").after("losses"), NewJob.of("").keepResult(HOUR), NewJob.of("")));
    queue.cancel(member);
    Drained drained = drain(queue, job -> job.setResult(new byte[1 << 17]));
    assertCounts(2, 0, drained);
    assertEquals(
        List.of("RESULT_DROPPED", "DEAD"),
        drained.errors().stream().map(it -> ((JobFailedException) it).reason()).toList());
  }
}
