package conclave;

import com.fasterxml.jackson.core.JsonProcessingException;
import java.io.IOException;
import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import java.time.Duration;
import java.util.Objects;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;

/**
 * A function that runs as a job. Its arguments are the components of a record, and travel as JSON
 * like its result, so clients in other languages can enqueue and run it.
 *
 * <p>An argument may be missing only if it has {@code @JsonProperty(defaultValue = "JSON")}.
 */
public record Task<A extends Record, R>(
    String name, String queue, Class<A> argumentsType, Class<R> resultType) {
  /** The queues and names of the tasks that this program has warned about. */
  private static final Set<String> WARNED = ConcurrentHashMap.newKeySet();

  /** The name and the type of the arguments must not be null. */
  public Task {
    Objects.requireNonNull(name, "name");
    Objects.requireNonNull(argumentsType, "argumentsType");
  }

  /**
   * For the record of a task's arguments. Only components are then sent, and no getters. Arguments
   * that a Java worker would not get exactly are rejected instead of logged.
   */
  @Documented
  @Retention(RetentionPolicy.RUNTIME)
  @Target(ElementType.TYPE)
  public @interface Strict {}

  /** The code of a task. Its exceptions mean what those of a {@link Worker.Handler} do. */
  @FunctionalInterface
  public interface Body<A, R> {
    R run(A arguments, Job job) throws Exception;
  }

  /** A task with its code, for {@link Task#router}. */
  public static final class Route {
    private final String name;
    private final Body<TaskFormat.Call, Object> body;

    private Route(String name, Body<TaskFormat.Call, Object> body) {
      this.name = name;
      this.body = body;
    }
  }

  /**
   * The job of one call, to add options or to schedule it. Its result is kept for an hour.
   * Arguments that Java cannot decode or that would change, like a record in a component of type
   * Object, are only logged, once per task, since the worker may want just that JSON. So are the
   * getters of records.
   *
   * @throws IllegalArgumentException if the arguments cannot be encoded, or are {@link Strict} and
   *     would not arrive exactly
   */
  public NewJob job(A arguments) {
    TaskFormat.Encoded call = TaskFormat.encode(name, arguments, argumentsType);
    call.change().ifPresent(this::warnOnce);
    return NewJob.of(call.body()).queue(queue).keepResult(Duration.ofHours(1));
  }

  /** Enqueues one call exactly once, and returns the job's number. */
  public long enqueue(Client client, A arguments) throws InterruptedException {
    return client.queue(queue).put(job(arguments));
  }

  /**
   * Waits for the result, like {@link JobQueue#result(long)}. One that does not fit the type throws
   * a {@link ConclaveException} with the reason {@code INVALID_RESULT}. The job may be in any
   * queue, so check a number that comes from outside with {@link JobQueue#job} first.
   */
  public R result(Client client, long number) throws InterruptedException {
    return decodeResult(number, client.queue(queue).result(number));
  }

  /** Like the other {@code result}, but throws {@link WaitTimeoutException} after the wait. */
  public R result(Client client, long number, Duration wait) throws InterruptedException {
    return decodeResult(number, client.queue(queue).result(number, wait));
  }

  /** Pairs the task with its code. */
  public Route handle(Body<A, R> body) {
    Objects.requireNonNull(body, "body");
    return new Route(name, (call, job) -> body.run(TaskFormat.decode(call, argumentsType), job));
  }

  /**
   * A handler that runs these tasks. An unknown task or argument name fails the attempt, since a
   * newer worker may know it. With the default backoff, the retry waits for at least a minute. A
   * job that does not fit in any other way is dead at once. Its error says why.
   */
  public static Worker.Handler router(Route... routes) {
    var byName = new TreeMap<String, Route>();
    for (Route route : routes) {
      if (byName.put(route.name, route) != null) {
        throw new IllegalArgumentException("two tasks are named " + route.name);
      }
    }
    return job -> {
      TaskFormat.Call call = TaskFormat.parse(job.body());
      if (!byName.containsKey(call.task())) {
        throw new UnknownName(
            "unknown task " + call.task() + "; registered: " + String.join(", ", byName.keySet()));
      }
      setResult(job, byName.get(call.task()).body.run(call, job));
    };
  }

  private void warnOnce(String change) {
    if (WARNED.add(queue + "/" + name)) {
      Log.warn("the arguments of " + name + " are not exact (see @Task.Strict): " + change);
    }
  }

  /** The task has run, so a result that cannot be encoded must not make it run again. */
  private static void setResult(Job job, Object result) {
    try {
      job.setResult(TaskFormat.RESULT_WRITER.writeValueAsBytes(result));
    } catch (JsonProcessingException e) {
      Log.warn("the result of " + job + " is dropped: " + e.getMessage());
      job.dropResult();
    }
  }

  private R decodeResult(long number, byte[] result) {
    if (result.length == 0) {
      throw new JobFailedException(
          "RESULT_DROPPED", "job " + number + " is done, but has no result");
    }
    try {
      return TaskFormat.RESULT_READER.forType(resultType).readValue(result);
    } catch (IOException e) {
      var failure =
          new ConclaveException(
              "INVALID_RESULT", "the result of job " + number + " does not fit " + name);
      failure.initCause(e);
      throw failure;
    }
  }
}
