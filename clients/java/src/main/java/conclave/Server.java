package conclave;

import java.io.IOException;
import java.net.InetAddress;
import java.net.URI;
import java.net.UnknownHostException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** An endpoint, and the addresses of its host. */
final class Server {
  /** {@link URI} has no host if the name contains an underscore, as those of Compose do. */
  private static final Pattern URL =
      Pattern.compile("(https?)://([\\w.-]+|\\[[\\w:.%-]+])(?::(\\d{1,5}))?");

  /** For how long the JVM caches an address by default, and how often it may be bypassed. */
  private static final long CACHED = 30_000, REFRESH_PAUSE = 500;

  private static final int VARIED_LETTERS_MAX = 6;

  final boolean isSecure;

  /** An IPv6 address has its brackets. */
  final String host;

  final int port;
  private final int spellings;
  private int spelling;
  private long refreshedAt = -Time.FOREVER;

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
    long letters = host.startsWith("[") ? 0 : host.chars().filter(Character::isLetter).count();
    spellings = 1 << Math.min(letters, VARIED_LETTERS_MAX);
  }

  /** Whether the JDK's HTTP client and its check of certificates accept the host's name. */
  boolean hasStandardName() {
    return !host.contains("_");
  }

  /**
   * Makes the next lookup bypass the JVM's cache, which outlasts a session. Only the application
   * may shorten that, and only at its start. But the cache tells upper from lower case, and name
   * services do not, so the lookup uses a spelling that the cache has dropped.
   */
  synchronized void refresh() {
    if (Time.now() - refreshedAt >= Math.max(CACHED / spellings, REFRESH_PAUSE)) {
      refreshedAt = Time.now();
      spelling = (spelling + 1) % spellings;
    }
  }

  /** At least one. It may block for long, and ignores interrupts. */
  List<InetAddress> addresses() throws IOException {
    String spelled = spelled();
    if (!spelled.equals(host)) {
      try {
        return lookUp(spelled);
      } catch (UnknownHostException e) {
        // The cache may bridge an outage of the name service.
      }
    }
    return List.of(InetAddress.getAllByName(host));
  }

  /** Its URL, with the spelling for which the JVM has just cached the current addresses. */
  String resolvedUrl() throws IOException {
    return spellings == 1 ? toString() : url(addresses().get(0).getHostName());
  }

  @Override
  public String toString() {
    return url(host);
  }

  private String url(String name) {
    return (isSecure ? "https://" : "http://") + name + ":" + port;
  }

  private synchronized String spelled() {
    char[] name = host.toCharArray();
    for (int i = 0, bits = spelling; bits != 0; i++) {
      if (Character.isLetter(name[i])) {
        name[i] ^= (char) ((bits & 1) * ('a' - 'A'));
        bits >>= 1;
      }
    }
    return new String(name);
  }

  private List<InetAddress> lookUp(String spelled) throws IOException {
    // This replacement for the name service does tell upper from lower case.
    String file = System.getProperty("jdk.net.hosts.file");
    if (file == null) {
      return List.of(InetAddress.getAllByName(spelled));
    }
    var found = new ArrayList<InetAddress>();
    for (String line : Files.readAllLines(Path.of(file))) {
      String[] words = line.replaceFirst("#.*", "").strip().split("\\s+");
      if (Stream.of(words).skip(1).anyMatch(host::equalsIgnoreCase)) {
        found.add(InetAddress.getByAddress(host, InetAddress.getByName(words[0]).getAddress()));
      }
    }
    if (found.isEmpty()) {
      throw new UnknownHostException(host);
    }
    return found;
  }

  private static boolean isValid(String url) {
    URI uri = URI.create(url.replace('_', 'x'));
    return uri.getHost() != null && uri.getPort() <= 65_535;
  }
}
