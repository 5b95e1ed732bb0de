package conclave.shedlock;

import static java.lang.System.Logger.Level.WARNING;

import conclave.Client;
import conclave.Grant;
import conclave.Lease;
import conclave.LockLostException;
import java.time.Duration;

/** How the cluster keeps a lock. The two kinds differ in what happens if its holder is lost. */
sealed interface Hold {
  /** Returns whether it is still held. */
  boolean extend(Duration atMost) throws InterruptedException;

  /** The task has ended, although the release may come later. */
  default void endTask() {}

  /** After the wait, the release continues in the background. */
  void release(Duration wait);

  /** It stays blocked until {@code lockAtMostFor}. */
  record Leased(Lease lease) implements Hold {
    @Override
    public boolean extend(Duration atMost) throws InterruptedException {
      return lease.extend(atMost);
    }

    @Override
    public void release(Duration wait) {
      lease.release(wait);
    }
  }

  /** It ends with the client's session. */
  record Granted(Grant grant) implements Hold {
    public Granted {
      System.Logger logger = System.getLogger("conclave");
      grant.onLoss().thenAccept(loss -> logger.log(WARNING, "lost " + grant.name() + ": " + loss));
    }

    @Override
    public boolean extend(Duration atMost) {
      return grant.loss().isEmpty();
    }

    @Override
    public void endTask() {
      grant.detach();
    }

    @Override
    public void release(Duration wait) {
      try {
        Client.within(
            wait,
            () -> {
              grant.close();
              return null;
            });
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
      } catch (LockLostException logged) {
        // ShedLock unlocks in a finally block, where this would replace the task's own outcome.
      }
    }
  }
}
