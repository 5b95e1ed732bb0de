package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Objects;

/** A job to enqueue. Immutable: each option returns a copy. */
public final class NewJob {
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

  /** It runs no sooner than this long after it is enqueued. */
  public NewJob delay(Duration delay) {
    return with("delay_ms", Time.millis(delay));
  }

  /** It runs no sooner than this. */
  public NewJob due(Instant time) {
    return with("due_ms", time.toEpochMilli());
  }

  /** The jobs of a group start in order, by default one at a time. */
  public NewJob group(String group) {
    return with("group", group);
  }

  /** While a job with this key is unfinished, no other is enqueued. */
  public NewJob key(String key) {
    return with("key", key);
  }

  /** How long the key still drops duplicates once the job is done. */
  public NewJob keepKey(Duration time) {
    return with("key_kept_ms", Time.millis(time));
  }

  /** Replaces the job that has its key. If that is running, it runs again. */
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
    return with("batch", name);
  }

  /** Holds it until these batches have no unfinished job. Enqueue it last, or in the same call. */
  public NewJob after(String... batches) {
    return with("after", List.of(batches));
  }

  /**
   * Dead jobs of the batches in {@link #after}, which it needs, count as finished. {@link
   * Job#awaited} has their number.
   */
  public NewJob evenIfFailed() {
    return with("even_if_failed", true);
  }

  Map<String, Object> encode(String defaultQueue) {
    return Wire.with(fields, "queue", fields.getOrDefault("queue", defaultQueue));
  }

  private NewJob with(String field, Object value) {
    return new NewJob(Wire.with(fields, field, Objects.requireNonNull(value)));
  }
}
