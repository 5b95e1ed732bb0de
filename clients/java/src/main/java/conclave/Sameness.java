package conclave;

import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.introspect.AnnotatedClass;
import com.fasterxml.jackson.databind.introspect.AnnotatedMethod;
import com.fasterxml.jackson.databind.node.NumericNode;
import com.fasterxml.jackson.databind.ser.std.BeanSerializerBase;
import java.lang.reflect.Array;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.math.BigDecimal;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/**
 * Compares a value with its decoded copy. {@code equals} cannot decide that: for an array it
 * compares identities, and for an entity only an ID, so it would accept a refund that arrives as a
 * payment of 0 cents. So it counts only for classes whose fields are closed, or that have their own
 * format.
 */
final class Sameness {
  private final Set<Object> visited = Collections.newSetFromMap(new IdentityHashMap<>());

  private final Map<Class<?>, List<Field>> travellingFields = new HashMap<>();
  private final ObjectMapper mapper;
  private final SerializerProvider serializers;
  private final boolean keepsNumberClasses;

  private Sameness(ObjectMapper mapper, boolean keepsNumberClasses) {
    this.mapper = mapper;
    this.keepsNumberClasses = keepsNumberClasses;
    serializers = mapper.getSerializerProviderInstance();
  }

  /** Describes the first difference. It does not show values, which may be secret. */
  static Optional<String> ofArguments(ObjectMapper mapper, Object sent, Object copy) {
    return new Sameness(mapper, true).compare("args", Object.class, sent, copy);
  }

  /** A result has no {@link Hints}, so a number without a declared class keeps only its value. */
  static Optional<String> ofResult(ObjectMapper mapper, Object sent, Object copy) {
    return new Sameness(mapper, false).compare("result", Object.class, sent, copy);
  }

  private Optional<String> compare(String path, Class<?> declared, Object sent, Object copy) {
    boolean isEqual = Objects.deepEquals(sent, copy);
    if (sent == copy
        || isEqual && !hasParts(sent)
        || !keepsNumberClasses && isSameNumber(sent, copy)) {
      return Optional.empty();
    } else if (sent == null || copy == null || !isSameKind(declared, sent, copy)) {
      return Optional.of(path + " would arrive as " + typeOf(copy) + ", not " + typeOf(sent));
    }
    List<?> parts = partsOf(sent);
    if (parts != null) {
      return compareAll(path, parts, partsInOrderOf(sent, copy));
    }
    List<Field> fields = travellingFields.computeIfAbsent(sent.getClass(), this::fieldsOf);
    if (!fields.stream().allMatch(Field::trySetAccessible)) {
      return isEqual || isSameText(sent, copy)
          ? Optional.empty()
          : Optional.of(path + " would change");
    }
    return !visited.add(sent)
        ? Optional.empty()
        : first(
            fields.stream()
                .map(
                    it ->
                        compare(
                            path + "." + it.getName(),
                            it.getType(),
                            get(it, sent),
                            get(it, copy))));
  }

  private Optional<String> compareAll(String path, List<?> sent, List<?> copy) {
    return sent.size() != copy.size()
        ? Optional.of(path + " would change its size")
        : first(
            IntStream.range(0, sent.size())
                .mapToObj(
                    i -> compare(path + "[" + i + "]", Object.class, sent.get(i), copy.get(i))));
  }

  private static Optional<String> first(Stream<Optional<String>> differences) {
    return differences.flatMap(Optional::stream).findFirst();
  }

  /** Whether it is a container of objects, or is written property by property. */
  private boolean hasParts(Object it) {
    try {
      return it instanceof Collection
          || it instanceof Map
          || it instanceof Optional
          || it instanceof Object[]
          || serializers.findValueSerializer(it.getClass()) instanceof BeanSerializerBase;
    } catch (JsonMappingException e) {
      return false;
    }
  }

  private static boolean isSameNumber(Object sent, Object copy) {
    try {
      return (sent instanceof Number && copy instanceof Number
              || sent instanceof NumericNode && copy instanceof NumericNode)
          && new BigDecimal(sent.toString()).compareTo(new BigDecimal(copy.toString())) == 0;
    } catch (NumberFormatException notFinite) {
      return false;
    }
  }

  /** The classes of collections may differ, as long as the receiver can rely on the same kind. */
  private static boolean isSameKind(Class<?> declared, Object sent, Object copy) {
    if (sent instanceof Collection && copy instanceof Collection) {
      return declared != Object.class || sent instanceof Set == copy instanceof Set;
    }
    return sent.getClass() == copy.getClass() || sent instanceof Map && copy instanceof Map;
  }

  /** The contents of a container, or null. Decoding keeps their order. */
  private static List<?> partsOf(Object it) {
    if (it instanceof Collection<?> collection) {
      return new ArrayList<>(collection);
    } else if (it instanceof Map<?, ?> map) {
      return map.entrySet().stream().flatMap(e -> Stream.of(e.getKey(), e.getValue())).toList();
    } else if (it instanceof Optional<?> optional) {
      return optional.stream().toList();
    } else if (it.getClass().isArray()) {
      return IntStream.range(0, Array.getLength(it)).mapToObj(i -> Array.get(it, i)).toList();
    }
    return null;
  }

  /** The parts of the copy. A hash table with equal keys may have got another order. */
  private static List<?> partsInOrderOf(Object sent, Object copy) {
    if (sent instanceof Set<?> elements && elements.equals(copy)) {
      return elements.stream().map(twinsIn((Set<?>) copy)::get).toList();
    } else if (sent instanceof Map<?, ?> entries
        && copy instanceof Map<?, ?> copied
        && entries.keySet().equals(copied.keySet())) {
      Map<Object, Object> keys = twinsIn(copied.keySet());
      return entries.keySet().stream()
          .flatMap(it -> Stream.of(keys.get(it), copied.get(it)))
          .toList();
    }
    return partsOf(copy);
  }

  /** Finds each element by one that equals it. */
  private static Map<Object, Object> twinsIn(Set<?> elements) {
    var twins = new HashMap<Object, Object>();
    elements.forEach(it -> twins.put(it, it));
    return twins;
  }

  /** Those that are meant to travel. */
  private List<Field> fieldsOf(Class<?> type) {
    Set<String> ignored = ignoredIn(type);
    return Stream.<Class<?>>iterate(type, Objects::nonNull, Class::getSuperclass)
        .flatMap(it -> Stream.of(it.getDeclaredFields()))
        .filter(it -> !Modifier.isStatic(it.getModifiers()) && !it.isSynthetic())
        .filter(it -> !it.isAnnotationPresent(JsonIgnore.class) && !ignored.contains(it.getName()))
        .filter(it -> !Modifier.isTransient(it.getModifiers()) || !it.trySetAccessible())
        .toList();
  }

  /** The properties that an annotation of the class or of an accessor leaves out. */
  private Set<String> ignoredIn(Class<?> type) {
    AnnotatedClass annotated =
        mapper.getSerializationConfig().introspectClassAnnotations(type).getClassInfo();
    var ignored = new HashSet<String>();
    JsonIgnoreProperties listed = annotated.getAnnotation(JsonIgnoreProperties.class);
    if (listed != null) {
      ignored.addAll(List.of(listed.value()));
    }
    for (AnnotatedMethod method : annotated.memberMethods()) {
      String name = method.getName().replaceFirst("^(get|is|set)(?=\\p{Lu})", "");
      if (method.hasAnnotation(JsonIgnore.class)) {
        ignored.add(Character.toLowerCase(name.charAt(0)) + name.substring(1));
      }
    }
    return ignored;
  }

  /** For a class of a closed module, such as the JDK's. Without any text, nothing tells. */
  private static boolean isSameText(Object sent, Object copy) {
    try {
      Class<?> type = sent.getClass();
      boolean hasEquals =
          type.getMethod("equals", Object.class).getDeclaringClass() != Object.class;
      boolean hasText = type.getMethod("toString").getDeclaringClass() != Object.class;
      // A record's `equals` may have failed only for an array inside it.
      return type.isRecord() || !hasEquals && (!hasText || sent.toString().equals(copy.toString()));
    } catch (NoSuchMethodException e) {
      throw new AssertionError(e);
    }
  }

  private static Object get(Field field, Object owner) {
    try {
      return field.get(owner);
    } catch (IllegalAccessException e) {
      throw new AssertionError(e);
    }
  }

  private static String typeOf(Object it) {
    return it == null ? "null" : it.getClass().getName();
  }
}
