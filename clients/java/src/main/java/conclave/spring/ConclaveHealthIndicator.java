package conclave.spring;

import conclave.Client;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.TreeMap;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.boot.health.contributor.Status;

/**
 * Reports a client's session, workers and loops to the health endpoint of Spring Boot 4.
 *
 * <p>An outage of the cluster affects all instances at once. If they reported {@code DOWN}, a
 * liveness probe on {@code /actuator/health} would restart them all, which repairs nothing. So the
 * status is either {@code UP} or {@link #DEGRADED}. A check never waits for the cluster.
 */
public final class ConclaveHealthIndicator implements HealthIndicator {
  /** Something is failing, and is being retried. Spring Boot responds to it with HTTP 200. */
  public static final Status DEGRADED = new Status("DEGRADED");

  private final Client client;
  private final Map<String, ConclaveLifecycle> loops;

  /** Spring injects such a map with all beans of that type, by their names. */
  public ConclaveHealthIndicator(Client client, Map<String, ConclaveLifecycle> loops) {
    this.client = Objects.requireNonNull(client);
    this.loops = Map.copyOf(loops);
  }

  /** The details are {@code session}, and under {@code loops} the state of each bean. */
  @Override
  public Health health() {
    Optional<String> session = client.problem();
    boolean isDegraded = session.isPresent();
    var states = new TreeMap<String, String>();
    for (var entry : loops.entrySet()) {
      ConclaveLifecycle loop = entry.getValue();
      Optional<String> problem = loop.problem();
      isDegraded |= problem.isPresent();
      states.put(entry.getKey(), problem.orElse(loop.isRunning() ? "running" : "stopped"));
    }
    return Health.status(isDegraded ? DEGRADED : Status.UP)
        .withDetail("session", session.orElse("ok"))
        .withDetail("loops", states)
        .build();
  }
}
