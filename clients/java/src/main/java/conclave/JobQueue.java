package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.MissingNode;
import java.time.Duration;
import java.time.ZoneId;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Supplier;

/** A queue. Each job is delivered to one worker at a time, until it is completed. */
public final class JobQueue {
  /** Below the time after which proxies end a silent request. */
  private static final long POLL = 45_000;

  private static final int FOUND_PER_CALL = 1000;
  private static final String GONE =
      " does not exist, or is finished and was put without keepResult";

  final Client client;
  final String name;
  private final Groups groups;

  JobQueue(Client client, String name) {
    this.client = client;
    this.name = name;
    groups = new Groups(client.transport, name);
  }

  /** Like {@link #put(NewJob)}, for text without options. */
  public long put(String body) throws InterruptedException {
    return put(NewJob.of(body));
  }

  /**
   * Enqueues a job exactly once, and returns its number. After an interrupt, it may be enqueued.
   *
   * <p>In an outage, it keeps trying until the session is lost. {@link Client#within} limits that,
   * and {@link ConclaveException#mayHaveApplied} then tells whether the job may exist.
   */
  public long put(NewJob job) throws InterruptedException {
    return putAll(List.of(job)).get(0);
  }

  /** Enqueues up to 1,000 jobs atomically, and returns their numbers. */
  public List<Long> putAll(List<NewJob> jobs) throws InterruptedException {
    return enqueue(jobs, null);
  }

  /** Like {@link #putAll(List)}, if the guard holds. */
  public List<Long> putAll(List<NewJob> jobs, Guard guard) throws InterruptedException {
    return enqueue(jobs, Objects.requireNonNull(guard));
  }

  /** A worker that runs up to {@code concurrency} jobs at a time, once it is {@link Worker#run}. */
  public Worker worker(int concurrency, Worker.Handler handler) {
    return new Worker(JobSource.of(this), concurrency, Objects.requireNonNull(handler));
  }

  /** The job with this number, if it is in this queue. Makes no call. */
  public JobRef job(long number) {
    return new JobRef(this, number);
  }

  /**
   * Waits for the result of a job with {@link NewJob#keepResult}, through its attempts and outages.
   * The job may be in any queue, so use {@link #job} for a number that comes from outside.
   *
   * @throws JobFailedException if it has none
   */
  public byte[] result(long number) throws InterruptedException {
    return awaitResult(number, Time.FOREVER);
  }

  /**
   * Like {@link #result(long)}, for a limited time, which may be zero.
   *
   * @throws WaitTimeoutException if the job has not finished by then
   * @throws UnavailableException if the cluster does not respond within the client's further
   *     timeout
   */
  public byte[] result(long number, Duration wait) throws InterruptedException {
    return awaitResult(number, Time.millis(wait));
  }

  /**
   * Deletes a job. If it is running, its handler is interrupted. A job that is done keeps its key
   * and its result. The job may be in any queue, so use {@link #job} for a number that comes from
   * outside.
   */
  public void cancel(long number) throws InterruptedException {
    tryCancel(number);
  }

  /**
   * Like {@link #cancel}, and returns false if the job is done or gone. It is also gone if this
   * call has deleted it, lost the response and tried again.
   */
  public boolean tryCancel(long number) throws InterruptedException {
    var body = Wire.object("numbers", List.of(number));
    return !client.transport.call("queue/cancel", body).path("numbers").isEmpty();
  }

  /**
   * The oldest {@code limit} matches among the jobs that the queue has when the search begins. With
   * {@link JobFilter#finished}, they are those that finished last, newest first.
   */
  public List<FoundJob> find(JobFilter filter, int limit) throws InterruptedException {
    if (limit < 1) {
      throw new IllegalArgumentException("the limit must be positive");
    }
    var jobs = new ArrayList<FoundJob>();
    Optional<Map<String, Object>> position = Optional.of(Map.of());
    while (position.isPresent() && jobs.size() < limit) {
      int count = Math.min(limit - jobs.size(), FOUND_PER_CALL);
      var body = Wire.with(filter.fields, "queue", name, "limit", count);
      body.putAll(position.get());
      JsonNode found = client.transport.call("queue/find", body);
      found.path("jobs").forEach(it -> jobs.add(new FoundJob(it)));
      position = positionAfter(filter, found);
    }
    return jobs;
  }

  /**
   * Cancels the matching jobs, including running and dead ones, and returns how many. The order
   * keeps them from starting meanwhile, with the exceptions in docs/reference/guarantees.md. After
   * a failure, such as the loss of its member, call it again for the rest.
   *
   * @throws IllegalArgumentException if the filter has no condition, or is for finished jobs
   */
  public long cancelMatching(JobFilter filter) throws InterruptedException {
    return MatchingCall.run(this, "queue/cancel_matching", filter).changed();
  }

  /**
   * Requeues the matching dead jobs as if never attempted, oldest first. It fails like {@link
   * #cancelMatching}.
   *
   * @throws IllegalArgumentException if the filter has no condition, or is for finished jobs;
   *     {@link JobFilter#dead} is a condition
   */
  public Redriven redriveMatching(JobFilter filter) throws InterruptedException {
    MatchingCall call = MatchingCall.run(this, "queue/redrive_matching", filter);
    return new Redriven(call.changed(), call.skipped());
  }

  /**
   * Atomically changes the given settings for all clients, and leaves the others. Every process may
   * call it at its start.
   */
  public void configure(QueueOptions options) throws InterruptedException {
    client.transport.call("queue/set_policy", options.encode(name));
  }

  /** The effective settings, or nothing if the queue does not exist. Linearizable. */
  public Optional<QueueSettings> settings() throws InterruptedException {
    return Optional.of(info()).filter(it -> it.has("settings")).map(QueueSettings::new);
  }

  /** Counts the jobs. Linearizable. */
  public QueueStats stats() throws InterruptedException {
    return new QueueStats(info());
  }

  /** Like {@link #configure}, for how groups are run. */
  public void setOrdering(Ordering ordering) throws InterruptedException {
    client.transport.call("queue/set_policy", ordering.encode(name));
  }

  /**
   * Keeps a group from starting jobs until {@link #resumeGroup}. It still accepts puts, and its
   * running jobs go on. The group need not have jobs.
   *
   * @throws ConclaveException with {@code QUEUE_FULL} if there is no space for the pause
   * @throws IllegalArgumentException if the name is empty
   */
  public void pauseGroup(String group) throws InterruptedException {
    groups.configure(group, Wire.object("paused", true));
  }

  /**
   * Like {@link #pauseGroup(String)}, for a limited time. It never shortens a pause. Zero pauses
   * nothing, and a negative time is rejected.
   */
  public void pauseGroup(String group, Duration time) throws InterruptedException {
    groups.configure(group, Wire.object("paused", true, "pause_ms", Time.millis(time)));
  }

  /** Ends any pause of a group, including one from {@link Snooze#group}. */
  public void resumeGroup(String group) throws InterruptedException {
    groups.configure(group, Wire.object("paused", false));
  }

  /**
   * Atomically changes a group's own limits, and leaves the others. They also apply to jobs that
   * already wait. It fails like {@link #pauseGroup(String)}.
   */
  public void limitGroup(String group, GroupLimits limits) throws InterruptedException {
    groups.configure(group, limits.encode());
  }

  /** Nothing if the group has no jobs, no pause and no limits of its own. Linearizable. */
  public Optional<GroupInfo> group(String group) throws InterruptedException {
    return groups.named(group);
  }

  /**
   * The groups with the most waiting jobs, in that order. The limit is from 1 to 1,000. Only groups
   * with jobs, a pause or limits of their own are listed, and a long list is not a snapshot.
   */
  public List<GroupInfo> groups(int limit) throws InterruptedException {
    return groups.largest(limit, false);
  }

  /** Like {@link #groups}, for the groups that are paused. */
  public List<GroupInfo> pausedGroups(int limit) throws InterruptedException {
    return groups.largest(limit, true);
  }

  /** Like {@link #groups}, but any number of them, sorted by name. */
  public List<GroupInfo> allGroups() throws InterruptedException {
    return groups.all();
  }

  /**
   * Enqueues the job at the times of a cron expression. Replaces the cluster's schedule of this
   * name, so every process may call it at its start.
   *
   * @param zone an IANA region such as {@code Asia/Tokyo}, or UTC. The cluster rejects other
   *     offsets, such as {@code +09:00} or {@code GMT+9}.
   */
  public void schedule(String schedule, String cron, ZoneId zone, NewJob job)
      throws InterruptedException {
    String region = zone.normalized().getId().equals("Z") ? "UTC" : zone.getId();
    client.transport.call(
        "queue/schedule",
        Wire.object("name", schedule, "cron", cron, "zone", region, "job", job.encode(name)));
  }

  /** Like the other {@code schedule}, at an interval of at least a second. */
  public void schedule(String schedule, Duration every, NewJob job) throws InterruptedException {
    client.transport.call(
        "queue/schedule",
        Wire.object("name", schedule, "every_ms", Time.millis(every), "job", job.encode(name)));
  }

  /** Deletes a schedule. The jobs that it has enqueued remain. */
  public void unschedule(String schedule) throws InterruptedException {
    client.transport.call("queue/unschedule", Wire.object("name", schedule));
  }

  /** Waits for up to {@code count} jobs. If it fails or is interrupted, it leaves none claimed. */
  List<Job> take(int count) throws InterruptedException {
    return JobSource.of(this).take(count, Time.FOREVER);
  }

  private List<Long> enqueue(List<NewJob> jobs, Guard guard) throws InterruptedException {
    return client.traces.put(
        jobs.stream().map(it -> it.encode(name)).toList(),
        traced -> {
          var body = Wire.object("jobs", traced, "guard", Guard.encode(guard));
          JsonNode response = client.session().ask("queue/put", body, Transport.Kind.ORDINARY);
          return Wire.longs(response.path("numbers"));
        });
  }

  JsonNode info() throws InterruptedException {
    var body = Wire.object("queue", name);
    JsonNode first = client.transport.call("queue/list", body).at("/queues/0");
    // An empty name would list all queues.
    return first.path("name").asText().equals(name) ? first : MissingNode.getInstance();
  }

  /** The fields with which a search continues after this step, or nothing at its end. */
  private static Optional<Map<String, Object>> positionAfter(JobFilter filter, JsonNode step) {
    if (filter.isFinished()) {
      String cursor = step.path("cursor").asText();
      return cursor.isEmpty() ? Optional.empty() : Optional.of(Wire.object("cursor", cursor));
    }
    long after = step.path("after").asLong();
    long upTo = step.path("up_to").asLong();
    return after < upTo
        ? Optional.of(Wire.object("after", after, "up_to", upTo))
        : Optional.empty();
  }

  byte[] awaitResult(long number, long wait) throws InterruptedException {
    return resultOf(number, awaitOutcome(number, wait));
  }

  static JobFailedException notFound(long number) {
    return new JobFailedException("NOT_FOUND", "job " + number + GONE);
  }

  private static byte[] resultOf(long number, JsonNode job) {
    String outcome =
        job.path("result_dropped").asBoolean() ? "RESULT_DROPPED" : job.path("outcome").asText();
    if (outcome.equals("DONE")) {
      return Wire.bytes(job.path("result"));
    }
    throw new JobFailedException(
        outcome,
        "job "
            + number
            + switch (outcome) {
              case "DEAD" -> " is dead: " + job.path("error").asText();
              case "CANCELLED" -> " was cancelled";
              case "RESULT_DROPPED" -> " is done, but its result was dropped";
              default -> GONE;
            });
  }

  private JsonNode awaitOutcome(long number, long wait) throws InterruptedException {
    long end = Time.now() + wait;
    do {
      long next = Math.max(Math.min(end - Time.now(), POLL), 0);
      try {
        Optional<JsonNode> finished = client.waits.run(number, next, it -> outcome(number, it));
        if (finished.isPresent()) {
          return finished.get();
        }
      } catch (UnavailableException e) {
        if (Time.isOverdue() || Time.now() >= end) {
          throw e;
        }
      }
    } while (Time.now() < end);
    throw new WaitTimeoutException("job " + number + " has not finished in time");
  }

  private Optional<JsonNode> outcome(long number, long wait) throws InterruptedException {
    long end = Time.now() + wait;
    Supplier<Map<String, Object>> body =
        () -> Wire.object("number", number, "wait_ms", Math.max(end - Time.now(), 0));
    JsonNode job =
        client.transport.call("queue/wait", body, Transport.Kind.of(wait), client.transport.closed);
    return Optional.of(job).filter(it -> !it.path("outcome").asText().equals("PENDING"));
  }
}
