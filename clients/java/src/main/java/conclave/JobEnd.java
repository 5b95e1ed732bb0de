package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.Map;
import java.util.Optional;
import java.util.function.Supplier;

/** How a job has ended. Its number reaches any queue, so only {@link JobRef} may ask for it. */
record JobEnd(long number, JsonNode response) {
  /** Below the time after which proxies end a silent request. */
  private static final long POLL = 45_000;

  /** Waits for so many milliseconds, through attempts and outages. */
  static JobEnd await(Client client, long number, long wait) throws InterruptedException {
    long end = Time.now() + wait;
    do {
      long next = Math.max(Math.min(end - Time.now(), POLL), 0);
      try {
        Optional<JobEnd> finished =
            client.waits.run(number, next, it -> ask(client.transport, number, it));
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

  static JobFailedException notFound(long number) {
    return failure(
        "NOT_FOUND", number, "is not in this queue, or is finished and was put without keepResult");
  }

  /** Throws {@link JobFailedException} unless the job is done. */
  void check() {
    String outcome = response.path("outcome").asText();
    switch (outcome) {
      case "DONE" -> {}
      case "DEAD" -> throw failure(outcome, number, "is dead: " + response.path("error").asText());
      case "CANCELLED" -> throw failure(outcome, number, "was cancelled");
      default -> throw notFound(number);
    }
  }

  byte[] result() {
    check();
    if (response.path("result_not_kept").asBoolean()) {
      throw failure(
          "RESULT_DROPPED",
          number,
          "is done, but its result was not kept; put it with keepResult, or call await() to wait"
              + " only for its end");
    } else if (response.path("result_dropped").asBoolean()) {
      throw failure("RESULT_DROPPED", number, "is done, but its result was dropped");
    }
    return Wire.bytes(response.path("result"));
  }

  private static Optional<JobEnd> ask(Transport transport, long number, long wait)
      throws InterruptedException {
    long end = Time.now() + wait;
    Supplier<Map<String, Object>> body =
        () -> Wire.object("number", number, "wait_ms", Math.max(end - Time.now(), 0));
    JsonNode response =
        transport.call("queue/wait", body, Transport.Kind.of(wait), transport.closed);
    boolean isPending = response.path("outcome").asText().equals("PENDING");
    return isPending ? Optional.empty() : Optional.of(new JobEnd(number, response));
  }

  private static JobFailedException failure(String reason, long number, String what) {
    return new JobFailedException(reason, "job " + number + " " + what);
  }
}
