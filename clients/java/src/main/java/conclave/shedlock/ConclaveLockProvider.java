package conclave.shedlock;

import conclave.Client;
import conclave.ConclaveException;
import conclave.Lease;
import conclave.LockSpec;
import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;

/**
 * ShedLock's locks on a cluster. A lock ends when it is unlocked or at {@code lockAtMostFor}, but
 * not before {@code lockAtLeastFor}. That also holds if its holder dies, is cut off or closes its
 * client, unless you choose {@link #withQuickRecovery}. The hosts' clocks play no part.
 *
 * <p>Each lock is a {@link Lease}, whose limits apply. The cluster enforces up to 24 hours of the
 * initial {@code lockAtLeastFor}. For any more, or that of an extension, the release is put off.
 */
public final class ConclaveLockProvider implements ExtensibleLockProvider {
  private final Client client;
  private final String prefix;
  private final boolean recoversQuickly;

  /** A lock's name is the prefix followed by ShedLock's name. The caller closes the client. */
  public ConclaveLockProvider(Client client, String prefix) {
    this(client, prefix, false);
  }

  private ConclaveLockProvider(Client client, String prefix, boolean recoversQuickly) {
    this.client = Objects.requireNonNull(client);
    this.prefix = Objects.requireNonNull(prefix);
    this.recoversQuickly = recoversQuickly;
  }

  /**
   * A copy whose locks also end with the client's session, so a crash delays the next run only for
   * the TTL. But if the holder is merely cut off, a second run can start beside it. Its loss is
   * logged, and fails its writes through this client, as for any {@link conclave.Grant}.
   */
  public ConclaveLockProvider withQuickRecovery() {
    return new ConclaveLockProvider(client, prefix, true);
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
      return acquire(name, enforced, configuration.getLockAtMostFor())
          .map(hold -> new TimedLock(name, hold, configuration, kept));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new LockException("interrupted while locking " + name, e);
    } catch (ConclaveException e) {
      throw new LockException("failed to lock " + name + ": " + e.getMessage(), e);
    }
  }

  private Optional<Hold> acquire(String name, Duration atLeast, Duration atMost)
      throws InterruptedException {
    return recoversQuickly
        ? client
            .tryLock(LockSpec.exclusive(name).atLeast(atLeast), Duration.ZERO)
            .map(Hold.Granted::new)
        : Lease.tryAcquire(client, name, TimedLock.nonNegative(atMost), atLeast)
            .map(Hold.Leased::new);
  }

  private static Duration clamp(Duration atLeast) {

    return atLeast.compareTo(LockSpec.AT_LEAST_MAX) > 0
        ? LockSpec.AT_LEAST_MAX
        : TimedLock.nonNegative(atLeast);
  }
}
