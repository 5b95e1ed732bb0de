package conclave.junit;

import conclave.Client;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.Set;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;

/**
 * Servers and clients must end with their test or class, so they are kept in JUnit's stores. JUnit
 * 5 lacks the replacements of what JUnit 6 deprecates there, so this uses the older names.
 */
@SuppressWarnings("deprecation")
final class Parameters {
  private static final ExtensionContext.Namespace NAMESPACE =
      ExtensionContext.Namespace.create(ConclaveExtension.class);

  /** Before 5.13, a store closes only the first interface. Later ones warn without the second. */
  @SuppressWarnings("try")
  private record Owned(AutoCloseable value)
      implements ExtensionContext.Store.CloseableResource, AutoCloseable {
    @Override
    public void close() throws Exception {
      value.close();
    }
  }

  private Parameters() {}

  static boolean supports(ParameterContext parameter) {
    return Set.of(Client.class, TestCluster.class).contains(parameter.getParameter().getType());
  }

  /** A client ends with the context, and the server with its owner. */
  static Object resolve(
      ParameterContext parameter, ExtensionContext context, ExtensionContext owner) {
    Owned stored =
        owner
            .getStore(NAMESPACE)
            .getOrComputeIfAbsent(TestCluster.class, key -> start(), Owned.class);
    var cluster = (TestCluster) stored.value;
    if (parameter.getParameter().getType() == TestCluster.class) {
      return cluster;
    }
    Client client = cluster.settings().connect();
    context.getStore(NAMESPACE).put(client, new Owned(client));
    return client;
  }

  private static Owned start() {
    try {
      return new Owned(TestCluster.start("--nodes=1"));
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }
}
