package conclave;

import java.util.Map;

/**
 * Changes to how the groups of a queue are run. Immutable: each setting returns a copy. All but
 * {@link #fair} apply to jobs that are enqueued from then on.
 */
public final class Ordering {
  private final Map<String, Object> fields;

  /** Changes nothing. */
  public Ordering() {
    this(Map.of());
  }

  private Ordering(Map<String, Object> fields) {
    this.fields = fields;
  }

  /**
   * A dead job blocks its group and keeps its key until it is redriven, replaced or cancelled. Not
   * with {@link #unordered}, a {@link #groupConcurrency} above 1, or a limit on how long jobs wait
   * or stay dead.
   *
   * <p>Until it is set, it is on unless the queue has one of those, {@link #fair} or a group rate.
   * That default spares scheduled jobs, jobs that join or await a batch, and groups with their own
   * concurrency.
   */
  public Ordering haltOnDead(boolean isOn) {
    return with("halt_on_dead", isOn);
  }

  /** How many jobs of a group run at a time; at first, one. */
  public Ordering groupConcurrency(int limit) {
    if (limit < 1) {
      throw new IllegalArgumentException("the concurrency of a group must be positive");
    }
    return with("group_concurrency", limit);
  }

  /** Within a priority, groups take turns. */
  public Ordering fair(boolean isOn) {
    return with("fair", isOn);
  }

  /**
   * Groups serve only {@link #fair} and {@link #groupConcurrency}: a delayed or retrying job blocks
   * nothing, and priorities apply within a group. A group's older, ordered jobs go before its
   * unordered ones only while they are ready.
   */
  public Ordering unordered(boolean isOn) {
    return with("unordered", isOn);
  }

  Map<String, Object> encode(String queue) {
    var others = Wire.with(fields, "unordered", null);
    return Wire.object("queue", queue, "ordering", others, "unordered", fields.get("unordered"));
  }

  private Ordering with(String field, Object value) {
    return new Ordering(Wire.with(fields, field, value));
  }
}
