package conclave;

import static java.lang.System.Logger.Level.WARNING;
import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Instant;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/** A claimed job. What its handler sets here takes effect when the handler returns, atomically. */
public final class Job {
  private static final int RESULT_BYTES_MAX = 64 * 1024, ERROR_CHARACTERS_MAX = 1024;

  final Session session;
  final Map<String, Object> claim;
  final long claimedAt = Time.now();
  final Interruption interruption = new Interruption();

  /** Done once the claim has ended while the handler runs. */
  final CompletableFuture<Void> lost = new CompletableFuture<>();

  private final JsonNode taken;
  private final List<Map<String, Object>> followUps = new ArrayList<>();
  private byte[] result = {};
  private Guard guard;

  Job(Session session, JsonNode taken) {
    this.session = session;
    this.taken = taken;
    claim = claimOf(taken);
  }

  static Map<String, Object> claimOf(JsonNode message) {
    return Wire.object(
        "number", message.path("number").asText(), "token", message.path("token").asText());
  }

  /** Never reused in the cluster. */
  public long number() {
    return taken.path("number").asLong();
  }

  /** Counts from 1. */
  public int attempt() {
    return taken.path("attempt").asInt();
  }

  public String queue() {
    return taken.at("/job/queue").asText();
  }

  public byte[] body() {
    return Wire.bytes(taken.at("/job/body"));
  }

  /** The body as UTF-8. */
  public String text() {
    return new String(body(), UTF_8);
  }

  public Map<String, String> headers() {
    return Wire.strings(taken.at("/job/headers"));
  }

  /** The run time for which a schedule enqueued it. */
  public Optional<Instant> scheduledFor() {
    return Optional.of(taken.at("/job/scheduled_ms").asLong())
        .filter(it -> it != 0)
        .map(Instant::ofEpochMilli);
  }

  /**
   * The batches of {@link NewJob#after} that held it, by name. One that had finished before it was
   * enqueued is absent.
   */
  public Map<String, BatchOutcome> awaited() {
    var batches = new LinkedHashMap<String, BatchOutcome>();
    for (JsonNode it : taken.at("/job/awaited")) {
      batches.put(
          it.path("batch").asText(),
          new BatchOutcome(
              it.path("done").asLong(), it.path("dead").asLong(), it.path("cancelled").asLong()));
    }
    return batches;
  }

  /** Whether it was cancelled, timed out, lost its session or outlasted a stop. Makes no call. */
  public boolean isCancelled() {
    return interruption.isRequested() || session.loss() != null;
  }

  /** A result over 64 KiB is dropped, and the job still completes. */
  public void setResult(byte[] result) {
    this.result = result.length > RESULT_BYTES_MAX ? null : result.clone();
  }

  /**
   * Enqueues this job if and only if the attempt completes; by default in the same queue. If the
   * cluster has no space for it within 30 seconds, the running job is snoozed. At its queue's own
   * limit, the attempt fails.
   */
  public void then(NewJob job) {
    followUps.add(job.encode(queue()));
  }

  /** The attempt fails, and enqueues nothing, unless the guard holds at its completion. */
  public void setGuard(Guard guard) {
    this.guard = Objects.requireNonNull(guard);
  }

  @Override
  public String toString() {
    return "job " + number() + " of " + queue() + ", attempt " + attempt();
  }

  void dropResult() {
    result = null;
  }

  void complete() throws InterruptedException {
    var done = Wire.object("claim", claim, "result", result, "dropped", result == null);
    report(Wire.object("results", List.of(done), "jobs", followUps, "guard", Guard.encode(guard)));
  }

  void fail(String error, boolean isDead) throws InterruptedException {
    // The round trip replaces half of a surrogate pair, which the server would reject.
    String text =
        new String(
            error.substring(0, Math.min(error.length(), ERROR_CHARACTERS_MAX)).getBytes(UTF_8),
            UTF_8);
    giveUp(
        Wire.object("nacks", List.of(Wire.object("claim", claim, "error", text, "dead", isDead))));
  }

  void snooze(long millis) throws InterruptedException {
    giveUp(Wire.object("snoozes", List.of(Wire.object("claim", claim, "delay_ms", millis))));
  }

  private void giveUp(Map<String, Object> body) throws InterruptedException {
    try {
      report(body);
    } catch (ConclaveException e) {
      // Denied only if the session no longer has the claim.
      if (!e.is("PERMISSION_DENIED")) {
        throw e;
      }
    }
  }

  private void report(Map<String, Object> body) throws InterruptedException {
    if (!session.ask("queue/complete", body, Transport.Kind.REPORT).path("stale").isEmpty()) {
      Background.LOG.log(
          WARNING, "the outcome of " + this + " was discarded, since its claim had ended");
    }
  }
}
