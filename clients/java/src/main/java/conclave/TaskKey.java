package conclave;

import java.util.List;

/**
 * A key is unique in its queue, and the cluster knows nothing of tasks. So it would drop the call
 * of one task as a duplicate of another task's job, or overwrite that job.
 */
final class TaskKey {
  private final JobQueue queue;
  private final String task, key;
  private final boolean replaces;

  TaskKey(JobQueue through, NewJob job) {
    queue = new JobQueue(through.client, (String) job.fields.getOrDefault("queue", through.name));
    task = job.task();
    key = (String) job.fields.get("key");
    replaces = job.fields.containsKey("replace");
  }

  static boolean appliesTo(NewJob job) {
    return job.task() != null && job.fields.containsKey("key");
  }

  void checkBeforePut() throws InterruptedException {
    if (replaces) {
      holders().forEach(this::check);
    }
  }

  void checkAfterPut(Receipt receipt) throws InterruptedException {
    if (receipt.isDuplicate() && !replaces) {
      queue.job(receipt.number()).show().map(FoundJob::new).ifPresent(this::check);
    }
  }

  private List<FoundJob> holders() throws InterruptedException {
    try {
      return queue.find(new JobFilter().key(key), Integer.MAX_VALUE);
    } catch (ConclaveException e) {
      if (!e.is("PERMISSION_DENIED")) {
        throw e;
      }
      return List.of();
    }
  }

  private void check(FoundJob holder) {
    if (!TaskFormat.mayCall(holder.body(), task)) {
      throw new ConclaveException(
          "INVALID_ARGUMENT",
          "task %s: the key %s belongs to job %d, which is no call of this task; give each task its own keys, such as %1$s/%2$s"
              .formatted(task, key, holder.number()));
    }
  }
}
