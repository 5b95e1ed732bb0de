package conclave;

import com.fasterxml.jackson.annotation.JsonIgnore;
import java.lang.reflect.Array;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/** Compares a value with its decoded copy, also where {@code equals} compares identities. */
final class Sameness {
  private final Set<Object> visited = Collections.newSetFromMap(new IdentityHashMap<>());

  private Sameness() {}

  /** Describes the first difference. It does not show values, which may be secret. */
  static Optional<String> difference(Object sent, Object copy) {
    return new Sameness().compare("args", Object.class, sent, copy);
  }

  private Optional<String> compare(String path, Class<?> declared, Object sent, Object copy) {
    if (Objects.deepEquals(sent, copy)) {
      return Optional.empty();
    } else if (sent == null || copy == null || !isSameKind(declared, sent, copy)) {
      return Optional.of(path + " would arrive as " + typeOf(copy) + ", not " + typeOf(sent));
    }
    List<?> parts = partsOf(sent);
    if (parts != null) {
      return compareAll(path, parts, partsOf(copy));
    }
    List<Field> fields = fieldsOf(sent.getClass());
    if (!fields.stream().allMatch(Field::trySetAccessible)) {
      return isSameText(sent, copy) ? Optional.empty() : Optional.of(path + " would change");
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

  /** Those that are meant to travel. */
  private static List<Field> fieldsOf(Class<?> type) {
    return Stream.<Class<?>>iterate(type, Objects::nonNull, Class::getSuperclass)
        .flatMap(it -> Stream.of(it.getDeclaredFields()))
        .filter(it -> !Modifier.isStatic(it.getModifiers()) && !it.isSynthetic())
        .filter(it -> !it.isAnnotationPresent(JsonIgnore.class))
        .filter(it -> !Modifier.isTransient(it.getModifiers()) || !it.trySetAccessible())
        .toList();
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
