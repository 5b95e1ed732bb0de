package conclave.junit;

import conclave.Client;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.Set;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolver;

/**
 * Provides parameters of the types {@link Client} and {@link TestCluster}. The tests of a class
 * share one real server. Each client is new, and is closed after its test.
 */
public final class ConclaveExtension implements ParameterResolver {
  private static final ExtensionContext.Namespace NAMESPACE =
      ExtensionContext.Namespace.create(ConclaveExtension.class);

  /** For JUnit's {@code ExtendWith}. */
  public ConclaveExtension() {}

  @Override
  public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
    return Set.of(Client.class, TestCluster.class).contains(parameter.getParameter().getType());
  }

  @Override
  public Object resolveParameter(ParameterContext parameter, ExtensionContext context) {
    ExtensionContext owner = context;
    while (owner.getTestMethod().isPresent()) {
      owner = owner.getParent().orElseThrow();
    }
    // A store closes its values when its context ends.
    TestCluster cluster =
        owner
            .getStore(NAMESPACE)
            .computeIfAbsent(TestCluster.class, key -> start(), TestCluster.class);
    if (parameter.getParameter().getType() == TestCluster.class) {
      return cluster;
    }
    Client client = cluster.settings().connect();
    context.getStore(NAMESPACE).put(client, client);
    return client;
  }

  private static TestCluster start() {
    try {
      return TestCluster.start("--nodes=1");
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }
}
