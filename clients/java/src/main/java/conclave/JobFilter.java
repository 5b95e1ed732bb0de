package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.HashMap;
import java.util.Map;

/**
 * Selects the jobs for which all of its conditions hold. Immutable: each condition returns a copy.
 * A condition that is empty or null is rejected, since it would match every job. So is a repeated
 * one, which would replace the first.
 */
public final class JobFilter {
  /** Has only the conditions that were set. */
  final Map<String, Object> fields;

  private final Map<String, String> headers;

  /** A filter without a condition, which only {@link JobQueue#find} accepts. */
  public JobFilter() {
    this(Map.of(), Map.of());
  }

  private JobFilter(Map<String, Object> fields, Map<String, String> headers) {
    this.fields = fields;
    this.headers = headers;
  }

  /**
   * The body contains this, ignoring ASCII case, literally or with JSON's escapes. So {@code
   * order-17} also matches {@code order-170}. At most 1,024 bytes.
   */
  public JobFilter bodyContains(String part) {
    return with("body", nonEmpty("bodyContains", part).getBytes(UTF_8));
  }

  /**
   * The error of the last failed attempt contains this, in the same way as for {@link
   * #bodyContains}.
   */
  public JobFilter errorContains(String part) {
    return with("error", nonEmpty("errorContains", part));
  }

  /** The job has this header, with exactly this value. Repeat it for several headers. */
  public JobFilter header(String name, String value) {
    var all = new HashMap<>(headers);
    if (all.put(nonEmpty("header", name), value) != null) {
      throw new IllegalArgumentException("the header " + name + " is given twice");
    }
    // The copy rejects a value of null.
    return new JobFilter(Wire.with(fields, "headers", Map.copyOf(all)), all);
  }

  public JobFilter dead() {
    return fields.containsKey("dead_only") ? this : with("dead_only", true);
  }

  /**
   * Selects among the done and cancelled jobs that are kept for {@link NewJob#keepResult}, instead
   * of the others. Only {@link JobQueue#find} accepts it, and only with {@link #group}, {@link
   * #key} and {@link #bodyContains}, which sees the first 100 bytes.
   */
  public JobFilter finished() {
    return isFinished() ? this : with("finished", true);
  }

  public JobFilter group(String group) {
    return with("group", nonEmpty("group", group));
  }

  public JobFilter batch(String batch) {
    return with("batch", nonEmpty("batch", batch));
  }

  public JobFilter key(String key) {
    return with("key", nonEmpty("key", key));
  }

  boolean isFinished() {
    return fields.containsKey("finished");
  }

  private JobFilter with(String field, Object value) {
    if (fields.containsKey(field)) {
      throw new IllegalArgumentException("the condition " + field + " is given twice");
    }
    return new JobFilter(Wire.with(fields, field, value), headers);
  }

  private static String nonEmpty(String condition, String text) {
    if (text == null || text.isEmpty()) {
      throw new IllegalArgumentException("the condition " + condition + " is empty");
    }
    return text;
  }
}
