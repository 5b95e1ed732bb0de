package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.ExecutionException;

/** An election. It must not have the name of a lock. Values are text, such as an address. */
public final class Election {
  /** A leader, and the value that it has proclaimed. */
  public record Leader(long term, String value) {}

  /**
   * What a leader does. It should return once {@link Leadership#isSteppingDown}. Its thread is
   * interrupted when the term ends.
   */
  @FunctionalInterface
  public interface Service {
    void serve(Leadership leadership) throws Exception;
  }

  private static final Duration TRANSFER_WITHIN = Duration.ofSeconds(30);

  /** For how long after its deadline a transfer outlasts an outage. */
  private static final long TRANSFER_PATIENCE = 60_000;

  final Client client;
  final String name;

  private final int priority;

  /** In milliseconds, or null for never. */
  private final Long preemptAfter;

  Election(Client client, String name) {
    this(client, name, 0, null);
  }

  private Election(Client client, String name, int priority, Long preemptAfter) {
    this.client = client;
    this.name = name;
    this.priority = priority;
    this.preemptAfter = preemptAfter;
  }

  /**
   * A copy whose campaigns and leader loops have this priority. Waiters with a higher one lead
   * first, and ties are FIFO. The default is 0. If a service throws twice while it is not stepping
   * down, its value is benched: for a while, it waits without its priority.
   */
  public Election withPriority(int priority) {
    return ranked(priority, null);
  }

  /**
   * Like {@link #withPriority(int)}. A candidate that has waited so long and is next also starts a
   * transfer from a leader with a lower priority, which has 30 seconds to resign.
   */
  public Election withPriority(int priority, Duration preemptAfter) {
    return ranked(priority, Time.millis(preemptAfter));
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

  /** Like {@link #transfer(String, Duration)}, to the first waiter and within 30 seconds. */
  public Leader transfer() throws InterruptedException {
    return transfer(TRANSFER_WITHIN);
  }

  /** Like {@link #transfer(String, Duration)}, to the first waiter. */
  public Leader transfer(Duration within) throws InterruptedException {
    return requestTransfer(null, Time.millis(within));
  }

  /** Like {@link #transfer(String, Duration)}, within 30 seconds. */
  public Leader transfer(String to) throws InterruptedException {
    return transfer(to, TRANSFER_WITHIN);
  }

  /**
   * Asks the leader to step down, and waits until the candidate with the value {@code to} leads.
   * Naming the leader only keeps it from being preempted. An interrupt ends the wait, but not the
   * transfer.
   *
   * @param within at most 24 hours. A leader that has not resigned by then is forced out. Its
   *     successor then waits until it resigns, or for its TTL.
   * @return the new leader
   * @throws ConclaveException with {@code NOT_TRANSFERABLE}, {@code NO_SUCCESSOR} or {@code
   *     TRANSFER_IN_PROGRESS} if it cannot start, and {@code TRANSFER_FAILED} if another candidate
   *     leads instead, or none
   */
  public Leader transfer(String to, Duration within) throws InterruptedException {
    return requestTransfer(Objects.requireNonNull(to, "to").getBytes(UTF_8), Time.millis(within));
  }

  /**
   * Campaigns, and runs the service on another thread in each term that it wins. Outlasts outages.
   * It resigns or campaigns again only after the service has ended, also when it is interrupted.
   *
   * <p>Returns when the service returns during its term, and the cluster confirms the resignation.
   * But if the leader was asked to step down, it resigns and campaigns again.
   *
   * @throws ExecutionException if the service throws during its term, except for an outage's error.
   *     If the leader was asked to step down, or the term is lost before the resignation is
   *     confirmed, the exception is logged instead.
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

  boolean hasPriority() {
    return priority > 0;
  }

  private Election ranked(int priority, Long preemptAfter) {
    if (priority < 0) {
      throw new IllegalArgumentException("the priority is negative: " + priority);
    }
    return new Election(client, name, priority, preemptAfter);
  }

  private Leader requestTransfer(byte[] to, long within) throws InterruptedException {
    long term = leader().map(Leader::term).orElse(0L);
    var body = Wire.object("name", name, "term", term, "to", to, "within_ms", within);
    String method = "election/transfer";
    Transport transport = client.transport;
    long period = within + TRANSFER_PATIENCE + transport.timeout;
    // Only a term keeps a retry from ending the successor's term too.
    JsonNode response =
        term == 0
            ? transport.await(method, () -> body, 0, transport.closed, null)
            : transport.callWhileReachable(method, body, period);
    return leaderOf(response).orElseThrow();
  }

  private Contest contest(String value) {
    var rank = Wire.object("priority", priority, "preempt_after_ms", preemptAfter);
    var body = Wire.with(rank, "name", name, "value", value.getBytes(UTF_8));
    return new Contest(client, "election/campaign", List.of(name), body);
  }
}
