package conclave;

import com.fasterxml.jackson.annotation.JsonAutoDetect.Visibility;
import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.MapperFeature;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.ObjectReader;
import com.fasterxml.jackson.databind.ObjectWriter;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.cfg.CoercionAction;
import com.fasterxml.jackson.databind.cfg.CoercionInputShape;
import com.fasterxml.jackson.databind.cfg.JsonNodeFeature;
import com.fasterxml.jackson.databind.introspect.AnnotatedClass;
import com.fasterxml.jackson.databind.introspect.BeanPropertyDefinition;
import com.fasterxml.jackson.databind.introspect.JacksonAnnotationIntrospector;
import com.fasterxml.jackson.databind.introspect.VisibilityChecker;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.databind.node.MissingNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.fasterxml.jackson.databind.type.LogicalType;
import com.fasterxml.jackson.databind.util.TokenBuffer;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.stream.Stream;

/** The JSON of a task's job and of its result; see docs/guides/tasks.md. */
final class TaskFormat {
  /** A result shows all of its getters, for readers in other languages. */
  static final ObjectWriter RESULT_WRITER =
      builder(new JacksonAnnotationIntrospector()).build().writer();

  private static final ObjectMapper ARGUMENTS =
      builder(new Components())
          .addModule(new SimpleModule().addAbstractTypeMapping(Set.class, LinkedHashSet.class))
          .disable(DeserializationFeature.ADJUST_DATES_TO_CONTEXT_TIME_ZONE)
          .build();

  static final ObjectReader RESULT_READER =
      ARGUMENTS.reader().with(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS);

  /** The key of the {@link Hints}, which workers in other languages ignore. */
  private static final String HINTS = "java_hints";

  /** The cluster's limit. */
  private static final int BODY_BYTES_MAX = 1 << 20;

  /** A job's body. */
  record Call(String task, JsonNode arguments) {}

  /** A job's body, and how the arguments may change on their way to a worker. */
  record Encoded(byte[] body, Optional<String> change) {}

  private TaskFormat() {}

  /** See {@link Task#job}. Null stands for no arguments. */
  static Encoded encode(String task, Object arguments, Class<?> type) {
    var call = Wire.object("task", task, "args", arguments);
    try {
      Encoded components = encodeComponents(call, type);
      return type.isAnnotationPresent(Task.Strict.class)
          ? components
          : withGetters(call, components, type);
    } catch (JsonProcessingException e) {
      throw new IllegalArgumentException(
          "cannot encode the arguments of " + task + ": " + e.getOriginalMessage(), e);
    }
  }

  /** How a result would differ for a caller in Java. Without a type, there is no such caller. */
  static Optional<String> changeOfResult(Object result, byte[] json, Class<?> type) {
    try {
      return type == null || result == null
          ? Optional.empty()
          : Sameness.ofResult(ARGUMENTS, result, RESULT_READER.forType(type).readValue(json));
    } catch (IOException | RuntimeException e) {
      return Optional.of("a Java caller could not decode it: " + e.getMessage());
    }
  }

  /** The task that the start of a body names, if it does. */
  static Optional<String> nameIn(byte[] start) {
    try (JsonParser json = ARGUMENTS.createParser(start)) {
      json.nextToken();
      for (String field; (field = json.nextFieldName()) != null; json.skipChildren()) {
        if (json.nextToken() == JsonToken.VALUE_STRING && field.equals("task")) {
          return Optional.of(json.getText());
        }
      }
      return Optional.empty();
    } catch (IOException cutShort) {
      return Optional.empty();
    }
  }

  /** Whether a body with this start may be a call of this task. */
  static boolean mayCall(byte[] start, String task) {
    return nameIn(start).orElse(task).equals(task);
  }

  /** Adds hints to the call if they help and fit. */
  private static Encoded encodeComponents(Map<String, Object> call, Class<?> type)
      throws JsonProcessingException {
    Object arguments = call.get("args");
    byte[] plain = ARGUMENTS.writeValueAsBytes(call);
    try {
      Object copy = decode(parse(plain), type);
      Optional<String> change =
          arguments == null ? Optional.empty() : Sameness.ofArguments(ARGUMENTS, arguments, copy);
      var hints = change.isEmpty() ? Map.of() : Hints.between(tokens(arguments), tokens(copy));
      if (!hints.isEmpty()) {
        byte[] hinted = ARGUMENTS.writeValueAsBytes(Wire.with(call, HINTS, hints));
        if (hinted.length <= BODY_BYTES_MAX) {
          change = Sameness.ofArguments(ARGUMENTS, arguments, decode(parse(hinted), type));
          call.put(HINTS, hints);
          return new Encoded(hinted, change);
        }
      }
      return new Encoded(plain, change);
    } catch (IOException | RuntimeException e) {
      return new Encoded(
          plain, Optional.of("a Java worker could not decode them: " + e.getMessage()));
    }
  }

  /** Leaves the {@link Getters} out if one of them fails, is too large, or has the wrong type. */
  private static Encoded withGetters(Map<String, Object> call, Encoded components, Class<?> type) {
    try {
      if (Arrays.equals(RESULT_WRITER.writeValueAsBytes(call), components.body)) {
        return components;
      }
      JsonNode stored = tree(ARGUMENTS.writer(), call.get("args"));
      JsonNode shown = tree(RESULT_WRITER, call.get("args"));
      if (stored.equals(shown)) {
        return components;
      }
      byte[] body =
          ARGUMENTS.writeValueAsBytes(
              Wire.with(call, "args", Getters.fillArguments(stored, shown)));
      if (body.length > BODY_BYTES_MAX) {
        return components;
      }
      // A getter may have filled in a component that is null.
      return new Encoded(
          body,
          components.change.or(
              () -> Sameness.ofArguments(ARGUMENTS, call.get("args"), decode(parse(body), type))));
    } catch (IOException | RuntimeException e) {
      return components;
    }
  }

  /** Writing it gives the same JSON as the writer does. */
  private static JsonNode tree(ObjectWriter writer, Object value) throws IOException {
    var tokens = new TokenBuffer(ARGUMENTS, false);
    writer.writeValue(tokens, value);
    return ARGUMENTS
        .reader()
        .without(JsonNodeFeature.STRIP_TRAILING_BIGDECIMAL_ZEROES)
        .readTree(tokens.asParser());
  }

  static Call parse(byte[] body) {
    try {
      JsonNode call = read(body, MissingNode.getInstance());
      if (!call.path("task").isTextual()) {
        throw new Permanent(
            "the body is not a task: it must be a JSON object with the string \"task\"");
      }
      JsonNode arguments = (call.has(HINTS) ? read(body, call.get(HINTS)) : call).path("args");
      boolean isAbsent = arguments.isMissingNode() || arguments.isNull();
      return new Call(
          call.get("task").asText(), isAbsent ? ARGUMENTS.createObjectNode() : arguments);
    } catch (IOException | NumberFormatException e) {
      throw new Permanent("the body is not a task, since it is not JSON: " + e.getMessage());
    }
  }

  static <A> A decode(Call call, Class<A> type) {
    String task = "task " + call.task;
    if (!(call.arguments instanceof ObjectNode arguments)) {
      throw new Permanent(task + ": args is not an object");
    }
    JavaType record = ARGUMENTS.constructType(type);
    BeanDescription read = ARGUMENTS.getDeserializationConfig().introspect(record);
    var unknown = new TreeSet<String>();
    arguments.fieldNames().forEachRemaining(unknown::add);
    var missing = new ArrayList<String>();
    try {
      for (BeanPropertyDefinition it : read.findProperties()) {
        if (it.hasConstructorParameter() && !unknown.remove(it.getName())) {
          if (it.getMetadata().hasDefaultValue()) {
            arguments.set(it.getName(), RESULT_READER.readTree(it.getMetadata().getDefaultValue()));
          } else if (!isOmittable(record, it.getName())) {
            missing.add(it.getName());
          }
        }
      }
      if (!unknown.isEmpty()) {
        // An annotation can make a record write more than its components.
        written(record).findProperties().forEach(it -> unknown.remove(it.getName()));
      }
      // In this order, since an argument that a newer release has renamed is both.
      if (!unknown.isEmpty()) {
        throw new UnknownName(task + ": unknown argument " + String.join(", ", unknown));
      } else if (!missing.isEmpty()) {
        throw new Permanent(task + ": missing argument " + missing.get(0));
      }
      return ARGUMENTS.treeToValue(arguments, type);
    } catch (JsonProcessingException e) {
      throw new Permanent(task + ": invalid arguments: " + e.getMessage());
    }
  }

  /** Whether the record itself leaves it out, always or at times. */
  private static boolean isOmittable(JavaType record, String name) {
    if (Stream.of(record.getRawClass().getRecordComponents())
        .anyMatch(
            it ->
                it.getName().equals(name)
                    && it.getAccessor().isAnnotationPresent(JsonIgnore.class))) {
      return true;
    }
    BeanDescription written = written(record);
    JsonInclude.Value rule = written.findPropertyInclusion(JsonInclude.Value.empty());
    return written.findProperties().stream()
        .filter(it -> it.getName().equals(name) && it.couldSerialize())
        .map(it -> rule.withOverrides(it.findInclusion()).getValueInclusion())
        .anyMatch(it -> it != JsonInclude.Include.ALWAYS && it != JsonInclude.Include.USE_DEFAULTS);
  }

  private static BeanDescription written(JavaType record) {
    return ARGUMENTS.getSerializationConfig().introspect(record);
  }

  /** Unlike JSON, they have the classes of numbers and the regions of times. */
  private static JsonParser tokens(Object arguments) throws IOException {
    var tokens = new TokenBuffer(ARGUMENTS, false);
    ARGUMENTS
        .writer(SerializationFeature.WRITE_DATES_WITH_ZONE_ID)
        .writeValue(tokens, Map.of("args", arguments));
    return tokens.asParser();
  }

  private static JsonNode read(byte[] body, JsonNode hints) throws IOException {
    try (JsonParser json = ARGUMENTS.createParser(body)) {
      if (json.nextToken() == null) {
        return MissingNode.getInstance();
      }
      JsonNode value = Hints.read(json, hints);
      if (json.nextToken() != null) {
        throw new IOException("it continues after the first value");
      }
      return value;
    }
  }

  private static JsonMapper.Builder builder(JacksonAnnotationIntrospector annotations) {
    // In this order, since modules add to the introspector.
    return JsonMapper.builder()
        .annotationIntrospector(annotations)
        .addModules(modules())
        .enable(
            DeserializationFeature.FAIL_ON_NULL_FOR_PRIMITIVES,
            DeserializationFeature.FAIL_ON_TRAILING_TOKENS,
            DeserializationFeature.FAIL_ON_NUMBERS_FOR_ENUMS)
        .disable(
            DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES,
            DeserializationFeature.ACCEPT_FLOAT_AS_INT)
        .disable(
            SerializationFeature.WRITE_DATES_AS_TIMESTAMPS,
            SerializationFeature.FAIL_ON_EMPTY_BEANS)
        .disable(MapperFeature.ALLOW_COERCION_OF_SCALARS)
        .withCoercionConfig(
            LogicalType.Textual,
            it ->
                Stream.of(
                        CoercionInputShape.Integer,
                        CoercionInputShape.Float,
                        CoercionInputShape.Boolean)
                    .forEach(shape -> it.setCoercion(shape, CoercionAction.Fail)));
  }

  /** The thread that first needs them may be one of the common pool. */
  private static List<com.fasterxml.jackson.databind.Module> modules() {
    var own = new ContextLoader(TaskFormat.class.getClassLoader());
    return ObjectMapper.findModules(ContextLoader.current().or(own).loader());
  }

  /** Writes a record's components as they are stored, and none of its unannotated methods. */
  private static final class Components extends JacksonAnnotationIntrospector {
    private static final long serialVersionUID = 1;

    @Override
    public VisibilityChecker<?> findAutoDetectVisibility(
        AnnotatedClass annotated, VisibilityChecker<?> visible) {
      Class<?> type = annotated.getRawType();
      Module jackson = ObjectMapper.class.getModule();
      if (type.isRecord() && type.getModule().isOpen(type.getPackageName(), jackson)) {
        visible =
            visible
                .withFieldVisibility(Visibility.ANY)
                .withGetterVisibility(Visibility.NONE)
                .withIsGetterVisibility(Visibility.NONE)
                .withSetterVisibility(Visibility.NONE);
      }
      return super.findAutoDetectVisibility(annotated, visible);
    }
  }
}
