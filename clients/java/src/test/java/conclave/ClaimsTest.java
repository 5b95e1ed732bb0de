package conclave;

import static conclave.Checks.*;
import static conclave.Relay.Fault.HANG;
import static conclave.Relay.Fault.LOSE_RESPONSE;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** How a worker learns that a claim has ended. */
@ExtendWith(ConclaveExtension.class)
class ClaimsTest {
  private static final Duration LONG = Duration.ofHours(1);

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void aCancelOrATimeoutInterruptsItsHandler(boolean isStreamSilent, TestCluster cluster)
      throws Exception {
    // A long TTL leaves only the stream.
    Duration ttl = isStreamSilent ? Duration.ofSeconds(9) : LONG;
    try (var relay = new Relay(cluster);
        Client client = relay.settings().ttl(ttl).connect()) {
      relay.inject(HANG, "session/watch", isStreamSilent ? Integer.MAX_VALUE : 0);
      JobQueue queue = client.queue("ended-" + isStreamSilent);
      LinkedBlockingQueue<Job> started = new LinkedBlockingQueue<>(),
          interrupted = new LinkedBlockingQueue<>();
      Worker.Handler handler =
          job -> {
            started.add(job);
            try {
              Thread.sleep(LONG.toMillis());
            } finally {
              interrupted.add(job);
            }
          };
      queue.putAll(List.of(NewJob.of(""), NewJob.of("")));
      run(queue.worker(3, handler)::run);
      Job cancelled = started.take(), spared = started.take();
      queue.cancel(cancelled.number());
      assertSame(cancelled, interrupted.take());
      long slow = queue.put(NewJob.of("").attempts(1).attemptTimeout(Duration.ofSeconds(3)));
      assertEquals(slow, interrupted.take().number());
      assertEquals(List.of(true, false), List.of(cancelled.isCancelled(), spared.isCancelled()));
    }
  }

  @Test
  void aLostSessionInterruptsItsHandlers(Client client, Client other) throws Exception {
    JobQueue queue = client.queue("revoked");
    var events = new Semaphore(0);
    Worker.Handler handler =
        job -> {
          events.release();
          try {
            Thread.sleep(LONG.toMillis());
          } finally {
            events.release();
          }
        };
    queue.put(NewJob.of("").attempts(1));
    run(queue.worker(1, handler)::run);
    events.acquire();
    revoke(other, client.lock("revoked"));
    events.acquire();
  }

  @Test
  void anEventCanOvertakeTheResponseOfItsTake(Client other, TestCluster cluster) throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().ttl(LONG).connect()) {
      JobQueue queue = other.queue("overtaken");
      long number = queue.put("");
      Grant first = client.lock("first").detach(), second = client.lock("second").detach();
      // This event shows that the stream is open.
      forceRelease(other, first.name());
      first.onLoss().get();
      Semaphore taken = relay.inject(LOSE_RESPONSE, "queue/take");
      var taking = call(() -> client.queue(queue.name).take(1));
      taken.acquire();
      queue.cancel(number);
      // This one follows that of the claim.
      forceRelease(other, second.name());
      second.onLoss().get();
      queue.put("");
      relay.heal("queue/take");
      // A repeated take may leave the cancelled job out.
      taking.get().forEach(it -> assertEquals(it.number() == number, it.isCancelled()));
    }
  }

  @Test
  void aListThatLacksAReportedJobDoesNotCancelIt(Client other, TestCluster cluster)
      throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().ttl(LONG).connect()) {
      relay.inject(LOSE_RESPONSE, "queue/finish");
      var handled = new CompletableFuture<Job>();
      run(client.queue("reported").worker(1, handled::complete)::run);
      other.queue("reported").result(other.queue("reported").put(kept("")));
      deliver(client.session(), 1, "attached", Map.of("claims_up_to", Long.MAX_VALUE));
      assertFalse(handled.get().isCancelled());
      relay.heal("queue/finish");
    }
  }

  @Test
  void anyListEndsOnlyTheClaimsThatItCoversAndLacks(Client client) throws Exception {
    JobQueue queue = client.queue("listed");
    queue.putAll(List.of(NewJob.of(""), NewJob.of(""), NewJob.of("")));
    Job listed = queue.take(1).get(0), lacking = queue.take(1).get(0), later = queue.take(1).get(0);
    Session session = client.session();
    var outdated = Map.of("claims", List.of(listed.claim), "claims_up_to", lacking.token());
    deliver(session, 1, "attached", outdated);
    assertEquals(
        List.of(false, true, false),
        List.of(listed.isCancelled(), lacking.isCancelled(), later.isCancelled()));
  }

  @Test
  void theRevisionOfAnEventOutdatesNoList(Client client) throws Exception {
    Grant grant = client.lock("unordered");
    deliver(grant.session, 2000, "claim_ended", Map.of("claim", Map.of("number", 1, "token", 1)));
    deliver(grant.session, 1000, "attached", Map.of());
    assertTrue(grant.loss().isPresent());
  }
}
