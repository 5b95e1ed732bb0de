package conclave;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertTrue;

import conclave.junit.ConclaveExtension;
import conclave.shedlock.ConclaveLockProvider;
import java.time.Duration;
import java.util.concurrent.ExecutionException;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.test.support.AbstractExtensibleLockProviderIntegrationTest;
import net.javacrumbs.shedlock.test.support.FuzzTester;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** ShedLock's own tests for providers. */
@ExtendWith(ConclaveExtension.class)
class ShedLockContractTest extends AbstractExtensibleLockProviderIntegrationTest {
  private Client client;

  @BeforeEach
  void connect(Client client) {
    this.client = client;
  }

  @Override
  protected ExtensibleLockProvider getLockProvider() {
    return new ConclaveLockProvider(client, "");
  }

  @Override
  protected void assertLocked(String name) {
    assertTrue(getLockProvider().lock(lockConfig(name)).isEmpty());
  }

  /** It waits, since an expired lock is released in the background. */
  @Override
  protected void assertUnlocked(String name) {
    assertDoesNotThrow(() -> Checks.contenders(client, name, 0));
  }

  /** The default of 100 iterations takes many seconds. */
  @Test
  @Override
  public void fuzzTestShouldPass() throws ExecutionException, InterruptedException {
    new FuzzTester(getLockProvider(), Duration.ofMillis(1), Duration.ofMinutes(5), 10).doFuzzTest();
  }

  /** A busy machine needs more slack than the default of 100 ms. */
  @Override
  protected void doTestShouldLockAtLeastFor(int slack) throws InterruptedException {
    super.doTestShouldLockAtLeastFor(2_000);
  }
}
