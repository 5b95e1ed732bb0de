package conclave.spring;

import conclave.Client;
import conclave.LockView;
import java.util.Objects;
import org.springframework.integration.support.locks.LockRegistry;

/** Spring Integration's locks, and its {@code LockRegistryLeaderInitiator}, on a cluster. */
public final class ConclaveLockRegistry implements LockRegistry<LockView> {
  private final Client client;
  private final String prefix;

  /** A lock's name is the prefix followed by its key as a string. The caller closes the client. */
  public ConclaveLockRegistry(Client client, String prefix) {
    this.client = Objects.requireNonNull(client);
    this.prefix = Objects.requireNonNull(prefix);
  }

  @Override
  public LockView obtain(Object key) {
    return client.lockView(prefix + Objects.requireNonNull(key));
  }
}
