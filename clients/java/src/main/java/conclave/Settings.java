package conclave;

import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Function;
import java.util.stream.Stream;

/** How to connect. What is not set here comes from the variables that the CLI reads. */
public final class Settings {
  List<String> endpoints;
  long ttl = 30_000, timeout = 15_000;
  String name = "", user, password, token;
  Path tokenFile, authority, certificate, key;
  boolean isDirect;
  Tracing tracing;

  /** Reads the {@code CONCLAVE_} variables of this process. */
  public Settings() {
    this(System.getenv());
  }

  /** Reads the {@code CONCLAVE_} variables of this map instead. */
  public Settings(Map<String, String> environment) {
    Function<String, String> text = it -> environment.getOrDefault("CONCLAVE_" + it, "");
    Function<String, Path> path = text.andThen(it -> it.isEmpty() ? null : Path.of(it));
    if (!text.apply("NAMESPACE").isEmpty()) {
      // Ignoring it would give this client other locks than the CLI next to it.
      throw new IllegalArgumentException(
          "CONCLAVE_NAMESPACE is not supported; unset it and use full names");
    }
    String addresses = text.apply("ENDPOINTS");
    endpoints(addresses.isEmpty() ? "127.0.0.1:2379" : addresses);
    String[] login = text.apply("USER").split(":", 2);
    user = login[0];
    password = login.length > 1 ? login[1] : text.apply("PASSWORD");
    token = text.apply("AUTH_JWT_TOKEN");
    tokenFile = path.apply("AUTH_JWT_TOKEN_FILE");
    authority = path.apply("CACERT");
    certificate = path.apply("CERT");
    key = path.apply("KEY");
    isDirect = !text.apply("DIRECT_CALLS").equals("0");
  }

  /**
   * Each is {@code HOST[:PORT]}, or that after {@code http://} or {@code https://}. One string may
   * list several, separated by commas.
   */
  public Settings endpoints(String... endpoints) {
    this.endpoints = Stream.of(endpoints).flatMap(it -> Stream.of(it.split(","))).toList();
    return this;
  }

  /** How long locks and claims outlive this process if it dies or pauses; 30 s by default. */
  public Settings ttl(Duration ttl) {
    long millis = Time.millis(ttl);
    if (millis < 500 || millis > 86_400_000) {
      throw new IllegalArgumentException("the TTL must be between 0.5 s and 24 h");
    }
    this.ttl = millis;
    return this;
  }

  /**
   * How long a call without a session is retried, or a limited wait is overdue; 15 s by default.
   */
  public Settings timeout(Duration timeout) {
    if (timeout.isZero()) {
      throw new IllegalArgumentException("the timeout must be positive");
    }
    this.timeout = Time.millis(timeout);
    return this;
  }

  /** The session's name in listings; by default {@code HOST/PID}. */
  public Settings name(String name) {
    this.name = Objects.requireNonNull(name);
    return this;
  }

  /** Logs in as this user, and again whenever the login ends. Replaces a token. */
  public Settings user(String user, String password) {
    this.user = Objects.requireNonNull(user);
    this.password = Objects.requireNonNull(password);
    token = "";
    tokenFile = null;
    return this;
  }

  /** A file with a JWT, instead of a user. It is read again when the token is rejected. */
  public Settings tokenFile(Path file) {
    tokenFile = file;
    return this;
  }

  /** Uses TLS, and trusts only the CAs in this PEM file. */
  public Settings caCertificate(Path file) {
    authority = file;
    return this;
  }

  /** Uses TLS, and presents this certificate. Both files are PEM, and the key is PKCS #8. */
  public Settings clientCertificate(Path certificate, Path key) {
    this.certificate = certificate;
    this.key = key;
    return this;
  }

  /**
   * By default, a call uses a socket on the calling thread. If this is off, calls go through the
   * JDK's slower {@code HttpClient}, as they do if the JVM has a proxy for the server.
   */
  public Settings directCalls(boolean isOn) {
    isDirect = isOn;
    return this;
  }

  /** Records a span for each put and each attempt, such as with {@code OpenTelemetryTracing}. */
  public Settings tracing(Tracing tracing) {
    this.tracing = Objects.requireNonNull(tracing);
    return this;
  }

  /** Validates the settings without contacting a server. Later changes do not affect the client. */
  public Client connect() {
    return new Client(this);
  }

  List<Server> servers() {
    if (endpoints.isEmpty()) {
      throw new IllegalArgumentException("at least one endpoint is needed");
    }
    String scheme = authority == null && certificate == null ? "http" : "https";
    List<Server> servers = endpoints.stream().map(it -> new Server(it, scheme)).toList();
    for (Server it : servers) {
      if (authority != null && !it.isSecure) {
        throw new IllegalArgumentException(
            "a CA certificate is set, but " + it + " would get plaintext; write https://");
      }
    }
    return servers;
  }
}
