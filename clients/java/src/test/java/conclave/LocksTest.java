package conclave;

import static conclave.Checks.*;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.TreeSet;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

@ExtendWith(ConclaveExtension.class)
class LocksTest {
  private int unprotected;

  @Test
  void aMinimumHoldNeedsOneExclusiveLockAndNeverWaits(Client client) throws Exception {
    Duration day = Duration.ofDays(1);
    LockSpec lock = LockSpec.exclusive("daily").atLeast(day).lockDelay(Duration.ZERO);
    var invalid = IllegalArgumentException.class;
    assertThrows(invalid, () -> lock.atLeast(day.plusNanos(1)));
    assertThrows(invalid, () -> lock.atLeast(day.negated()));
    assertThrows(invalid, () -> LockSpec.shared("a").atLeast(Duration.ofNanos(1)));
    assertThrows(invalid, () -> LockSpec.semaphore("a", 1, 1).atLeast(day));
    assertThrows(invalid, () -> LockSpec.exclusive("a").and(lock));
    assertThrows(invalid, () -> client.tryLock(lock, day));
    client.lock(lock).close();
    assertTrue(client.tryLock(lock, Duration.ZERO).isEmpty());
    assertTrue(assertThrows(ConclaveException.class, () -> client.lock(lock)).is("LOCK_HELD"));
  }

  @Test
  void threadsExcludeEachOtherAndTokensIncrease(Client client) throws Exception {
    ExecutorService threads =
        Runtime.version().feature() < 21
            ? Executors.newCachedThreadPool()
            : (ExecutorService)
                Executors.class.getMethod("newVirtualThreadPerTaskExecutor").invoke(null);
    var tokens = new LinkedBlockingQueue<Long>();
    Callable<Boolean> increment =
        () -> {
          try (var lock = client.lock("count")) {
            int seen = unprotected;
            Thread.sleep(2);
            unprotected = seen + 1;
            return tokens.add(lock.token());
          }
        };
    for (var it : threads.invokeAll(Collections.nCopies(50, increment))) {
      it.get();
    }
    threads.shutdown();
    assertEquals(50, unprotected);
    assertEquals(List.copyOf(new TreeSet<>(tokens)), List.copyOf(tokens));
  }

  @Test
  void waitsThatEndLeaveNothingBehind(Client client) throws Exception {
    try (var held = client.lock("wait")) {
      var waiting = call(() -> client.lock("wait"));
      contenders(client, "wait", 2);
      waiting.assertInterruptible();
      assertTrue(client.tryLock("wait", Duration.ZERO).isEmpty());
      assertTrue(client.tryLock("wait", Duration.ofMillis(50)).isEmpty());
      assertThrows(
          UnavailableException.class,
          () -> Client.within(Duration.ofMillis(200), () -> client.lock("wait")));
      contenders(client, "wait", 1);
      held.check();
    }
    contenders(client, "wait", 0);
  }

  @Test
  void idleWorkersKeepNoLockFromItsTurn(Client other, TestCluster cluster) throws Exception {
    try (Client client = cluster.settings().connect()) {
      for (int i = 0; i < 130; i++) {
        run(client.queue("tenant-" + i).worker(1, job -> {})::run);
      }
      for (int i = 0; i < 130; i++) {
        // Its worker is idle again after this.
        other.queue("tenant-" + i).result(other.queue("tenant-" + i).put(kept("")));
      }
      Grant held = other.lock("ledger");
      var waiting = call(() -> client.lock("ledger"));
      contenders(other, "ledger", 2);
      held.close();
      waiting.get().close();
    }
  }

  @Test
  void anInterruptAtAnyMomentLeaksNoGrant(Client client) throws Exception {
    Grant witness = client.lock("witness");
    for (int round = 0; round < 200; round++) {
      var locking = run(() -> client.lock("race").close());
      LockSupport.parkNanos(round * 50_000L);
      locking.thread().interrupt();
      locking.thread().join();
    }
    contenders(client, "race", 0);
    eventually(witness.session.numbers::isIdle);
    witness.close();
  }

  @Test
  void anyThreadReleasesEvenIfInterrupted(Client client) throws Exception {
    Grant grant = call(() -> client.lock("handed")).get();
    Thread.currentThread().interrupt();
    grant.close();
    assertTrue(Thread.interrupted());
    grant.close();
    assertEquals(Loss.Reason.RELEASED, grant.loss().orElseThrow().reason());
    assertFalse(grant.onLoss().isDone());
    client.tryLock("handed", Duration.ZERO).orElseThrow().close();
  }

  @Test
  void aForcedReleaseIsReportedAndFenced(Client client) throws Exception {
    Grant grant = client.lock("forced");
    List<NewJob> jobs = List.of(NewJob.of("write"));
    client.queue("fenced").putAll(jobs, grant.guard());
    forceRelease(client, "forced");
    assertEquals(new Loss(Loss.Reason.FORCED, "stuck"), grant.onLoss().get());
    grant.detach();
    assertThrows(LockLostException.class, () -> client.queue("fenced").putAll(jobs, grant.guard()));
    assertThrows(LockLostException.class, grant::close);
    Grant next = client.lock("forced");
    client.queue("fenced").putAll(jobs, next.guard());
  }

  @Test
  void sharedLocksSemaphoresAndSets(Client client) throws Exception {
    Grant writer = client.lock("book");
    assertTrue(client.tryLock(LockSpec.shared("book"), Duration.ZERO).isEmpty());
    writer.downgrade();
    Grant both = client.lock(LockSpec.shared("book").and(LockSpec.semaphore("seats", 3, 2)));
    assertTrue(client.tryLock(LockSpec.semaphore("seats", 3, 2), Duration.ZERO).isEmpty());
    client.lock(LockSpec.semaphore("seats", 3, 1)).close();
    writer.close();
    assertTrue(client.tryLock("book", Duration.ZERO).isEmpty());
    both.close();
    client.lock(LockSpec.exclusive("book").and(LockSpec.exclusive("seats"))).close();
  }

  @Test
  void closingALostGrantEndsItsLockDelay(Client client) throws Exception {
    Grant grant =
        client.lock(LockSpec.exclusive("delayed").lockDelay(Duration.ofMinutes(1))).detach();
    forceRelease(client, "delayed");
    assertTrue(client.tryLock("delayed", Duration.ZERO).isEmpty());
    // The release succeeds during the delay, so only the event can report this loss.
    grant.onLoss().get();
    assertThrows(LockLostException.class, grant::close);
    assertTrue(client.tryLock("delayed", Duration.ZERO).isPresent());
  }

  @Test
  void theViewIsReentrantPerThread(Client client) throws Exception {
    LockView view = client.lockView("view");
    view.lock();
    assertTrue(client.lockView("view").tryLock());
    view.unlock();
    assertFalse(call(view::tryLock).get());
    assertInstanceOf(IllegalMonitorStateException.class, run(view::unlock).failure());
    view.unlock();
    assertThrows(IllegalMonitorStateException.class, view::unlock);
    assertTrue(call(() -> view.tryLock(Long.MAX_VALUE, TimeUnit.DAYS)).get());
  }

  @Test
  void theViewsPlainLockKeepsAnInterrupt(Client client) throws Exception {
    Grant held = client.lock("plain");
    var waiting =
        call(
            () -> {
              client.lockView("plain").lock();
              return Thread.interrupted();
            });
    contenders(client, "plain", 2);
    waiting.thread().interrupt();
    held.close();
    assertTrue(waiting.get());
    contenders(client, "plain", 1);
  }

  @Test
  void reentryFailsAfterALossAndKeepsTheOuterHold(Client client) throws Exception {
    LockView view = client.lockView("reentry");
    view.lock();
    forceRelease(client, "reentry");
    view.grant().onLoss().get();
    assertThrows(LockLostException.class, view::lock);
    assertThrows(LockLostException.class, view::tryLock);
    assertThrows(LockLostException.class, view::unlock);
    assertTrue(view.tryLock());
  }

  @Test
  void closingTheClientEndsGrantsAndWaits(Client other, TestCluster cluster) throws Exception {
    Client client = cluster.settings().ttl(Duration.ofHours(1)).connect();
    Grant held = client.lock("mine");
    other.lock("theirs");
    var waiting = call(() -> client.lock("theirs"));
    contenders(other, "theirs", 2);
    client.close();
    assertEquals(Loss.Reason.SESSION_CLOSED, held.onLoss().get().reason());
    assertInstanceOf(SessionLostException.class, waiting.failure());
    other.lock("mine");
    assertEquals(
        "CLIENT_CLOSED", assertThrows(ConclaveException.class, client::timestamp).reason());
  }

  @Test
  void aRevokedSessionIsReplaced(Client client) throws Exception {
    // Several grants lengthen the time between the first loss and the session's last event.
    Grant old = client.lock("revoked");
    for (int i = 0; i < 20; i++) {
      client.lock("revoked-" + i);
    }
    var next = old.onLoss().thenCompose(loss -> Background.call(() -> client.lock("revoked")));
    revoke(client, old);
    assertEquals(Loss.Reason.REVOKED, old.onLoss().get().reason());
    assertTrue(next.get().token() > old.token());
  }

  @Test
  void aLostSessionAndTheNextAreLogged(Client other, TestCluster cluster) throws Exception {
    try (Client client = cluster.settings().connect()) {
      logOf(
          logged -> {
            Grant lost = client.lock("logged").detach();
            revoke(other, lost);
            eventually(() -> logged.contains(lost.session + " was lost: REVOKED"));
            String back = "the cluster is available; the new " + client.session() + " is open";
            eventually(() -> logged.contains(back));
          });
    }
  }
}
