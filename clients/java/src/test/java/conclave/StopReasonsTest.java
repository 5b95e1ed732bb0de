package conclave;

import static conclave.Checks.*;
import static conclave.StopReason.*;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.spring.ConclaveLifecycle;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** Why a handler is told to stop. */
@ExtendWith(ConclaveExtension.class)
class StopReasonsTest {
  private final BlockingQueue<Job> started = new LinkedBlockingQueue<>();
  private final BlockingQueue<Optional<StopReason>> reasons = new LinkedBlockingQueue<>();

  @Test
  void aCancelATimeoutAndALostSession(Client client, Client other) throws Exception {
    JobQueue queue = client.queue("reasons");
    // This event shows that the stream is open.
    Grant grant = client.lock("open").detach();
    forceRelease(other, grant.name());
    grant.onLoss().get();
    run(queue.worker(1, this::awaitStop)::run);

    queue.put("");
    Job cancelled = started.take();
    assertEquals(Optional.empty(), cancelled.stopReason());
    queue.job(cancelled.number()).cancel();
    assertEquals(Optional.of(CANCELLED), reasons.take());

    logOf(
        logged -> {
          queue.put(NewJob.of("").attempts(1).attemptTimeout(Duration.ofSeconds(1)));
          Job late = started.take();
          assertEquals(Optional.of(TIMED_OUT), reasons.take());
          eventually(() -> logged.contains(late + " has timed out"));
        });

    queue.put(NewJob.of("").attempts(1));
    started.take();
    revoke(other, grant);
    assertEquals(Optional.of(LOST), reasons.take());
    assertEquals(Optional.of(CANCELLED), cancelled.stopReason());
  }

  @Test
  void springStopsAWorkerAndItsJobIsNotCompleted(Client client) throws Exception {
    JobQueue queue = client.queue("shutdown");
    JobRef ref = queue.job(queue.put(""));
    var bean = ConclaveLifecycle.worker(Duration.ZERO, () -> queue.worker(1, this::awaitStop));
    bean.start();
    Job job = started.take();
    bean.stop();
    assertEquals(Optional.of(SHUTDOWN), reasons.take());
    assertEquals(FoundJob.Status.READY, ref.status().orElseThrow().status());
    client.close();
    assertEquals(Optional.of(SHUTDOWN), job.stopReason());
  }

  @Test
  void anEarlyEventKeepsItsReasonAndAMissedOneIsALoss(Client client) throws Exception {
    JobQueue queue = client.queue("events");
    Session session = client.session();
    var early = new Job(session, Wire.decode("{\"number\": 1, \"token\": 1}"));
    deliver(session, 1, "claim_ended", Map.of("claim", early.claim, "reason", "TIMED_OUT"));
    session.claims.add(early);

    queue.put("");
    Job missed = queue.take(1).get(0);
    deliver(session, 1, "attached", Map.of("claims_up_to", Long.MAX_VALUE));
    deliver(session, 1, "claim_ended", Map.of("claim", missed.claim, "reason", "CANCELLED"));
    assertEquals(
        List.of(Optional.of(TIMED_OUT), Optional.of(LOST)),
        List.of(early.stopReason(), missed.stopReason()));
  }

  private void awaitStop(Job job) {
    try {
      started.add(job);
      Thread.sleep(Duration.ofHours(1).toMillis());
    } catch (InterruptedException e) {
      reasons.add(job.stopReason());
    }
  }
}
