package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;

/** A valid W3C trace context, which jobs carry in their headers, or {@link #NONE}. */
record TraceContext(String parent, String state) {
  static final TraceContext NONE = new TraceContext("", "");

  private static final String PARENT = "traceparent", STATE = "tracestate";

  /** The cluster's limit for the names and values of a job's headers. */
  private static final int HEADER_BYTES_MAX = 16 << 10;

  /** Its limit for the jobs of a request, less room for a result, which it would otherwise drop. */
  private static final int TRACED_BYTES_MAX = (1280 - 64 - 8) << 10;

  /** Neither ID may be zero, and only versions after 00 may have more fields. */
  private static final Pattern FORMAT =
      Pattern.compile(
          "(?!ff|00.{54})[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}"
              + "(-[ -~]*)?");

  /** A call that enqueues encoded jobs. */
  interface Sender<T> {
    T send(List<Map<String, Object>> jobs) throws InterruptedException;
  }

  static TraceContext of(Map<String, String> headers, TraceContext otherwise) {
    String parent = headers.get(PARENT);
    return parent != null && FORMAT.matcher(parent).matches()
        ? new TraceContext(parent, headers.getOrDefault(STATE, ""))
        : otherwise;
  }

  @SuppressWarnings("unchecked")
  static Map<String, String> headersOf(Map<String, Object> job) {
    return (Map<String, String>) job.getOrDefault("headers", Map.of());
  }

  /** Sends jobs with this context, or without it if they would be too large. */
  <T> T send(List<Map<String, Object>> jobs, Sender<T> sender) throws InterruptedException {
    if (!parent.isEmpty() && !jobs.isEmpty()) {
      var traced = jobs.stream().map(it -> Wire.with(it, "headers", addTo(headersOf(it)))).toList();
      try {
        if (traced.stream().mapToLong(TraceContext::size).sum() <= TRACED_BYTES_MAX) {
          return sender.send(traced);
        }
      } catch (ConclaveException e) {
        // A member or a proxy may have a lower limit.
        if (!e.is("REQUEST_TOO_LARGE") || e.mayHaveApplied) {
          throw e;
        }
      }
    }
    return sender.send(jobs);
  }

  /** A job's own headers with as much of the context as fits. */
  private Map<String, String> addTo(Map<String, String> own) {
    long room = HEADER_BYTES_MAX - bytes(PARENT, parent);
    room -= own.entrySet().stream().mapToLong(it -> bytes(it.getKey(), it.getValue())).sum();
    if (own.containsKey(PARENT) || room < 0) {
      return own;
    }
    var headers = new HashMap<>(own);
    headers.put(PARENT, parent);
    if (!state.isEmpty() && bytes(STATE, state) <= room) {
      headers.putIfAbsent(STATE, state);
    }
    return headers;
  }

  /** At least the size of the job as protobuf, which the cluster limits. */
  private static long size(Map<String, Object> job) {
    int overhead = 8 * headersOf(job).size();
    return ((byte[]) job.get("body")).length
        + Wire.encode(Wire.with(job, "body", "")).length
        + overhead;
  }

  private static long bytes(String name, String value) {
    return name.getBytes(UTF_8).length + value.getBytes(UTF_8).length;
  }
}
