package conclave;

import static conclave.Checks.*;
import static conclave.Relay.Fault.LOSE_RESPONSE;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** Jobs that may be what crashes their workers. */
@ExtendWith(ConclaveExtension.class)
class SuspectsTest {
  @Test
  void otherJobsFlowBesideOneSuspect(Client client, TestCluster cluster) throws Exception {
    JobQueue queue = client.queue("flowing");
    List<Long> suspects = putSuspects(queue, cluster);
    var gate = new Semaphore(0);
    var working = run(queue.worker(4, job -> gate.acquire(job.attempt() - 1))::run);
    for (long number : queue.putAll(Collections.nCopies(10, kept("")))) {
      queue.result(number);
    }
    assertEquals(List.of(1L, 1L), List.of(queue.stats().claimed(), queue.stats().ready()));
    gate.release(2);
    for (long number : suspects) {
      queue.result(number);
    }
    working.assertInterruptible();
  }

  @Test
  void aSuspectThatNeverStartedRemainsOne(Client client, TestCluster cluster) throws Exception {
    JobQueue queue = client.queue("unstarted");
    putSuspects(queue, cluster);
    try (var relay = new Relay(cluster);
        Client stopped = relay.settings().connect()) {
      Semaphore taken = relay.inject(LOSE_RESPONSE, "queue/take");
      Worker worker = stopped.queue(queue.name).worker(2, job -> {});
      run(worker::run);
      taken.acquire();
      Semaphore withdrawing = relay.inject(LOSE_RESPONSE, "session/withdraw", 1);
      var stopping = run(() -> worker.stop(Duration.ofHours(1)));
      withdrawing.acquire();
      relay.heal("queue/take");
      stopping.get();
    }
    assertEquals(2, queue.stats().ready());
    assertEquals(List.of(2), queue.take(2).stream().map(Job::attempt).toList());
  }

  /** Puts two jobs, and has them lose a worker before their last attempt. */
  private static List<Long> putSuspects(JobQueue queue, TestCluster cluster) throws Exception {
    List<Long> numbers = queue.putAll(Collections.nCopies(2, kept("").attempts(2)));

    try (Client doomed = cluster.settings().connect()) {
      assertEquals(2, doomed.queue(queue.name).take(2).size());
    }
    eventually(() -> queue.stats().ready() == 2);
    return numbers;
  }
}
