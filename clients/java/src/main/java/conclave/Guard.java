package conclave;

import java.util.Map;

/**
 * Makes a write fail with {@link LockLostException} unless the token holds the lock when it
 * applies.
 */
public record Guard(String name, long token, boolean allowShared) {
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
