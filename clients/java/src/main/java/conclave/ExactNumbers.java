package conclave;

import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.DecimalNode;
import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.IOException;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.util.Map;
import java.util.TreeMap;

/**
 * Keeps what JSON's usual readers lose of a number: its trailing zeros, the sign of zero, and its
 * class where the declared type, such as {@code Object}, does not tell it.
 */
final class ExactNumbers {
  private static final JsonNodeFactory NODES = JsonNodeFactory.instance;

  private ExactNumbers() {}

  /** The classes of the numbers in a parser's tokens, by their JSON pointers. */
  static Map<String, String> classesOf(JsonParser tokens) throws IOException {
    var classes = new TreeMap<String, String>();
    while (tokens.nextToken() != null) {
      if (tokens.currentToken().isNumeric() && !(tokens.getNumberValue() instanceof Integer)) {
        classes.put(pointer(tokens), tokens.getNumberValue().getClass().getSimpleName());
      }
    }
    return classes;
  }

  /** Reads the value at the parser's current token, given what {@link #classesOf} has returned. */
  static JsonNode read(JsonParser json, JsonNode classes) throws IOException {
    if (json.hasToken(JsonToken.START_OBJECT)) {
      ObjectNode object = NODES.objectNode();
      for (String name; (name = json.nextFieldName()) != null; ) {
        json.nextToken();
        object.set(name, read(json, classes));
      }
      return object;
    } else if (json.hasToken(JsonToken.START_ARRAY)) {
      var array = NODES.arrayNode();
      while (json.nextToken() != JsonToken.END_ARRAY) {
        array.add(read(json, classes));
      }
      return array;
    }
    String text = json.getText();
    return switch (classes.isEmpty() ? "" : classes.path(pointer(json)).asText()) {
      case "Short" -> NODES.numberNode(Short.parseShort(text));
      case "Long" -> NODES.numberNode(Long.parseLong(text));
      case "BigInteger" -> NODES.numberNode(new BigInteger(text));
      case "Float" -> NODES.numberNode(Float.parseFloat(text));
      case "Double" -> NODES.numberNode(Double.parseDouble(text));
      case "BigDecimal" -> new DecimalNode(new BigDecimal(text));
      default -> readScalar(json);
    };
  }

  private static JsonNode readScalar(JsonParser json) throws IOException {
    return switch (json.currentToken()) {
      case VALUE_STRING -> NODES.textNode(json.getText());
      case VALUE_TRUE, VALUE_FALSE -> NODES.booleanNode(json.getBooleanValue());
      case VALUE_NUMBER_FLOAT ->
          json.getText().matches("-0\\.0+")
              ? NODES.numberNode(-0.0)
              : new DecimalNode(json.getDecimalValue());
      case VALUE_NUMBER_INT ->
          switch (json.getNumberType()) {
            case INT -> NODES.numberNode(json.getIntValue());
            case LONG -> NODES.numberNode(json.getLongValue());
            default -> NODES.numberNode(json.getBigIntegerValue());
          };
      default -> NODES.nullNode();
    };
  }

  private static String pointer(JsonParser json) {
    return json.getParsingContext().pathAsPointer().toString();
  }
}
