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

/** A queue. Each job is delivered to one worker at a time, until it is completed. */
public final class JobQueue {

  private static final int FOUND_PER_CALL = 1000;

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
    return Receipt.numbersOf(putAllWithReceipts(jobs));
  }

  /** Like {@link #putAll(List)}, if the guard holds. */
  public List<Long> putAll(List<NewJob> jobs, Guard guard) throws InterruptedException {
    return Receipt.numbersOf(putAllWithReceipts(jobs, guard));
  }

  /** Like {@link #put(NewJob)}, and also tells whether another job had its key. */
  public Receipt putWithReceipt(NewJob job) throws InterruptedException {
    return putAllWithReceipts(List.of(job)).get(0);
  }

  /** Like {@link #putAll(List)}, and also tells which jobs were duplicates. */
  public List<Receipt> putAllWithReceipts(List<NewJob> jobs) throws InterruptedException {
    return enqueue(jobs, null);
  }

  /** Like {@link #putAllWithReceipts(List)}, if the guard holds. */
  public List<Receipt> putAllWithReceipts(List<NewJob> jobs, Guard guard)
      throws InterruptedException {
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

  /** Short for {@link JobRef#result()} of {@link #job}. */
  public byte[] result(long number) throws InterruptedException {
    return job(number).result();
  }

  /** Short for {@link JobRef#result(Duration)} of {@link #job}. */
  public byte[] result(long number, Duration wait) throws InterruptedException {
    return job(number).result(wait);
  }

  /** Short for {@link JobRef#cancel} of {@link #job}. */
  public boolean cancel(long number) throws InterruptedException {
    return job(number).cancel();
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
   * Enqueues the job at the times of a cron expression. Replaces the queue's schedule of this name,
   * so every process may call it at its start. If the job names a {@link NewJob#queue}, as that of
   * a task does, the schedule belongs to that queue.
   *
   * @param zone an IANA region such as {@code Asia/Tokyo}, or UTC. The cluster rejects other
   *     offsets, such as {@code +09:00} or {@code GMT+9}.
   * @throws ConclaveException with {@code NAME_IN_USE} if another queue has a schedule of this name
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

  /** Deletes a schedule if it is this queue's. The jobs that it has enqueued remain. */
  public void unschedule(String schedule) throws InterruptedException {
    client.transport.call(
        "queue/unschedule", Wire.object("name", schedule, "queue", nonEmptyName()));
  }

  /** Waits for up to {@code count} jobs. If it fails or is interrupted, it leaves none claimed. */
  List<Job> take(int count) throws InterruptedException {
    return JobSource.of(this).take(count, Time.FOREVER);
  }

  /** The cluster would take an empty name for any queue. */
  private String nonEmptyName() {
    if (name.isEmpty()) {
      throw new IllegalArgumentException("the queue's name is empty");
    }
    return name;
  }

  private List<Receipt> enqueue(List<NewJob> jobs, Guard guard) throws InterruptedException {
    // Of several jobs, the others would be enqueued by the time a duplicate is known.
    if (jobs.size() != 1 || !TaskKey.appliesTo(jobs.get(0))) {
      return send(jobs, guard);
    }
    var key = new TaskKey(this, jobs.get(0));
    key.checkBeforePut();
    List<Receipt> receipts = send(jobs, guard);
    key.checkAfterPut(receipts.get(0));
    return receipts;
  }

  private List<Receipt> send(List<NewJob> jobs, Guard guard) throws InterruptedException {
    return client.traces.put(
        jobs.stream().map(it -> it.encode(name)).toList(),
        traced -> {
          var body = Wire.object("jobs", traced, "guard", Guard.encode(guard));
          JsonNode response = client.session().ask("queue/put", body, Transport.Kind.ORDINARY);
          return Receipt.of(response);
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
}
