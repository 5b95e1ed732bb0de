package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.ExecutionException;

/** An election. It must not have the name of a lock. Values are text, such as an address. */
public final class Election {
  /** A leader, and the value that it has proclaimed. */
  public record Leader(long term, String value) {}

  /** What a leader does. Its thread is interrupted when the term ends. */
  @FunctionalInterface
  public interface Service {
    void serve(Leadership leadership) throws Exception;
  }

  final Client client;
  final String name;

  Election(Client client, String name) {
    this.client = client;
    this.name = name;
  }

  /** Waits until elected, and then proclaims the value. An interrupt withdraws the candidacy. */
  public Leadership campaign(String value) throws InterruptedException {
    return contest(value).enter(Time.FOREVER, Leadership::new).orElseThrow();
  }

  /** Like {@link #campaign}, but returns nothing once the wait has passed. */
  public Optional<Leadership> tryCampaign(String value, Duration wait) throws InterruptedException {
    return contest(value).enter(Time.millis(wait), Leadership::new);
  }

  /** The current leader, if any. Linearizable. */
  public Optional<Leader> leader() throws InterruptedException {
    return leaderOf(client.transport.call("election/leader", Wire.object("name", name)));
  }

  /** The current leader and then every change, until the result is closed. */
  public Observation observe() {
    return Observation.start(client, name);
  }

  /**
   * Campaigns, and runs the service on another thread in each term that it wins. Outlasts outages.
   * It resigns or campaigns again only after the service has ended, also when it is interrupted.
   *
   * <p>Returns when the service returns during its term, and the cluster confirms the resignation.
   *
   * @throws ExecutionException if the service throws during its term, except for an outage's error.
   *     If the term is lost before the resignation is confirmed, the exception is logged instead.
   */
  public void lead(String value, Service service) throws InterruptedException, ExecutionException {
    new LeaderLoop(this, value, service, false).execute();
  }

  /**
   * Like {@link #lead} once it is {@link LeaderLoop#run}, but it outlasts failures of the service,
   * and another thread can stop it.
   */
  public LeaderLoop leaderLoop(String value, Service service) {
    return new LeaderLoop(this, value, service, true);
  }

  static Optional<Leader> leaderOf(JsonNode message) {
    return Optional.ofNullable(message.get("leader"))
        .map(
            it ->
                new Leader(
                    it.path("term").asLong(), new String(Wire.bytes(it.path("value")), UTF_8)));
  }

  private Contest contest(String value) {
    return new Contest(
        client,
        "election/campaign",
        name,
        Wire.object("name", name, "value", value.getBytes(UTF_8)));
  }
}
