package conclave;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/**
 * The grants that a thread has acquired and not closed: the blocks that it is in.
 *
 * <p>A holder that is paused for a minute loses its lock. Its next put would open a new session,
 * and then apply beside the work of its successor. So while a thread is in the block of a grant
 * that is known to be lost, its writes through the same client fail with that loss.
 *
 * <p>Other threads do not inherit a block, since a pool starts its threads wherever it first needs
 * them.
 */
final class Blocks {
  /** The methods that only read, give something up, or report on a job. All others are writes. */
  private static final Set<String> ALLOWED =
      Set.of(
          "cluster/status",
          "election/cancel",
          "election/leader",
          "election/observe",
          "election/resign",
          "lock/cancel",
          "lock/check",
          "lock/downgrade",
          "lock/release",
          "oracle/get",
          "queue/find",
          "queue/finish",
          "queue/list",
          "queue/list_groups",
          "queue/show",
          "queue/wait",
          "safe_point/show",
          "session/close",
          "session/renew",
          "session/withdraw",
          "slots/leave",
          "slots/list");

  /** An empty set has no object of ours, which would keep the class loader. */
  private static final ThreadLocal<Set<Grant>> OPEN =
      ThreadLocal.withInitial(ConcurrentHashMap::newKeySet);

  /** Those whose loss the thread ignores for now, or null. */
  private static final ThreadLocal<Set<Grant>> IGNORED = new ThreadLocal<>();

  private Blocks() {}

  /** Moves the grant's block to the current thread. */
  static void enter(Grant grant) {
    leave(grant);
    grant.block = OPEN.get();
    OPEN.get().add(grant);
  }

  /** Any thread may call it. */
  static void leave(Grant grant) {
    Set<Grant> block = grant.block;
    if (block != null) {
      block.remove(grant);
    }
  }

  /** For a thread that goes on to unrelated work. */
  static void leaveAll() {
    OPEN.remove();
  }

  /** A block that begins inside the calls is checked as usual. */
  static <T> T despiteLoss(Client.Calls<T> calls) throws InterruptedException {
    Set<Grant> outer = IGNORED.get();
    IGNORED.set(Set.copyOf(OPEN.get()));
    try {
      return calls.run();
    } finally {
      IGNORED.set(outer);
    }
  }

  static void checkCall(Transport transport, String method) {
    if (!ALLOWED.contains(method)) {
      checkWrite(transport);
    }
  }

  /** Throws {@link LockLostException} if the thread is in a lost block of this client. */
  static void checkWrite(Transport transport) {
    // A thread may hold thousands of locks, so the clock is read once for each session.
    Session live = null;
    for (Grant grant : OPEN.get()) {
      if (grant.session.transport == transport && (grant.session != live || grant.ended.isDone())) {
        Loss loss = grant.loss().orElse(null);
        if (loss == null) {
          live = grant.session;
        } else if (refusesWrites(grant, loss)) {
          throw new LockLostException(
              grant.describe(loss)
                  + "; this thread may not write until it is closed, except in Client.despiteLoss");
        }
      }
    }
  }

  /**
   * The party of an enclosing grant of this session, or null. Slots do not count: those of a member
   * share an owner, and as one party, their threads would seem to deadlock.
   */
  static String enclosingParty(Session session) {
    for (Grant grant : OPEN.get()) {
      if (grant.session == session && !(grant instanceof Slot)) {
        return grant.party;
      }
    }
    return null;
  }

  /** A closed client has an error of its own. */
  private static boolean refusesWrites(Grant grant, Loss loss) {
    Set<Grant> ignored = IGNORED.get();
    return loss != Session.CLOSED
        && loss.reason() != Loss.Reason.RELEASED
        && (ignored == null || !ignored.contains(grant));
  }
}
