package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.stream.IntStream;

/**
 * Adds the values of records' getters to a task's arguments, since workers in other languages may
 * need them. They only fill in what is missing or null, so no component is lost.
 */
final class Getters {

  private Getters() {}

  /** Changes {@code stored}. It adds no argument, since workers reject unknown ones. */
  static JsonNode fillArguments(JsonNode stored, JsonNode shown) {
    if (stored instanceof ObjectNode arguments) {
      arguments
          .properties()
          .forEach(it -> it.setValue(fill(it.getValue(), shown.get(it.getKey()))));
    }
    return stored;
  }

  private static JsonNode fill(JsonNode stored, JsonNode shown) {
    if (shown == null) {
      return stored;
    } else if (stored == null || stored.isNull()) {
      return shown;
    } else if (stored instanceof ObjectNode object) {
      shown
          .fieldNames()
          .forEachRemaining(it -> object.set(it, fill(object.get(it), shown.get(it))));
    } else if (stored instanceof ArrayNode array) {
      for (int i = 0; i < array.size(); i++) {
        // An accessor may have sorted or filtered the elements.
        if (agree(array.get(i), shown.path(i))) {
          array.set(i, fill(array.get(i), shown.get(i)));
        }
      }
    }
    return stored;
  }

  /** Whether all values that are stored are also shown, in the same places. */
  private static boolean agree(JsonNode stored, JsonNode shown) {
    if (stored.isValueNode()) {
      return stored.isNull() || stored.equals(shown);
    }
    return stored.isArray()
        ? IntStream.range(0, stored.size()).allMatch(i -> agree(stored.get(i), shown.path(i)))
        : stored.properties().stream()
            .allMatch(it -> agree(it.getValue(), shown.path(it.getKey())));
  }
}
