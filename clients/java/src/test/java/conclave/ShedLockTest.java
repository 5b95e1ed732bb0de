package conclave;

import static conclave.Checks.*;
import static conclave.Relay.Fault.LOSE_RESPONSE;
import static java.time.Duration.ZERO;
import static org.junit.jupiter.api.Assertions.*;
import static org.junit.jupiter.api.Assertions.assertFalse;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import conclave.shedlock.ConclaveLockProvider;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import net.javacrumbs.shedlock.core.LockAssert;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockExtender;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import net.javacrumbs.shedlock.support.LockException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;

/** What ShedLock's contract leaves out. Numbers are reports at github.com/lukas-krecan/ShedLock. */
@ExtendWith(ConclaveExtension.class)
class ShedLockTest {
  private static final Duration LONG = Duration.ofHours(1);

  @EnableScheduling
  @EnableSchedulerLock(defaultLockAtMostFor = "2h")
  static class Application {
    private final AtomicInteger runs;

    Application(AtomicInteger runs) {
      this.runs = runs;
    }

    @Scheduled(fixedDelay = 20)
    @SchedulerLock(name = "scheduled", lockAtLeastFor = "1h")
    public void run() {
      LockAssert.assertLocked();
      LockExtender.extendActiveLock(LONG, ZERO);
      runs.incrementAndGet();
    }
  }

  @Test
  void twoSpringContextsRunATaskOncePerMinimumHold(TestCluster cluster, Client client)
      throws Exception {
    var runs = new AtomicInteger();
    try (var survivor = start(cluster, runs)) {
      try (var other = start(cluster, runs)) {
        awaitAttempts(other);
      }
      awaitAttempts(survivor);
      assertEquals(1, runs.get());
      client.transport.call(
          "lock/force_release",
          Wire.object("name", "scheduled", "reason", "run now", "skip_delay", true));
      awaitAttempts(survivor);
      assertEquals(2, runs.get());
    }
  }

  /** 1986: an unlock frees the next holder's lock. */
  @Test
  void aLateUnlockLeavesTheNextHolderAlone(Client client) throws Exception {
    SimpleLock late = lock(client, "late", Duration.ofMillis(1), ZERO).orElseThrow();
    eventually(() -> lock(client, "late").isPresent());
    late.unlock();
    assertTrue(lock(client, "late").isEmpty());
  }

  /** 1932: an interrupted task keeps its lock. */
  @Test
  void anyThreadUnlocksOnceEvenIfInterrupted(Client client) throws Exception {
    SimpleLock lock = call(() -> lock(client, "interrupted").orElseThrow()).get();
    Thread.currentThread().interrupt();
    lock.unlock();
    assertThrows(LockException.class, () -> lock(client, "interrupted"));
    assertTrue(Thread.interrupted());
    assertThrows(IllegalStateException.class, lock::unlock);
    eventually(() -> lock(client, "interrupted").isPresent());
  }

  /** 2031 and 1439: a reused configuration, or a wrong clock, defeats the lock. */
  @Test
  void theHostsClockPlaysNoPart(Client client, Client other) {
    var stale = new LockConfiguration(Instant.EPOCH, "skewed", LONG, LONG);
    new ConclaveLockProvider(client, "").lock(stale).orElseThrow().unlock();
    client.close();
    assertTrue(lock(other, "skewed").isEmpty());
  }

  /** 27: a task never runs again once an operator has deleted its lock. */
  @Test
  void aRemovedLockCanBeTakenAgain(Client client) throws Exception {
    SimpleLock removed = lock(client, "removed").orElseThrow();
    client.transport.call(
        "lock/force_release",
        Wire.object("name", "removed", "reason", "stuck", "skip_delay", true));
    assertTrue(lock(client, "removed").isPresent());
    removed.unlock();
    assertTrue(lock(client, "removed").isEmpty());
  }

  /** 1254 and 898: a task never runs again after an outage during a run. */
  @Test
  void anOutageFailsNewLocksUntilItEnds(TestCluster cluster) throws Exception {
    var methods = List.of("session/open", "session/renew", "lock/acquire", "session/close");
    Duration brief = Duration.ofSeconds(3);
    try (var relay = new Relay(cluster);
        Client client = relay.settings().ttl(brief).timeout(brief).connect()) {
      SimpleLock running = lock(client, "outage").orElseThrow();
      SimpleLock extended = lock(client, "extended").orElseThrow();

      methods.forEach(it -> relay.inject(Relay.Fault.HANG, it));
      var unlock = run(running::unlock);
      assertThrows(LockException.class, () -> lock(client, "another"));
      unlock.get();

      assertTrue(extended.extend(LONG, ZERO).isEmpty());
      methods.forEach(relay::heal);
      relay.disconnect();
      eventually(() -> lock(client, "outage").isPresent());
    }
  }

  @Test
  void aLostLockStaysBlockedUntilItsHolderUnlocks(TestCluster cluster, Client other)
      throws Exception {
    try (var relay = new Relay(cluster)) {
      Client client = relay.settings().ttl(Duration.ofSeconds(3)).connect();
      SimpleLock running = lock(client, "cut-off").orElseThrow();
      var quick = new ConclaveLockProvider(client, "").withQuickRecovery();
      SimpleLock lost =
          quick.lock(new LockConfiguration(Instant.now(), "quick", LONG, ZERO)).orElseThrow();
      relay.inject(Relay.Fault.HANG, "session/renew");
      eventually(() -> lock(other, "quick").isPresent());
      assertThrows(LockLostException.class, () -> client.queue("stale").put(""));
      lost.unlock();
      client.queue("stale").put("");
      client.close();
      assertTrue(lock(other, "cut-off").isEmpty());
      running.unlock();
      eventually(() -> lock(other, "cut-off").isPresent());
    }
  }

  @Test
  void theClusterEndsALeaseThatNobodyReleases(Client client) throws Exception {
    Duration brief = Duration.ofSeconds(3);
    Lease extended = Lease.tryAcquire(client, "outlasting", brief, ZERO).orElseThrow();
    assertTrue(extended.extend(LONG));
    Lease dead = Lease.tryAcquire(client, "dead", brief.multipliedBy(2), ZERO).orElseThrow();
    contenders(client, "dead", 0);
    assertFalse(dead.extend(LONG));
    assertTrue(lock(client, "outlasting").isEmpty());
    extended.release(LONG);
    assertTrue(lock(client, "outlasting").isPresent());
  }

  @Test
  void aForcedOutRunKeepsItsSuccessorWaiting(Client client) throws Exception {
    SimpleLock forced = lock(client, "forced").orElseThrow();
    forceRelease(client, "forced");
    assertTrue(lock(client, "forced").isEmpty());
    forced.unlock();
    assertTrue(lock(client, "forced").isPresent());
  }

  /** 65: a failure in the middle of locking leaves a lock that nobody holds. */
  @Test
  void aLostResponseStillRunsTheTask(TestCluster cluster) throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().connect()) {
      relay.inject(LOSE_RESPONSE, "lock/acquire", 1);
      assertTrue(lock(client, "retried", LONG, LONG).isPresent());
    }
  }

  @Test
  void anyDurationWorks(Client client) throws Exception {
    Duration forever = ChronoUnit.FOREVER.getDuration();
    lock(client, "odd", ZERO, LONG.negated()).orElseThrow().unlock();
    contenders(client, "odd", 0);
    lock(client, "odd").orElseThrow().extend(LONG, Duration.ofMillis(100)).orElseThrow().unlock();
    contenders(client, "odd", 0);
    lock(client, "odd", forever, forever).orElseThrow().unlock();
    // The grant stays beside the cluster's minimum hold.
    contenders(client, "odd", 2);
  }

  @Test
  void similarNamesAreIndependent(Client client) {
    for (String name :
        List.of("a/b", "a/", "a", "a/~at-least", "A", "a ", "ä #1", "a".repeat(1024))) {
      assertTrue(lock(client, name, LONG, LONG).isPresent(), name);
      assertTrue(lock(client, name).isEmpty(), name);
    }
    assertThrows(LockException.class, () -> lock(client, "a".repeat(1025)));
  }

  private static Optional<SimpleLock> lock(Client client, String name) {
    return lock(client, name, LONG, ZERO);
  }

  private static Optional<SimpleLock> lock(
      Client client, String name, Duration atMost, Duration atLeast) {
    return new ConclaveLockProvider(client, "")
        .lock(new LockConfiguration(Instant.now(), name, atMost, atLeast));
  }

  private static AnnotationConfigApplicationContext start(TestCluster cluster, AtomicInteger runs) {
    Client client = cluster.settings().connect();
    var attempts = new Semaphore(0);
    LockProvider counting =
        it -> {
          attempts.release();
          return new ConclaveLockProvider(client, "").lock(it);
        };
    var context = new AnnotationConfigApplicationContext();
    context.registerBean(Client.class, () -> client);
    context.registerBean(Semaphore.class, () -> attempts);
    context.registerBean(LockProvider.class, () -> counting);
    context.registerBean(Application.class, runs);
    context.refresh();
    return context;
  }

  private static void awaitAttempts(AnnotationConfigApplicationContext context)
      throws InterruptedException {
    Semaphore attempts = context.getBean(Semaphore.class);
    attempts.drainPermits();
    attempts.acquire(3);
  }
}
