package conclave;

import java.net.InetAddress;
import java.net.URI;
import java.util.List;
import java.util.regex.Pattern;

/** An endpoint, and the addresses of its host. */
final class Server {
  /** {@link URI} has no host if the name contains an underscore, as those of Compose do. */
  private static final Pattern URL =
      Pattern.compile("(https?)://([\\w.-]+|\\[[\\w:.%-]+])(?::(\\d{1,5}))?");

  /** So many failures in a row, over at least so long, are more than a restart. */
  private static final int FAILURES_MIN = 3, FAILING_MIN = 5_000;

  final boolean isSecure;

  /** An IPv6 address has its brackets. */
  final String host;

  final int port;

  /** The value of the header {@code Host}. Proxies that match it exactly expect no default port. */
  final String authority;

  final Addresses addresses;
  private volatile int failures;
  private volatile boolean hasServed;
  private long failingSince;
  private boolean hasWarned;

  /** The scheme is for an endpoint that has none. */
  Server(String endpoint, String scheme) {
    String url = endpoint.strip().replaceFirst("/$", "");
    var parts = URL.matcher(url.contains("://") ? url : scheme + "://" + url);
    if (!parts.matches() || !isValid(parts.group())) {
      throw new IllegalArgumentException(
          "the endpoint " + endpoint + " is not [http(s)://]HOST[:PORT]");
    }
    isSecure = parts.group(1).equals("https");
    host = parts.group(2);
    port = parts.group(3) == null ? 2379 : Integer.parseInt(parts.group(3));
    authority = host.replaceFirst("%.*]", "]") + (port == (isSecure ? 443 : 80) ? "" : ":" + port);
    addresses = new Addresses(() -> List.of(InetAddress.getAllByName(host)));
  }

  /** Whether the JDK's HTTP client and its check of certificates accept the host's name. */
  boolean hasStandardName() {
    return !host.contains("_");
  }

  /** Whether a call has ever succeeded here, so that the address and the scheme are right. */
  boolean hasServed() {
    return hasServed;
  }

  void noteSuccess() {
    if (!hasServed) {
      hasServed = true;
    }
  }

  void noteResponse() {
    if (failures != 0) {
      failures = 0;
    }
  }

  /** Returns the error for a request that got no response. Warns once if that keeps happening. */
  UnavailableException noteFailure(String cause, boolean mayHaveApplied) {
    boolean isAddress = host.matches("[\\d.]+|\\[.*");
    if (!isAddress && countFailure()) {
      Log.warn(
          "connections to %s keep failing (%s). If it has moved, the JVM may have cached its old address; set the security property networkaddress.cache.ttl to a few seconds"
              .formatted(this, cause));
    }
    return new UnavailableException("", this + ": " + cause, mayHaveApplied);
  }

  @Override
  public String toString() {
    return (isSecure ? "https://" : "http://") + host + ":" + port;
  }

  /** Returns whether this is the one to warn about. */
  private synchronized boolean countFailure() {
    if (failures++ == 0) {
      failingSince = Time.now();
      hasWarned = false;
    }
    boolean isDue =
        !hasWarned && failures >= FAILURES_MIN && Time.now() - failingSince >= FAILING_MIN;
    hasWarned |= isDue;
    return isDue;
  }

  private static boolean isValid(String url) {
    URI uri = URI.create(url.replace('_', 'x'));
    return uri.getHost() != null && uri.getPort() <= 65_535;
  }
}
