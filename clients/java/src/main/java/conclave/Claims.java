package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/** Detects the end of a worker's claims, with one call for all of them. */
final class Claims {
  /** Most jobs end sooner, and need no call. */
  private static final long WATCH_AFTER = 500;

  private static final long TICK = 250;
  private static final int PER_CALL = 1000;

  /** The jobs whose handlers run. */
  final Set<Job> running = ConcurrentHashMap.newKeySet();

  private final Waits waits;

  Claims(Waits waits) {
    this.waits = waits;
  }

  /** Runs until {@code end} is done. */
  void watch(CompletableFuture<?> end) throws InterruptedException {
    CompletableFuture<Void> call = CompletableFuture.completedFuture(null);
    Set<Job> watched = Set.of();
    try {
      while (!Time.await(end, TICK)) {
        running.stream()
            .filter(it -> it.session.loss() != null)
            .forEach(it -> it.lost.complete(null));
        List<Job> due =
            running.stream()
                .filter(it -> !it.lost.isDone() && Time.now() - it.claimedAt >= WATCH_AFTER)
                .limit(PER_CALL)
                .toList();
        if (!due.isEmpty() && (call.isDone() || !watched.containsAll(due))) {
          call.cancel(true);
          watched = Set.copyOf(due);
          call = Background.run(() -> check(due));
        }
      }
    } finally {
      call.cancel(true);
    }
  }

  private void check(List<Job> jobs) throws InterruptedException {
    try {
      waits.run(this, JobQueue.POLL, wait -> awaitAny(jobs, wait));
    } catch (ConclaveException e) {
      if (e.is("UNKNOWN_METHOD", "UNROUTED")) {
        poll(jobs);
      }
      Thread.sleep(Client.RETRY_PAUSE);
    }
  }

  private static Optional<JsonNode> awaitAny(List<Job> jobs, long wait)
      throws InterruptedException {
    var byClaim = new HashMap<Map<String, Object>, Job>();
    jobs.forEach(it -> byClaim.put(it.claim, it));
    var body = Wire.object("claims", byClaim.keySet(), "wait_ms", wait);
    JsonNode ended =
        jobs.get(0)
            .session
            .repeat("queue/wait_claims", () -> body, Transport.Kind.of(wait))
            .path("ended");
    ended.forEach(it -> byClaim.get(Job.claimOf(it.path("claim"))).lost.complete(null));
    return Optional.of(ended).filter(it -> !it.isEmpty());
  }

  /** A member before 0.1.3 can wait for only one claim per connection. */
  private static void poll(List<Job> jobs) throws InterruptedException {
    for (Job job : jobs) {
      JsonNode claim =
          job.session.transport.call("queue/wait_claim", Wire.object("claim", job.claim));
      if (!claim.path("state").asText().equals("LIVE")) {
        job.lost.complete(null);
      }
    }
  }
}
