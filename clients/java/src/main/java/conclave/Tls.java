package conclave;

import java.io.IOException;
import java.io.InputStream;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.cert.CertificateParsingException;
import java.security.cert.X509Certificate;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Base64;
import java.util.Collection;
import java.util.List;
import java.util.regex.Pattern;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLException;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLPeerUnverifiedException;
import javax.net.ssl.SSLSocket;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;

/** Reads the PEM files again for each new pool of connections, such as after a failed handshake. */
final class Tls {
  private static final Pattern KEY = Pattern.compile("-----BEGIN PRIVATE KEY-----([^-]+)-");
  private static final int DNS_NAME = 2;

  private final Path authority, certificate, key;
  private SSLContext context;

  /** A null path means the JVM's CAs, or no client certificate. */
  Tls(Path authority, Path certificate, Path key) {
    if (key != null && certificate == null) {
      Log.warn("the key " + key + " has no effect without a client certificate");
    }
    this.authority = authority;
    this.certificate = certificate;
    this.key = key == null ? certificate : key;
    try {
      context = load();
    } catch (IOException | GeneralSecurityException e) {
      throw new IllegalArgumentException("cannot load the TLS files: " + e, e);
    }
  }

  /** Makes the handshake, and checks that the certificate is for the server's host. */
  static Socket secure(SSLContext context, Socket plain, Server server) throws IOException {
    String host = server.host.replaceAll("^\\[|]$", "");
    var socket =
        (SSLSocket) context.getSocketFactory().createSocket(plain, host, server.port, true);
    if (server.hasStandardName()) {
      SSLParameters parameters = socket.getSSLParameters();
      parameters.setEndpointIdentificationAlgorithm("HTTPS");
      if (host.matches("[\\w-]+")) {
        // The JDK sends only names with a dot by itself, but a proxy may route by any.
        parameters.setServerNames(List.of(new SNIHostName(host)));
      }
      socket.setSSLParameters(parameters);
    }
    socket.startHandshake();
    if (!server.hasStandardName()) {
      requireName(host, (X509Certificate) socket.getSession().getPeerCertificates()[0]);
    }
    return socket;
  }

  synchronized SSLContext context() {
    try {
      context = load();
    } catch (IOException | GeneralSecurityException | IllegalArgumentException e) {
      Log.warn("keeping the previous TLS files: " + e);
    }
    return context;
  }

  private SSLContext load() throws IOException, GeneralSecurityException {
    if (authority == null && certificate == null) {
      return SSLContext.getDefault();
    }
    var loaded = SSLContext.getInstance("TLS");
    loaded.init(certificate == null ? null : identity(), authority == null ? null : trust(), null);
    return loaded;
  }

  private TrustManager[] trust() throws IOException, GeneralSecurityException {
    KeyStore store = emptyStore();
    for (Certificate it : certificates(authority)) {
      store.setCertificateEntry("ca" + store.size(), it);
    }
    var factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    factory.init(store);
    return factory.getTrustManagers();
  }

  private KeyManager[] identity() throws IOException, GeneralSecurityException {
    Certificate[] chain = certificates(certificate);
    var pem = KEY.matcher(Files.readString(key));
    if (!pem.find()) {
      throw new IOException(key + " has no PKCS #8 key; convert it with `openssl pkey`");
    }
    var encoded = new PKCS8EncodedKeySpec(Base64.getMimeDecoder().decode(pem.group(1)));
    var secret =
        KeyFactory.getInstance(chain[0].getPublicKey().getAlgorithm()).generatePrivate(encoded);
    KeyStore store = emptyStore();
    store.setKeyEntry("client", secret, new char[0], chain);
    var factory = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
    factory.init(store, new char[0]);
    return factory.getKeyManagers();
  }

  /** For the names that the JDK rejects, whatever the certificate says. */
  private static void requireName(String host, X509Certificate peer) throws IOException {
    try {
      Collection<List<?>> names = peer.getSubjectAlternativeNames();
      if (names == null
          || names.stream()
              .noneMatch(
                  it -> it.get(0).equals(DNS_NAME) && host.equalsIgnoreCase("" + it.get(1)))) {
        throw new SSLPeerUnverifiedException("the certificate does not list the name " + host);
      }
    } catch (CertificateParsingException e) {
      throw new SSLException(e);
    }
  }

  private static Certificate[] certificates(Path file)
      throws IOException, GeneralSecurityException {
    try (InputStream input = Files.newInputStream(file)) {
      var found = CertificateFactory.getInstance("X.509").generateCertificates(input);
      if (found.isEmpty()) {
        throw new IOException(file + " has no certificate");
      }
      return found.toArray(Certificate[]::new);
    }
  }

  private static KeyStore emptyStore() throws IOException, GeneralSecurityException {
    var store = KeyStore.getInstance("PKCS12");
    store.load(null, null);
    return store;
  }
}
