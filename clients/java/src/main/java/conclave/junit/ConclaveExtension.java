package conclave.junit;

import conclave.Client;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolutionException;
import org.junit.jupiter.api.extension.ParameterResolver;

/**
 * Provides parameters of the types {@link Client} and {@link TestCluster}, in JUnit 5.9 or later.
 * The tests of a class share one real server; see {@link PerTest} for the alternative. Each client
 * is new, and is closed after its test.
 */
public final class ConclaveExtension implements ParameterResolver {
  /**
   * Use it instead to give each test a new, empty server. The test shares that with its {@code
   * BeforeEach} and {@code AfterEach} methods.
   */
  public static final class PerTest implements ParameterResolver {
    /** For JUnit's {@code ExtendWith}. */
    public PerTest() {}

    @Override
    public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
      return Parameters.supports(parameter);
    }

    @Override
    public Object resolveParameter(ParameterContext parameter, ExtensionContext context) {
      if (context.getTestMethod().isEmpty()) {
        throw new ParameterResolutionException(
            "each test has its own server, so move the parameter of %s to a test or a @BeforeEach method"
                .formatted(parameter.getDeclaringExecutable().getName()));
      }
      return Parameters.resolve(parameter, context, context);
    }
  }

  /** For JUnit's {@code ExtendWith}. */
  public ConclaveExtension() {}

  @Override
  public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
    return Parameters.supports(parameter);
  }

  @Override
  public Object resolveParameter(ParameterContext parameter, ExtensionContext context) {
    ExtensionContext owner = context;
    while (owner.getTestMethod().isPresent()) {
      owner = owner.getParent().orElseThrow();
    }
    return Parameters.resolve(parameter, context, owner);
  }
}
