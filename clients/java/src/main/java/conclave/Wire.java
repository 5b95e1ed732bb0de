package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.MissingNode;
import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.CodingErrorAction;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Base64;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/** The JSON of requests, responses and errors. */
final class Wire {
  /** The header that asks for a session's recent events in the response to its renewal. */
  static final String RENEWAL_EVENTS = "conclave-renewal-events";

  private static final ObjectMapper JSON = new ObjectMapper();
  private static final int DEADLINE_EXCEEDED = 4,
      INTERNAL = 13,
      UNAVAILABLE = 14,
      UNAUTHENTICATED = 16;

  private Wire() {}

  static boolean isRenewal(String url) {
    return url.endsWith("/session/renew");
  }

  /** An object of alternating names and values. Null values are left out. */
  static Map<String, Object> object(Object... fields) {
    return with(Map.of(), fields);
  }

  static Map<String, Object> with(Map<String, Object> base, Object... fields) {
    var object = new LinkedHashMap<>(base);
    for (int i = 0; i < fields.length; i += 2) {
      Object value = fields[i + 1];
      object.compute((String) fields[i], (name, old) -> value);
    }
    return object;
  }

  static byte[] encode(Map<String, Object> object) {
    try {
      return JSON.writeValueAsBytes(object);
    } catch (JsonProcessingException e) {
      throw new IllegalArgumentException(e);
    }
  }

  /** Text that is not JSON has no fields. */
  static JsonNode decode(String text) {
    try {
      return JSON.readTree(text);
    } catch (JsonProcessingException e) {
      return MissingNode.getInstance();
    }
  }

  static byte[] bytes(JsonNode base64) {
    return Base64.getDecoder().decode(base64.asText());
  }

  /** A time in Unix milliseconds, where 0 means none. */
  static Optional<Instant> instant(JsonNode millis) {
    return Optional.of(millis.asLong()).filter(it -> it != 0).map(Instant::ofEpochMilli);
  }

  /** An optional number of milliseconds. */
  static Optional<Duration> duration(JsonNode millis) {
    return millis.isMissingNode()
        ? Optional.empty()
        : Optional.of(Duration.ofMillis(millis.asLong()));
  }

  static Map<String, String> strings(JsonNode object) {
    var strings = new HashMap<String, String>();
    // Spring Boot 3.0 has a Jackson without `properties`.
    object.fieldNames().forEachRemaining(it -> strings.put(it, object.get(it).asText()));
    return strings;
  }

  static List<Long> longs(JsonNode array) {
    var longs = new ArrayList<Long>();
    array.forEach(it -> longs.add(it.asLong()));
    return longs;
  }

  /** As much of the text as fits in so many bytes of UTF-8. Lone surrogates are replaced. */
  static String cut(String text, int bytes) {
    var encoded = ByteBuffer.allocate(bytes);
    var encoder = UTF_8.newEncoder().onMalformedInput(CodingErrorAction.REPLACE);
    encoder.encode(CharBuffer.wrap(text), encoded, true);
    return new String(encoded.array(), 0, encoded.position(), UTF_8);
  }

  /** Makes what an unknown peer sent fit for one line of a log or a terminal. */
  static String printable(String text) {
    return text.replaceAll("\\s+", " ").replaceAll("\\p{Cc}", "?");
  }

  /** The body of a successful response. Throws the error of any other. */
  static JsonNode read(Server server, Response response) {
    JsonNode body = decode(response.body());
    JsonNode error = body.path("error").isObject() ? body.get("error") : body;
    if (Response.isSuccess(response.status()) && body.isObject() && error == body) {
      return body;
    }
    int code = error.path("code").asInt();
    // Some proxies also respond in JSON, but not with a gRPC code.
    if (code < 1 || code > UNAUTHENTICATED || !error.has("message")) {
      throw Diagnosis.ofResponse(server, response);
    }
    var failure = serverError(code, error.path("reason").asText(), error.get("message").asText());
    failure.mayHaveApplied = error.path("may_have_applied").asBoolean(failure.mayHaveApplied);
    failure.metadata.putAll(strings(error.path("metadata")));
    throw failure;
  }

  /** The error for a server that lacks a method, or a field of a request or a response. */
  static ConclaveException tooOld(String detail) {
    return new ConclaveException(
        "UPGRADE_UNFINISHED",
        "the cluster is too old for this call; upgrade all servers to Conclave 0.2.0 or later ("
            + detail
            + ")");
  }

  private static ConclaveException serverError(int code, String reason, String message) {
    if (reason.startsWith("SESSION_")) {
      return new SessionLostException(reason, message);
    } else if (reason.equals("UNKNOWN_METHOD")
        || reason.equals("UPGRADE_UNFINISHED")
        || reason.equals("INVALID_ARGUMENT") && message.contains("unrecognized field")) {
      return tooOld(message);
    }
    return switch (reason) {
      case "NOT_HOLDER" -> new LockLostException(message);
      case "WAIT_TIMED_OUT" -> new ConclaveException(reason, message);
      case "OVERLOADED", "TOO_MANY_REQUESTS" -> new UnavailableException(reason, message, false);
      default ->
          code == DEADLINE_EXCEEDED || code == INTERNAL || code == UNAVAILABLE
              ? new UnavailableException(reason, message, true)
              : new ConclaveException(reason, message);
    };
  }
}
