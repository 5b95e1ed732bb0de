package conclave;

import static conclave.Checks.call;
import static conclave.Checks.eventually;
import static conclave.Checks.forceRelease;
import static conclave.Checks.revoke;
import static conclave.Checks.run;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.function.Executable;

/** A block whose grant is lost writes nothing more. */
@ExtendWith(ConclaveExtension.class)
class BlocksTest {
  private static final Duration LONG = Duration.ofHours(1);

  @Test
  void everyWriteFailsUntilTheBlockEnds(Client client, Client other) throws Exception {
    JobQueue queue = client.queue("writes");
    long number = queue.put("");
    Grant inner = client.lock("inner"), grant = client.lock("writes");
    lose(other, grant);
    for (Executable write :
        List.<Executable>of(
            () -> queue.put(""),
            () -> queue.cancel(number),
            () -> queue.cancelMatching(new JobFilter().dead()),
            () -> queue.configure(new QueueOptions().paused(true)),
            () -> queue.pauseGroup("a"),
            () -> queue.schedule("hourly", LONG, NewJob.of("")),
            () -> queue.unschedule("hourly"),
            () -> queue.worker(1, job -> {}).run(),
            () -> client.lock("another"),
            () -> client.election("term").lead("", leadership -> {}),
            () -> client.election("term").transfer(),
            () -> client.slots("shards", 1).serve("", slot -> {}),
            () -> client.safePoint("db").advance(LONG))) {
      var error = assertThrows(LockLostException.class, write);
      assertTrue(error.getMessage().matches("writes .*stuck.*despiteLoss"), error::getMessage);
      assertFalse(error.mayHaveApplied());
    }
    assertEquals(1, queue.stats().ready());
    assertTrue(queue.job(number).status().isPresent());
    client.timestamp();
    inner.close();
    assertThrows(LockLostException.class, grant::close);
    queue.put("");
  }

  @Test
  void aLostSessionIsNotReplacedForTheBlock(Client client, Client other) throws Exception {
    Grant grant = client.lock("revoked");
    revoke(other, grant);
    grant.onLoss().get();
    assertThrows(LockLostException.class, () -> client.queue("revoked").put(""));
  }

  @Test
  void aWriteIsNotRepeatedAfterTheLoss(TestCluster cluster, Client other) throws Exception {
    try (var relay = new Relay(cluster);
        Client client = relay.settings().timeout(LONG).connect()) {
      Semaphore hung = relay.inject(Relay.Fault.HANG, "queue/schedule");
      var writing =
          run(
              () -> {
                client.lock("repeated");
                client.queue("repeated").schedule("repeated", LONG, NewJob.of(""));
              });
      hung.acquire();
      forceRelease(other, "repeated");
      assertTrue(assertInstanceOf(LockLostException.class, writing.failure()).mayHaveApplied());
    }
  }

  @Test
  void otherThreadsAndClientsAndDetachedGrantsAreFree(Client client, Client other)
      throws Exception {
    Grant grant = client.lock("free");
    lose(other, grant);
    other.queue("free").put("");
    call(() -> client.queue("free").put("")).get();
    grant.detach();
    client.queue("free").put("");
  }

  @Test
  void theWayOutCoversOnlyTheEnclosingBlocks(Client client, Client other) throws Exception {
    JobQueue queue = client.queue("recorded");
    lose(other, client.lock("outer"));
    Client.despiteLoss(
        () -> {
          queue.put("");
          Grant nested = client.lock("nested");
          lose(other, nested);
          assertThrows(LockLostException.class, () -> queue.put(""));
          return assertThrows(LockLostException.class, nested::close);
        });
    assertThrows(LockLostException.class, () -> queue.put(""));
    assertEquals(1, queue.stats().ready());
  }

  @Test
  void theWayOutOutlastsTheInterruptOfALoss(Client client) throws Exception {
    Thread.currentThread().interrupt();
    Client.despiteLoss(() -> client.queue("interrupted").put(""));
    assertTrue(Thread.interrupted());
  }

  @Test
  void aServiceAndASlotsWorkAreBlocks(Client client, Client other) throws Exception {
    var ofLeader = new CompletableFuture<Throwable>();
    var leading = run(() -> client.election("led").lead("", it -> write(client, it, ofLeader)));
    eventually(() -> other.election("led").leader().isPresent());
    forceRelease(other, "led");
    assertInstanceOf(LockLostException.class, ofLeader.get());
    leading.assertInterruptible();

    var ofSlot = new CompletableFuture<Throwable>();
    var started = new Semaphore(0);
    Slots.Work work =
        slot -> {
          started.release();
          write(client, slot, ofSlot);
        };
    var serving = run(() -> client.slots("owned", 1).serve("", work));
    started.acquire();
    forceRelease(other, "owned/0");
    assertInstanceOf(LockLostException.class, ofSlot.get());
    serving.assertInterruptible();
  }

  @Test
  void aLeaderThatStepsDownStillWrites(Client client) throws Exception {
    try (Leadership leadership = client.election("stepping").campaign("")) {
      leadership.askToStepDown();
      client.queue("stepping").put("");
    }
  }

  @Test
  void aThreadOfTheClientLeavesItsBlocksBehind(Client client, Client other) throws Exception {
    lose(other, Background.call(() -> client.lock("left")).get());
    for (int i = 0; i < 20; i++) {
      Background.call(() -> client.queue("left").put("")).get();
    }
  }

  @Test
  void aSuccessorWaitsUntilAForcedOutBlockEnds(Client client, Client other) throws Exception {
    Grant grant = client.lock("succeeded");
    lose(other, grant);
    assertTrue(other.tryLock("succeeded", Duration.ZERO).isEmpty());
    assertThrows(LockLostException.class, grant::close);
    assertTrue(other.tryLock("succeeded", Duration.ZERO).isPresent());
  }

  private static void write(Client client, Leadership held, CompletableFuture<Throwable> outcome)
      throws InterruptedException {
    try {
      held.awaitSteppingDown();
    } finally {
      if (held.loss().isPresent()) {
        outcome.complete(assertThrows(Exception.class, () -> client.queue("stale").put("")));
      }
    }
  }

  private static void lose(Client operator, Grant grant) throws InterruptedException {
    forceRelease(operator, grant.name());
    Time.await(grant.onLoss(), Time.FOREVER);
  }
}
