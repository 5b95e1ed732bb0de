package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Function;

/** A request for a lock or a leadership. */
record Contest(Client client, String method, List<String> names, Map<String, Object> body) {
  /** What the cluster has granted, at or before the revision, and to whom. */
  record Won(
      Client client,
      Session session,
      List<String> names,
      String owner,
      String party,
      long token,
      long revision) {}

  /** Distinct owners make the threads of one session exclude each other. */
  static String newOwner() {
    return Long.toHexString(ThreadLocalRandom.current().nextLong());
  }

  /** Waits for its turn. A call that fails or is interrupted leaves nothing behind. */
  <G extends Grant> Optional<G> enter(long wait, Function<Won, G> kind)
      throws InterruptedException {
    return client.obstacles.during(
        names, () -> client.waits.run(body, wait, left -> tryAcquire(left, kind)));
  }

  /** Does not wait, and fails with the cluster's {@code LOCK_HELD} instead. */
  Grant enterNow() throws InterruptedException {
    try {
      return Time.within(client.transport.timeout, () -> acquire(0, Grant::new));
    } catch (ConclaveException e) {
      if (!e.is("LOCK_HELD")) {
        throw e;
      }
      // The cluster's message does not name the lock.
      var named = new ConclaveException(e.reason(), name() + " is held: " + e.getMessage());
      named.metadata.putAll(e.metadata);
      throw named;
    }
  }

  private <G extends Grant> Optional<G> tryAcquire(long wait, Function<Won, G> kind)
      throws InterruptedException {
    try {
      return Optional.of(acquire(wait, kind));
    } catch (ConclaveException e) {
      if (!e.is("LOCK_HELD", "WAIT_TIMED_OUT")) {
        throw e;
      }
      client.obstacles.report(e);
      return Optional.empty();
    }
  }

  private <G extends Grant> G acquire(long wait, Function<Won, G> kind)
      throws InterruptedException {
    Session session = client.session();
    String party = isLock() ? Blocks.enclosingParty(session) : null;
    String owner = newOwner();
    try (var request = new Request(session)) {
      var fields = Wire.with(body, "owner", owner, "party", party);
      JsonNode response =
          request.await(method, fields, wait, () -> cancel(session, owner, request.id()));
      long token = response.path(isLock() ? "token" : "term").asLong();
      long revision = response.at("/header/revision").asLong();
      G grant =
          kind.apply(
              new Won(
                  client, session, names, owner, party == null ? owner : party, token, revision));
      session.holdings.add(grant);
      Blocks.enter(grant);
      return grant;
    }
  }

  /** The first name identifies a set of locks. */
  private String name() {
    return names.get(0);
  }

  private boolean isLock() {
    return method.startsWith("lock/");
  }

  private void cancel(Session session, String owner, long request) throws InterruptedException {
    var fields = Wire.with(session.identity(), "name", name(), "owner", owner, "request", request);
    try {
      session.repeat(method.replaceFirst("/.*", "/cancel"), () -> fields, Transport.Kind.RELEASE);
    } catch (ConclaveException e) {
      // Denied only if the session has nothing to cancel.
      if (!e.is("PERMISSION_DENIED") && !e.reason().startsWith("INVALID_")) {
        throw e;
      }
    }
  }
}
