package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.MissingNode;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/** A claimed job. What its handler sets here takes effect when the handler returns, atomically. */
public final class Job {
  private static final int RESULT_BYTES_MAX = 64 * 1024;

  final Session session;
  final Map<String, Object> claim;
  final Interruption interruption = new Interruption();

  /** Done once the claim has ended while the handler runs. */
  final CompletableFuture<Void> lost = new CompletableFuture<>();

  /** The context of its follow-up jobs. */
  TraceContext trace = TraceContext.NONE;

  /** Whether the cluster has accepted this outcome. */
  volatile boolean isCompleted, isSnoozed;

  /** Why its worker has failed the attempt, or null. */
  volatile Throwable failure;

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

  /**
   * A heartbeat: the claim now ends after this time, unless it is extended again. The attempt then
   * fails, and the handler is interrupted. Without this call, a claim lasts as long as its session.
   * It does not extend an attempt's timeout.
   *
   * @throws ConclaveException with the reason {@code STALE_CLAIMS} if the claim has ended
   */
  public void extend(Duration timeout) throws InterruptedException {
    if (timeout.isZero()) {
      throw new IllegalArgumentException("the timeout must be positive");
    }
    var extension = Wire.object("claim", claim, "timeout_ms", Time.millis(timeout));
    var body = Wire.object("extensions", List.of(extension));
    if (!session.ask("queue/complete", body, Transport.Kind.ORDINARY).path("stale").isEmpty()) {
      throw staleError();
    }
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

  long token() {
    return taken.path("token").asLong();
  }

  /** Its claim has ended, so its handler is interrupted or never starts. */
  void lose() {
    lost.complete(null);
    interruption.request();
  }

  ConclaveException staleError() {
    return new ConclaveException("STALE_CLAIMS", "the claim of " + this + " has ended");
  }

  void dropResult() {
    result = null;
  }

  void complete() throws InterruptedException {
    var done = Wire.object("claim", claim, "result", result, "dropped", result == null);
    var body = Wire.object("results", List.of(done), "guard", Guard.encode(guard));
    isCompleted =
        check(trace.send(followUps, jobs -> report(session, Wire.with(body, "jobs", jobs))));
  }

  /** The error must be valid Unicode, as that of {@link Failure} is. */
  void fail(String error, boolean isDead) throws InterruptedException {
    var nack = Wire.object("claim", claim, "error", error, "dead", isDead);
    check(giveUp(session, Wire.object("nacks", List.of(nack))));
  }

  void snooze(long millis) throws InterruptedException {
    var snooze = Wire.object("claim", claim, "delay_ms", millis);
    isSnoozed = check(giveUp(session, Wire.object("snoozes", List.of(snooze))));
  }

  /** Gives back jobs of one session as if never claimed, so that a suspect remains one. */
  static void release(Collection<Job> jobs) throws InterruptedException {
    if (!jobs.isEmpty()) {
      Session session = jobs.iterator().next().session;
      jobs.forEach(session.claims::remove);
      giveUp(session, Wire.object("releases", jobs.stream().map(it -> it.claim).toList()));
    }
  }

  private static JsonNode giveUp(Session session, Map<String, Object> body)
      throws InterruptedException {
    try {
      return report(session, body);
    } catch (ConclaveException e) {
      // Denied only if the session no longer has the claim.
      if (!e.is("PERMISSION_DENIED")) {
        throw e;
      }
      return MissingNode.getInstance();
    }
  }

  private static JsonNode report(Session session, Map<String, Object> body)
      throws InterruptedException {
    return session.ask("queue/complete", body, Transport.Kind.REPORT);
  }

  /** Returns whether the cluster has accepted the outcome. */
  private boolean check(JsonNode reported) {
    boolean isAccepted = reported.path("stale").isEmpty();
    if (!isAccepted) {
      Log.warn("the outcome of " + this + " was discarded, since its claim had ended");
    }
    return isAccepted;
  }
}
