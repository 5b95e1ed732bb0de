package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.net.ConnectException;
import java.net.ProtocolException;
import java.net.UnknownHostException;
import java.net.http.HttpConnectTimeoutException;
import java.util.Map;
import java.util.regex.Pattern;

/**
 * An endpoint may have the wrong port or scheme, or lead to a proxy, and what it sends then means
 * little to a user. So each such error names the endpoint and the likely cause, and quotes only
 * plain text.
 */
final class Diagnosis {
  private static final Pattern PLAIN_TEXT = Pattern.compile("[\\p{Print}\\s&&[^<]]*");
  private static final int QUOTE_BYTES_MAX = 200;

  /** How Conclave, nginx, Go, Apache and Tomcat reject plain HTTP on a port with TLS. */
  private static final Pattern ASKS_FOR_TLS =
      Pattern.compile("TLS only|HTTPS (port|server)|SSL-enabled|requires TLS");

  /** Other servers respond with an alert, which begins like this. */
  private static final String TLS_ALERT = "\u0015\u0003";

  /** How the JDK reports a response to its handshake that is not TLS, or none. */
  private static final Pattern LACKS_TLS =
      Pattern.compile("(?i)unrecognized SSL message|terminated the handshake");

  /** Any JSON object would otherwise pass for a session without a TTL, or for the timestamp 0. */
  private static final Map<String, String> REQUIRED_FIELDS =
      Map.of("/v1/session/open", "session_id", "/v1/oracle/get", "first");

  private Diagnosis() {}

  /** The error for a response that is not from Conclave. */
  static ConclaveException ofResponse(Server server, Response response) {
    int status = response.status();
    String detail = ("HTTP " + status + " " + quote(response.body(), "")).strip();
    if (status == 413) {
      return new ConclaveException("REQUEST_TOO_LARGE", server + ": " + detail);
    } else if (isTemporary(status)) {
      return new UnavailableException("", server + ": " + detail, true);
    } else if (Response.isSuccess(status)) {
      // A proxy may also have damaged the response of a member.
      return new UnavailableException("", lacksApi(server, detail), true);
    }
    String reason = status == 404 ? "UNROUTED" : "";
    if (server.hasServed()) {
      // A failover would repeat all waits, which the proxy might then reject too.
      return new ConclaveException(reason, server + ": " + detail);
    }
    boolean needsTls = !server.isSecure && ASKS_FOR_TLS.matcher(response.body()).find();
    String message = needsTls ? expectsTls(server) : lacksApi(server, detail);
    var error = new ConclaveException(reason, message);
    error.wrongEndpoint = server;
    return error;
  }

  /**
   * Whether a successful response is evidently that of another JSON API. An empty object fits any
   * message.
   */
  static boolean isForeign(String path, JsonNode body) {
    String field = REQUIRED_FIELDS.get(path);
    return field != null && !body.isEmpty() && !body.has(field);
  }

  /** The error for a request that got no HTTP response. */
  static UnavailableException ofFailure(Server server, Throwable cause) {
    boolean isUnsent =
        cause instanceof ConnectException
            || cause instanceof UnknownHostException
            || cause instanceof HttpConnectTimeoutException;
    String text = cause.toString(), message;
    if (!server.isSecure && text.contains(TLS_ALERT)) {
      message = expectsTls(server);
    } else if (cause instanceof ProtocolException || text.contains("status line")) {
      message = lacksApi(server, quote(cause.getMessage(), "the response is not HTTP/1.1"));
    } else if (!server.hasServed() && LACKS_TLS.matcher(text).find()) {
      message = server + " does not seem to use TLS; use http://";
      if (text.contains("terminated")) {
        message += " (it closed the connection, as a proxy without a backend also does)";
      }
    } else {
      String advice = server.hasServed() ? "" : advice(text, isUnsent);
      return server.noteFailure(Wire.printable(text) + advice, !isUnsent);
    }
    return new UnavailableException("", message, !isUnsent);
  }

  /** The error for a request that has timed out. */
  static UnavailableException ofSilence(Server server) {
    return server.noteFailure("no response" + (server.hasServed() ? "" : advice("", false)), true);
  }

  private static String advice(String failure, boolean isUnsent) {
    if (failure.contains("SSL")) {
      return "; check the certificates, and that this is not a peer port";
    }
    return isUnsent
        ? "; check the address, and that the server is running"
        : "; it may be a peer port or another server, or need other TLS settings";
  }

  /** RFC 9110, section 15: an unknown status counts as its class, and an invalid one as 5xx. */
  private static boolean isTemporary(int status) {
    return status == 408 || status == 429 || status >= 500 && status != 501 && status != 505;
  }

  private static String lacksApi(Server server, String detail) {
    return "%s does not serve Conclave's client API (%s); it may be a peer port, a metrics port or another server. The client port is 2379 by default"
        .formatted(server, detail);
  }

  private static String expectsTls(Server server) {
    return server + " seems to expect TLS; use https://";
  }

  private static String quote(String text, String otherwise) {
    String start = Wire.cut(String.valueOf(text), QUOTE_BYTES_MAX);
    return PLAIN_TEXT.matcher(start).matches() ? Wire.printable(start).strip() : otherwise;
  }
}
