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
import java.util.Optional;
import java.util.TreeMap;
import java.util.function.Predicate;

/**
 * A function that runs as a job. Its arguments are the components of a record, and travel as JSON
 * like its result, so clients in other languages can enqueue and run it.
 *
 * <p>An argument may be missing only if it has {@code @JsonProperty(defaultValue = "JSON")}.
 *
 * <p>Arguments that a Java worker would not get exactly are rejected, and a result that would not
 * arrive exactly is dropped, unless the task is {@link #lenient}.
 */
public record Task<A extends Record, R>(
    String name, String queue, Class<A> argumentsType, Class<R> resultType, boolean isLenient) {

  /** The name and the type of the arguments must not be null. */
  public Task {
    Objects.requireNonNull(name, "name");
    Objects.requireNonNull(argumentsType, "argumentsType");
  }

  /** A task that is not {@link #lenient}. */
  public Task(String name, String queue, Class<A> argumentsType, Class<R> resultType) {
    this(name, queue, argumentsType, resultType, false);
  }

  /**
   * For the record of a task's arguments. Only components are then sent, without the getters of
   * nested records. They must arrive exactly, even if the task is {@link Task#lenient}.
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

    private final Body<TaskFormat.Call, Object> body;
    private final Task<?, ?> task;

    private Route(Task<?, ?> task, Body<TaskFormat.Call, Object> body) {
      this.task = task;
      this.body = body;
    }
  }

  /**
   * A copy that sends arguments and results as whatever JSON Jackson writes for them, even if Java
   * would read that as something else, or not at all. The other side may want just that JSON.
   */
  public Task<A, R> lenient() {
    return new Task<>(name, queue, argumentsType, resultType, true);
  }

  /**
   * The job of one call, to add options or to schedule it. Its result is kept for an hour.
   *
   * @throws IllegalArgumentException if the arguments cannot be encoded, or would not arrive
   *     exactly, like a record in a component of the type Object
   */
  public NewJob job(A arguments) {
    TaskFormat.Encoded call = TaskFormat.encode(name, arguments, argumentsType);
    boolean isMarked = argumentsType.isAnnotationPresent(Strict.class);
    if (call.change().isPresent() && (isMarked || !isLenient)) {
      throw new IllegalArgumentException(
          "the arguments of %s would not arrive exactly: %s; declare their exact types, or use task.lenient()%s"
              .formatted(name, call.change().get(), isMarked ? " without @Task.Strict" : ""));
    }
    return NewJob.of(call.body()).task(name).queue(queue).keepResult(Duration.ofHours(1));
  }

  /** Enqueues one call exactly once, and returns the job's number. */
  public long enqueue(Client client, A arguments) throws InterruptedException {
    return client.queue(queue).put(job(arguments));
  }

  /**
   * Waits for the result, like {@link JobRef#result()}. One that does not fit the type throws a
   * {@link ConclaveException} with the reason {@code INVALID_RESULT}. A job of another queue is
   * {@code NOT_FOUND}, and so is one whose body begins with the name of another task.
   */
  public R result(Client client, long number) throws InterruptedException {
    return awaitResult(client, number, Time.FOREVER);
  }

  /** Like the other {@code result}, but throws {@link WaitTimeoutException} after the wait. */
  public R result(Client client, long number, Duration wait) throws InterruptedException {
    return awaitResult(client, number, Time.millis(wait));
  }

  /** Pairs the task with its code. */
  public Route handle(Body<A, R> body) {
    Objects.requireNonNull(body, "body");
    return new Route(this, (call, job) -> body.run(TaskFormat.decode(call, argumentsType), job));
  }

  /**
   * A handler that runs these tasks. An unknown task or argument name fails the attempt, since a
   * newer worker may know it. With the default backoff, the retry waits for at least a minute. A
   * job that does not fit in any other way is dead at once. Its error says why.
   */
  public static Worker.Handler router(Route... routes) {
    var byName = new TreeMap<String, Route>();
    for (Route route : routes) {
      if (byName.put(route.task.name, route) != null) {
        throw new IllegalArgumentException("two tasks are named " + route.task.name);
      }
    }
    return job -> {
      TaskFormat.Call call = TaskFormat.parse(job.body());
      if (!byName.containsKey(call.task())) {
        throw new UnknownName(
            "unknown task " + call.task() + "; registered: " + String.join(", ", byName.keySet()));
      }
      Route route = byName.get(call.task());
      route.task.setResult(job, route.body.run(call, job));
    };
  }

  /** The task has run, so a result that cannot be sent must not make it run again. */
  private void setResult(Job job, Object result) {
    String problem;
    try {
      byte[] json = TaskFormat.RESULT_WRITER.writeValueAsBytes(result);
      Optional<String> change =
          isLenient ? Optional.empty() : TaskFormat.changeOfResult(result, json, resultType);
      if (change.isEmpty()) {
        job.setResult(json);
        return;
      }
      problem = change.get() + "; declare its exact type, or use task.lenient()";
    } catch (JsonProcessingException e) {
      problem = e.getMessage();
    }
    Log.warn("the result of " + job + " is dropped: " + problem);
    job.dropResult();
  }

  private R awaitResult(Client client, long number, long wait) throws InterruptedException {
    Predicate<byte[]> isOwn = start -> TaskFormat.mayCall(start, name);
    byte[] result = client.queue(queue).job(number).awaitEnd(wait, isOwn).result();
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
