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
 * What the JSON that all languages share cannot say about a Java value: the class of a number whose
 * declared type does not tell it, as in {@code Long}, or a time's region, as in {@code
 * [Asia/Tokyo]}. A hint's key is the JSON pointer of its value.
 */
final class Hints {
  private static final JsonNodeFactory NODES = JsonNodeFactory.instance;

  private Hints() {}

  /** What the tokens of a value have, and those of its decoded copy lack. */
  static Map<String, String> between(JsonParser sent, JsonParser copy) throws IOException {
    var hints = new TreeMap<String, String>();
    while (sent.nextToken() != null && copy.nextToken() != null) {
      String number = numberClass(sent), copiedNumber = numberClass(copy);
      // Bytes have no text.
      String text = String.valueOf(sent.getText()), copiedText = String.valueOf(copy.getText());
      // Without a hint, the copy of a NaN is a string.
      boolean isSameValue = !copiedNumber.isEmpty() || text.equals(copiedText);
      if (!number.isEmpty() && isSameValue && !number.equals(copiedNumber)) {
        hints.put(key(copy), number);
      } else if (text.startsWith(copiedText + "[")) {
        hints.put(key(copy), text.substring(copiedText.length()));
      }
    }
    return hints;
  }

  /** Reads the value at the parser's current token. Numbers keep their trailing zeros and sign. */
  static JsonNode read(JsonParser json, JsonNode hints) throws IOException {
    if (json.hasToken(JsonToken.START_OBJECT)) {
      ObjectNode object = NODES.objectNode();
      while (json.nextToken() == JsonToken.FIELD_NAME) {
        String name = readText(json, hints);
        json.nextToken();
        object.set(name, read(json, hints));
      }
      return object;
    } else if (json.hasToken(JsonToken.START_ARRAY)) {
      var array = NODES.arrayNode();
      while (json.nextToken() != JsonToken.END_ARRAY) {
        array.add(read(json, hints));
      }
      return array;
    }
    String text = json.getText();
    try {
      return switch (hint(json, hints)) {
        case "Short" -> NODES.numberNode(Short.parseShort(text));
        case "Long" -> NODES.numberNode(Long.parseLong(text));
        case "BigInteger" -> NODES.numberNode(new BigInteger(text));
        case "Float" -> NODES.numberNode(Float.parseFloat(text));
        case "Double" -> NODES.numberNode(Double.parseDouble(text));
        case "BigDecimal" -> new DecimalNode(new BigDecimal(text));
        default -> readScalar(json, hints);
      };
    } catch (NumberFormatException e) {
      // An operator may have edited the arguments.
      return readScalar(json, hints);
    }
  }

  private static JsonNode readScalar(JsonParser json, JsonNode hints) throws IOException {
    return switch (json.currentToken()) {
      case VALUE_STRING -> NODES.textNode(readText(json, hints));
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

  private static String readText(JsonParser json, JsonNode hints) throws IOException {
    String hint = hint(json, hints);
    return hint.startsWith("[") ? json.getText() + hint : json.getText();
  }

  private static String numberClass(JsonParser json) throws IOException {
    return json.currentToken().isNumeric() ? json.getNumberValue().getClass().getSimpleName() : "";
  }

  private static String hint(JsonParser json, JsonNode hints) {
    return hints.isEmpty() ? "" : hints.path(key(json)).asText();
  }

  /** That of a field's name ends with a tilde, which no pointer does. */
  private static String key(JsonParser json) {
    String pointer = json.getParsingContext().pathAsPointer().toString();
    return json.hasToken(JsonToken.FIELD_NAME) ? pointer + "~" : pointer;
  }
}
