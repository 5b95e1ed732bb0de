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

/**
 * A claimed job. Except for its progress, what its handler sets here takes effect when the handler
 * returns, atomically.
 */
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

  /** The JSON that this attempt has last set, or null. */
  private volatile String progress;

  /** Guarded by {@link #interruption}, so that a handler sees both at once. */
  private StopReason stopReason;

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

  /**
   * Whether the job is dead if this run fails. That can hold in several runs, after a snooze or a
   * stop, and a job can die without its handler. So read it only where an error is caught.
   */
  public boolean isLastAttempt() {
    return taken.path("last_attempt").asBoolean();
  }

  /** As in {@link JobStatus#snoozes}. */
  public int snoozes() {
    return taken.path("snoozes").asInt();
  }

  /** By the cluster's clock. */
  public Optional<Instant> enqueuedAt() {
    return Wire.instant(taken.path("enqueued_ms"));
  }

  public String queue() {
    return taken.at("/job/queue").asText();
  }

  /** Empty if it has none, like its key. */
  public String group() {
    return taken.at("/job/group").asText();
  }

  public String key() {
    return taken.at("/job/key").asText();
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
    return Wire.instant(taken.at("/job/scheduled_ms"));
  }

  /**
   * The batches of {@link NewJob#after}, by name. One that was unknown when it was enqueued, which
   * needs {@link NewJob#allowEmpty}, is absent.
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
    return stopReason().isPresent();
  }

  /**
   * Nothing until the handler is told to stop, and from then on always the same reason. Whether the
   * handler then returns or throws, it neither completes nor fails the job. Makes no call.
   */
  public Optional<StopReason> stopReason() {
    boolean isSessionLost = session.loss() != null;
    synchronized (interruption) {
      if (stopReason == null && isSessionLost) {
        stopReason = StopReason.LOST;
      }
      return Optional.ofNullable(stopReason);
    }
  }

  /**
   * The last value of {@link #setProgress}, at first the one that an earlier attempt has saved.
   * Jackson reads it from its JSON, so the type may be a record, {@code Long} or {@code Object}. It
   * is empty if there is none, or if it is null. Makes no call.
   *
   * @throws IllegalArgumentException if it does not fit the type
   */
  public <T> Optional<T> progress(Class<T> type) {
    String json = Objects.requireNonNullElse(progress, taken.path("progress").asText());
    return ProgressFormat.decode(json, type);
  }

  /**
   * Says how far the job has got, for {@link JobRef#status} and for the next attempt. It never
   * waits, and any thread may call it. The latest value is saved about once a second, and with a
   * failure, a snooze or a stop. So after a crash, the job repeats its last steps.
   *
   * <p>If the cluster has no space for it, the value is not saved, which is logged once per
   * session.
   *
   * @throws IllegalArgumentException unless Jackson can write it as at most 1,024 bytes of JSON
   */
  public void setProgress(Object value) {
    String json = ProgressFormat.encode(value);
    if (!json.equals(progress)) {
      progress = json;
      session.progress.add(this);
    }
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
    if (!session.ask("queue/finish", body, Transport.Kind.ORDINARY).path("stale").isEmpty()) {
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
  void lose(StopReason reason) {
    lost.complete(null);
    stop(reason);
  }

  /** Interrupts its handler. The first reason wins, and a lost session counts as an earlier one. */
  void stop(StopReason reason) {
    StopReason first = stopReason().orElse(reason);
    synchronized (interruption) {
      stopReason = Objects.requireNonNullElse(stopReason, first);
      interruption.request();
    }
  }

  /** The latest values of those jobs that have set one, for a request. Null if there is none. */
  static List<Map<String, Object>> progressOf(Collection<Job> jobs) {
    List<Map<String, Object>> updates =
        jobs.stream()
            .filter(it -> it.progress != null)
            .map(it -> Wire.object("claim", it.claim, "value", it.progress))
            .toList();
    return updates.isEmpty() ? null : updates;
  }

  ConclaveException staleError() {
    return new ConclaveException("STALE_CLAIMS", "the claim of " + this + " has ended");
  }

  void dropResult() {
    result = null;
  }

  /** Whether it was completed without the result that it should keep. */
  boolean hasLostResult() {
    return isCompleted && result == null && taken.at("/job/result_kept_ms").asLong() > 0;
  }

  void complete() throws InterruptedException {
    var done = Wire.object("claim", claim, "result", result, "dropped", result == null);
    var body = Wire.object("results", List.of(done), "guard", Guard.encode(guard));
    isCompleted =
        check(trace.send(followUps, jobs -> report(session, Wire.with(body, "jobs", jobs))));
  }

  /**
   * The error must be valid Unicode, as that of {@link Failure} is. The delay is in milliseconds,
   * or null for the queue's backoff.
   */
  void fail(String error, boolean isDead, Long delay) throws InterruptedException {
    var nack = Wire.object("claim", claim, "error", error, "dead", isDead, "delay_ms", delay);
    check(giveUp(List.of(this), Wire.object("nacks", List.of(nack))));
  }

  void snooze(long millis) throws InterruptedException {
    var snooze = Wire.object("claim", claim, "delay_ms", millis);
    isSnoozed = check(giveUp(List.of(this), Wire.object("snoozes", List.of(snooze))));
  }

  /** The job must not stay claimed for lack of permission, so it is then snoozed alone. */
  void snoozeGroup(long millis) throws InterruptedException {
    var snooze = Wire.object("claim", claim, "delay_ms", millis, "group", true);
    try {
      isSnoozed = check(reportUnfinished(List.of(this), Wire.object("snoozes", List.of(snooze))));
    } catch (ConclaveException e) {
      if (!e.is("PERMISSION_DENIED")) {
        throw e;
      }
      snooze(millis);
      if (!session.hasWarnedOfGroupSnooze.getAndSet(true)) {
        Log.warn("failed to snooze a group, so only " + this + " is snoozed: " + e.getMessage());
      }
    }
  }

  /** Gives back jobs of one session as if never claimed, so that a suspect remains one. */
  static void release(Collection<Job> jobs) throws InterruptedException {
    if (!jobs.isEmpty()) {
      Session session = jobs.iterator().next().session;
      jobs.forEach(session.claims::remove);
      giveUp(jobs, Wire.object("releases", jobs.stream().map(it -> it.claim).toList()));
    }
  }

  /** Frees the place of a claim that has ended, and for which no handler runs. */
  static void confirmStop(Session session, JsonNode claim) throws InterruptedException {
    try {
      report(session, Wire.object("releases", List.of(claimOf(claim))));
    } catch (ConclaveException e) {
      Log.debug("the place of a claim is left to expire: " + e.getMessage());
    }
  }

  /** Ends claims of one session, with their latest progress, which may not have arrived yet. */
  private static JsonNode reportUnfinished(Collection<Job> jobs, Map<String, Object> body)
      throws InterruptedException {
    Session session = jobs.iterator().next().session;
    JsonNode reported = report(session, Wire.with(body, "progress", progressOf(jobs)));
    session.progress.noteDropped(reported);
    return reported;
  }

  /** Likewise, for a report that needs no permission. */
  private static JsonNode giveUp(Collection<Job> jobs, Map<String, Object> body)
      throws InterruptedException {
    try {
      return reportUnfinished(jobs, body);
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
    return session.ask("queue/finish", body, Transport.Kind.REPORT);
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
