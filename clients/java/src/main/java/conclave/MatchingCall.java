package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;

/**
 * A cancel or a redrive by filter, which may take any time and reports its progress. It is not
 * repeated after an unknown outcome, since its counts would be wrong.
 */
final class MatchingCall {
  private final Transport transport;
  private final String method;
  private final Map<String, Object> body;
  private final Set<Long> skipped = new TreeSet<>();
  private long changed;
  private volatile boolean hasBegun;
  private volatile long heard;

  private MatchingCall(JobQueue queue, String method, JobFilter filter) {
    this.method = method;
    transport = queue.client.transport;
    body = Wire.object("search", Wire.with(filter.fields, "queue", queue.name));
  }

  /** Returns once the member has dealt with all matches. */
  static MatchingCall run(JobQueue queue, String method, JobFilter filter)
      throws InterruptedException {
    if (filter.fields.isEmpty()) {
      throw new IllegalArgumentException("the filter has no condition");
    } else if (filter.isFinished()) {
      throw new IllegalArgumentException("finished jobs cannot be cancelled or redriven");
    }
    var call = new MatchingCall(queue, method, filter);
    call.send();
    return call;
  }

  synchronized long changed() {
    return changed;
  }

  synchronized List<Long> skipped() {
    return List.copyOf(skipped);
  }

  private void send() throws InterruptedException {
    long end = Time.now() + transport.timeout;
    // The probe leaves a hung member, which would make the outcome unknown.
    for (int failures = 0; Time.within(end - Time.now(), transport::isReachable); failures++) {
      if (transport.closed.isDone()) {
        throw Transport.closedError();
      }
      try {
        attempt();
        return;
      } catch (ConclaveException e) {
        e.mayHaveApplied |= hasBegun;
        if (e.is("INTERRUPTED")) {
          throw interruption();
        } else if (e.mayHaveApplied || !(e instanceof UnavailableException)) {
          throw e;
        }
      }
      Time.backOff(failures, transport.closed);
    }
    throw transport.overdue(false);
  }

  private void attempt() throws InterruptedException {
    var over = new CompletableFuture<Void>();
    heard = Time.now();
    Background.eachSecond(() -> endIfSilent(over), over);
    try {
      var end = CompletableFuture.anyOf(over, transport.closed);
      JsonNode last =
          transport.attempt(transport.route(), method, body, Time.FOREVER, end, this::onLine);
      if (!last.at("/result/done").asBoolean()) {
        throw new UnavailableException("", "the response to " + method + " ended early", true);
      }
    } finally {
      over.complete(null);
    }
  }

  private void endIfSilent(CompletableFuture<Void> over) {
    if (Time.now() - heard >= Math.max(transport.timeout, Transport.ATTEMPT_TIMEOUT)) {
      over.complete(null);
    }
  }

  private ConclaveException interruption() {
    var error = transport.closed.isDone() ? Transport.closedError() : transport.overdue(true);
    error.mayHaveApplied = true;
    return error;
  }

  private synchronized void onLine(String line) {
    JsonNode progress = Wire.decode(line).path("result");
    heard = Time.now();
    hasBegun |= progress.isObject();
    changed += progress.path("numbers").size();
    skipped.addAll(Wire.longs(progress.path("skipped")));
  }
}
