package conclave;

import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.*;
import org.junit.jupiter.api.extension.ExtendWith;

/** How long servers and clients last. {@link JunitTest} also runs this with JUnit 5. */
class ExtensionTest {
  private static final List<Client> clients = new ArrayList<>();
  private static List<ProcessHandle> others;

  @BeforeAll
  static void noteProcesses() {
    others = ProcessHandle.current().children().toList();
  }

  @AfterAll
  static void everythingHasEnded() {
    assertTrue(ProcessHandle.current().children().allMatch(others::contains));
    for (Client it : clients) {
      assertEquals("CLIENT_CLOSED", assertThrows(ConclaveException.class, it::timestamp).reason());
    }
  }

  @Nested
  @ExtendWith(ConclaveExtension.class)
  class Shared {
    @RepeatedTest(2)
    void jobsRemainAndLocksEnd(Client client, RepetitionInfo run) throws Exception {
      client.queue("a").put("");
      assertEquals(run.getCurrentRepetition(), client.queue("a").stats().ready());
      assertTrue(client.tryLock("a", Duration.ZERO).isPresent());
      assertTrue(client.tryLock("a", Duration.ZERO).isEmpty());
    }
  }

  @Nested
  @ExtendWith(ConclaveExtension.PerTest.class)
  class Separate {
    @BeforeEach
    void put(Client client) throws Exception {
      clients.add(client);
      client.queue("a").put("");
    }

    @RepeatedTest(2)
    void onlyItsOwnJobExists(Client client) throws Exception {
      assertEquals(1, client.queue("a").stats().ready());
    }
  }
}
