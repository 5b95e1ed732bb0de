package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;

/** A job to enqueue. Immutable: each option returns a copy. */
public final class NewJob {
  /** Not a field of the request, which has its opposite. */
  private static final String ALLOW_EMPTY = "allow_empty";

  /** Not a field of the request either. */
  private static final String TASK = "task";

  final Map<String, Object> fields;

  private NewJob(Map<String, Object> fields) {
    this.fields = fields;
  }

  /** A job with a body of at most 1 MiB. */
  public static NewJob of(byte[] body) {
    return new NewJob(Wire.object("body", body.clone()));
  }

  /** A job whose body is this text in UTF-8. */
  public static NewJob of(String body) {
    return of(body.getBytes(UTF_8));
  }

  /** Sends it to this queue, whichever queue enqueues it. One call can thus fill several. */
  public NewJob queue(String name) {
    return with("queue", name);
  }

  public NewJob headers(Map<String, String> headers) {
    return with("headers", Map.copyOf(headers));
  }

  /** Highest first. */
  public NewJob priority(int priority) {
    return with("priority", priority);
  }

  /** It runs no sooner than this long after it is enqueued; at most 20 years. */
  public NewJob delay(Duration delay) {
    return with("delay_ms", Time.millis(delay));
  }

  /** It runs no sooner than this. */
  public NewJob due(Instant time) {
    return with("due_ms", time.toEpochMilli());
  }

  /**
   * The jobs of a group start in order. By default they run one at a time, and a dead one halts the
   * rest; see {@link Ordering}. The name must not be empty.
   */
  public NewJob group(String group) {
    return with("group", nonEmpty("group", group));
  }

  /**
   * While a job with this key is unfinished, no other is enqueued; see {@link
   * JobQueue#putWithReceipt}. If a dead job keeps the key, the put fails with {@code
   * KEY_OF_DEAD_JOB}, unless it has {@link #replace}. The key must not be empty.
   *
   * <p>A put of one {@link Task#job} fails with {@code INVALID_ARGUMENT} if a job of another task
   * has the key. With {@link #replace}, it first searches the queue for that.
   */
  public NewJob key(String key) {
    return with("key", nonEmpty("key", key));
  }

  /** How long the key still drops duplicates once the job is done. It needs a key. */
  public NewJob keepKey(Duration time) {
    return with("key_kept_ms", Time.millis(time));
  }

  /**
   * Replaces the job that has its key. If that is running, it runs again. Both must have the same
   * group.
   */
  public NewJob replace() {
    return with("replace", true);
  }

  /** The limit of attempts, at least 1; by default the queue's. */
  public NewJob attempts(int limit) {
    if (limit < 1) {
      throw new IllegalArgumentException("the limit of attempts must be positive");
    }
    return with("attempts_max", limit);
  }

  /** An attempt fails after this long, and its handler is interrupted. */
  public NewJob attemptTimeout(Duration timeout) {
    return with("attempt_timeout_ms", Time.millis(timeout));
  }

  /** How long {@link JobQueue#result(long)} can read the result; by default the queue's setting. */
  public NewJob keepResult(Duration time) {
    return with("result_kept_ms", Time.millis(time));
  }

  /** Adds it to a batch, which other jobs can await. Not with a key. */
  public NewJob batch(String name) {
    return with("batch", nonEmpty("batch", name));
  }

  /**
   * Holds it until these batches have no unfinished job. Enqueue it last, or in the same call. The
   * put fails with {@code UNKNOWN_BATCH} for a batch that has no jobs, or finished over an hour
   * ago; see {@link #allowEmpty}. If jobs of a batch are cancelled, this one is dead.
   */
  public NewJob after(String... batches) {
    return with("after", Stream.of(batches).map(it -> nonEmpty("batch", it)).toList());
  }

  /**
   * A batch in {@link #after}, which it needs, may have no jobs at all, and then counts as
   * finished.
   */
  public NewJob allowEmpty() {
    return with(ALLOW_EMPTY, true);
  }

  /**
   * Dead and cancelled jobs of the batches in {@link #after}, which it needs, count as finished.
   * {@link Job#awaited} has their number.
   */
  public NewJob evenIfFailed() {
    return with("even_if_failed", true);
  }

  NewJob task(String name) {
    return with(TASK, name);
  }

  /** The task that it calls, or null. */
  String task() {
    return (String) fields.get(TASK);
  }

  Map<String, Object> encode(String defaultQueue) {
    var job = Wire.with(fields, "queue", fields.getOrDefault("queue", defaultQueue));
    job.remove(TASK);
    if (job.get("key_kept_ms") instanceof Long millis && millis > 0 && !job.containsKey("key")) {
      throw new IllegalArgumentException("keepKey needs a key");
    }
    boolean allowsEmpty = job.remove(ALLOW_EMPTY) != null;
    if (allowsEmpty && !job.containsKey("after")) {
      throw new IllegalArgumentException("allowEmpty needs after");
    } else if (!allowsEmpty && job.get("after") instanceof List<?> batches && !batches.isEmpty()) {
      job.put("reject_unknown_batches", true);
    }
    return job;
  }

  /** The cluster would take an empty name for none. */
  private static String nonEmpty(String option, String name) {
    if (name.isEmpty()) {
      throw new IllegalArgumentException(
          "the %s is empty; for a job without one, do not call %1$s()".formatted(option));
    }
    return name;
  }

  private NewJob with(String field, Object value) {
    return new NewJob(Wire.with(fields, field, Objects.requireNonNull(value)));
  }
}
