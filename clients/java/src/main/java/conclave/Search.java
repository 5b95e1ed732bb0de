package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Set;

/** One use of a filter: finds the jobs of a queue, or cancels or redrives all matches. */
final class Search {
  private static final int PER_CALL = 1000;

  private final JobQueue queue;
  private final Transport transport;
  private final JobFilter filter;
  private long after;
  private long upTo;
  private boolean isOver;
  private boolean hasWritten;

  Search(JobQueue queue, JobFilter filter) {
    this.queue = queue;
    this.filter = filter;
    transport = queue.client.transport;
  }

  List<FoundJob> find(int limit) throws InterruptedException {
    if (limit < 1) {
      throw new IllegalArgumentException("the limit must be positive");
    }
    var jobs = new ArrayList<FoundJob>();
    while (!isOver && jobs.size() < limit) {
      jobs.addAll(step("limit", Math.min(limit - jobs.size(), PER_CALL)));
    }
    return jobs;
  }

  long cancel() throws InterruptedException {
    requireCondition();
    var numbers = new ArrayList<Long>();
    // Deleting during the search would start the matches that wait behind the deleted ones.
    while (!isOver) {
      for (FoundJob job : step("body_bytes_max", 1)) {
        FoundJob.Status status = job.status();
        if (status != FoundJob.Status.DONE && status != FoundJob.Status.CANCELLED) {
          numbers.add(job.number());
        }
      }
    }
    if (numbers.size() > PER_CALL) {
      sortByRank(numbers);
    }
    long count = 0;
    for (List<Long> part : parts(numbers)) {
      count += remove(part).size();
    }
    return count;
  }

  Redriven redrive() throws InterruptedException {
    requireCondition();
    long count = 0;
    var skipped = new ArrayList<Long>();
    while (!isOver) {
      List<Long> numbers =
          step("dead_only", true, "body_bytes_max", 1).stream().map(FoundJob::number).toList();
      if (!numbers.isEmpty()) {
        Set<Long> requeued = Set.copyOf(changeDead("queue/reschedule", numbers));
        count += requeued.size();
        numbers.stream().filter(it -> !requeued.contains(it)).forEach(skipped::add);
      }
    }
    return new Redriven(count, List.copyOf(skipped));
  }

  private void requireCondition() {
    if (filter.fields.isEmpty()) {
      throw new IllegalArgumentException("the filter has no condition");
    }
  }

  /** The next matches, oldest first: at most 1,000, and perhaps none. */
  private List<FoundJob> step(Object... fields) throws InterruptedException {
    var body = Wire.with(filter.fields, "queue", queue.name, "after", after, "up_to", upTo);
    JsonNode found = call(() -> transport.call("queue/find", Wire.with(body, fields)));
    after = found.path("after").asLong();
    upTo = found.path("up_to").asLong();
    isOver = after >= upTo;
    var jobs = new ArrayList<FoundJob>();
    found.path("jobs").forEach(it -> jobs.add(new FoundJob(it)));
    return jobs;
  }

  /** Sorts jobs so that each is deleted no later than those that hold it back. */
  private void sortByRank(List<Long> numbers) throws InterruptedException {
    var ranks = new HashMap<Long, Long>();
    for (List<Long> part : parts(numbers)) {
      var body = Wire.object("numbers", part);
      JsonNode ranked = call(() -> transport.call("queue/rank", body)).path("ranks");
      for (int i = 0; i < part.size(); i++) {
        ranks.put(part.get(i), ranked.get(i).asLong());
      }
    }
    numbers.sort(Comparator.comparingLong(ranks::get));
  }

  private List<Long> remove(List<Long> numbers) throws InterruptedException {
    if (!filter.fields.containsKey("dead_only")) {
      return change(() -> transport.call("queue/cancel", Wire.object("numbers", numbers)));
    }
    // Even without the flag, a delete spares a redriven job that runs, which a cancel would stop.
    return changeDead("queue/delete", numbers);
  }

  /** Spares the jobs that are no longer dead, if the cluster can. */
  private List<Long> changeDead(String method, List<Long> numbers) throws InterruptedException {
    var body = Wire.object("numbers", numbers, "dead_only", true);
    return change(() -> transport.callPreferring("dead_only", method, body));
  }

  /** Returns the jobs that were changed. */
  private List<Long> change(Client.Calls<JsonNode> write) throws InterruptedException {
    JsonNode changed = call(write).path("numbers");
    hasWritten = true;
    return Wire.longs(changed);
  }

  private JsonNode call(Client.Calls<JsonNode> call) throws InterruptedException {
    try {
      return call.run();
    } catch (ConclaveException e) {
      ConclaveException failure = e.is("UNKNOWN_METHOD") ? Wire.tooOld(e.getMessage()) : e;
      failure.mayHaveApplied |= hasWritten;
      throw failure;
    }
  }

  private static List<List<Long>> parts(List<Long> numbers) {
    var parts = new ArrayList<List<Long>>();
    for (int start = 0; start < numbers.size(); start += PER_CALL) {
      parts.add(numbers.subList(start, Math.min(start + PER_CALL, numbers.size())));
    }
    return parts;
  }
}
