package conclave;

import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.io.IOException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInfo;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.function.Executable;

/** A relay garbles names, so that the server seems to lack a method or a field. */
@ExtendWith(ConclaveExtension.class)
class OldServersTest {
  private Relay relay;
  private Client client;
  private JobQueue queue;

  @BeforeEach
  void connect(TestCluster cluster, TestInfo test) throws IOException {
    relay = new Relay(cluster);
    client = relay.settings().connect();
    queue = client.queue(test.getTestMethod().orElseThrow().getName());
  }

  @AfterEach
  void close() throws IOException {
    client.close();
    relay.close();
  }

  @Test
  void anUnknownMethodAsksForAnUpgrade() {
    relay.edit(request -> request.replace("/v1/queue/", "/v1/_____/"));
    assertTooOld(() -> queue.put(""));
    assertTooOld(() -> queue.pauseGroup("a"));
    assertTooOld(() -> queue.cancelMatching(new JobFilter().dead()));
  }

  @Test
  void a404ThatIsNotFromTheApiDoesNot() {
    relay.edit(request -> request.replace("/v1/queue/", "/no/queue/"));
    assertEquals("UNROUTED", assertThrows(ConclaveException.class, queue::stats).reason());
  }

  @Test
  void aCallIsNotRepeatedWithoutAnUnknownField() throws Exception {
    relay.edit(request -> request.replace("unordered", "_________"));
    assertTooOld(() -> queue.setOrdering(new Ordering().unordered(false).fair(true)));
    assertTrue(queue.settings().isEmpty());
  }

  @Test
  void aWaiterAndAnUnscheduleNeedTheirFields() throws Exception {
    relay.edit(request -> request.replace("reject_unknown", "______________"));
    assertTooOld(() -> queue.put(NewJob.of("").after("batch")));
    queue.put(NewJob.of("").after("batch").allowEmpty());
    relay.edit(request -> request.replace("\"queue\"", "\"_____\""));
    assertTooOld(() -> queue.unschedule("nightly"));
  }

  @Test
  void workersAndLoopsEnd() {
    relay.edit(request -> request.replace("\"queues\"", "\"______\""));
    assertTooOld(queue.worker(1, job -> {})::run);
    relay.edit(request -> request.replace("priority", "________").replace("/slots/", "/_____/"));
    assertTooOld(client.election("old").leaderLoop("", leadership -> {})::run);
    assertTooOld(() -> client.slots("old", 1).serve("", slot -> {}));
  }

  @Test
  void anIncompleteStatusIsNotReturned() throws Exception {
    JobRef job = queue.job(queue.put(""));
    relay.editResponses(response -> response.replace("enqueued_ms", "___________"));
    assertTooOld(job::status);
    assertTooOld(() -> queue.find(new JobFilter(), 1));
  }

  @Test
  void aWorkerGivesItsJobsBackIfTheUpgradeIsHeld() throws Exception {
    JobRef job = queue.job(queue.put(""));
    relay.editResponses(response -> response.replace("\"progress\"", "\"________\""));
    assertTooOld(queue.worker(1, claimed -> {})::run);
    JobStatus status = job.status().orElseThrow();
    assertEquals(FoundJob.Status.READY, status.status());
    assertEquals(0, status.attempts());
  }

  private static void assertTooOld(Executable call) {
    var error = assertThrows(ConclaveException.class, call);
    assertEquals("UPGRADE_UNFINISHED", error.reason());
    assertTrue(
        error.getMessage().contains("upgrade all servers to Conclave 0.2.0"), error::getMessage);
    assertFalse(error.mayHaveApplied());
  }
}
