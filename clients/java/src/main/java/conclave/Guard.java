package conclave;

import java.util.Map;
import java.util.Objects;

/**
 * Makes a write fail with {@link LockLostException} unless the token holds the lock when it
 * applies.
 */
public record Guard(String name, long token, boolean allowShared) {
  /** The name must not be null. */
  public Guard {
    Objects.requireNonNull(name, "name");
  }

  /** Requires an exclusive holder. */
  public Guard(String name, long token) {
    this(name, token, false);
  }

  static Map<String, Object> encode(Guard it) {
    return it == null
        ? null
        : Wire.object("name", it.name, "token", it.token, "allow_shared", it.allowShared);
  }
}
