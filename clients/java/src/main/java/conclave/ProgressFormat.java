package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonProcessingException;
import java.util.Optional;

/** The JSON text of a job's progress. It is written and read like the result of a task. */
final class ProgressFormat {
  /** The cluster's limit. */
  private static final int BYTES_MAX = 1024;

  private ProgressFormat() {}

  /** Rejects what the cluster would, since that would fail the updates of other jobs too. */
  static String encode(Object value) {
    try {
      String json = TaskFormat.RESULT_WRITER.writeValueAsString(value);
      int bytes = json.getBytes(UTF_8).length;
      if (bytes > BYTES_MAX) {
        throw new IllegalArgumentException(
            "the progress has " + bytes + " bytes of JSON, and the limit is " + BYTES_MAX);
      }
      // A serializer can write raw text, and a string can have half of a surrogate pair.
      if (TaskFormat.RESULT_READER.readTree(json).isMissingNode()
          || !UTF_8.newEncoder().canEncode(json)) {
        throw new IllegalArgumentException("the progress is not valid JSON in UTF-8");
      }
      return json;
    } catch (JsonProcessingException e) {
      throw new IllegalArgumentException(
          "cannot encode the progress: " + e.getOriginalMessage(), e);
    }
  }

  /** Empty text stands for no progress. */
  static <T> Optional<T> decode(String json, Class<T> type) {
    if (json.isEmpty()) {
      return Optional.empty();
    }
    try {
      return Optional.ofNullable(TaskFormat.RESULT_READER.forType(type).readValue(json));
    } catch (JsonProcessingException e) {
      throw new IllegalArgumentException(
          "the progress does not fit " + type.getName() + ": " + e.getOriginalMessage(), e);
    }
  }
}
