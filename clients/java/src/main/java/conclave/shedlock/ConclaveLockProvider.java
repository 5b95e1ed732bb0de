package conclave.shedlock;

import conclave.Client;
import conclave.ConclaveException;
import conclave.LockSpec;
import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;

/**
 * ShedLock's locks on a cluster. A lock ends when it is unlocked, at {@code lockAtMostFor}, or with
 * the client's session, but not before {@code lockAtLeastFor}. Both count from the grant, so the
 * hosts' clocks play no part. A loss is logged, and does not stop the task.
 *
 * <p>The cluster enforces up to 24 hours of the initial {@code lockAtLeastFor}. Any more, or that
 * of an extension, lasts only as long as the session.
 */
public final class ConclaveLockProvider implements ExtensibleLockProvider {
  private final Client client;
  private final String prefix;

  /** A lock's name is the prefix followed by ShedLock's name. The caller closes the client. */
  public ConclaveLockProvider(Client client, String prefix) {
    this.client = Objects.requireNonNull(client);
    this.prefix = Objects.requireNonNull(prefix);
  }

  /**
   * Returns nothing if the lock is held. Any thread may extend or unlock the result.
   *
   * @throws LockException if the cluster cannot be reached or rejects the request, or if the thread
   *     is interrupted
   */
  @Override
  public Optional<SimpleLock> lock(LockConfiguration configuration) {
    String name = prefix + configuration.getName();
    Duration wanted = configuration.getLockAtLeastFor();
    Duration enforced = clamp(wanted);
    Duration kept = wanted.equals(enforced) ? Duration.ZERO : wanted;
    try {
      return client
          .tryLock(LockSpec.exclusive(name).atLeast(enforced), Duration.ZERO)
          .map(grant -> TimedLock.of(grant, configuration, kept));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new LockException("interrupted while locking " + name, e);
    } catch (ConclaveException e) {
      throw new LockException("failed to lock " + name + ": " + e.getMessage(), e);
    }
  }

  /** ShedLock allows any duration, even a negative one. */
  private static Duration clamp(Duration atLeast) {
    if (atLeast.isNegative()) {
      return Duration.ZERO;
    }
    return atLeast.compareTo(LockSpec.AT_LEAST_MAX) > 0 ? LockSpec.AT_LEAST_MAX : atLeast;
  }
}
