package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;

/** The grants of a session, and the events that report their loss. */
final class Holdings {
  private static final Set<Loss.Reason> SESSION_ENDS =
      Set.of(
          Loss.Reason.SESSION_EXPIRED,
          Loss.Reason.SESSION_CLOSED,
          Loss.Reason.REVOKED,
          Loss.Reason.SUPERSEDED);

  private final Session session;
  private final Map<Long, Grant> grants = new HashMap<>();

  /** An event can overtake the response that grants the lock. */
  private final Map<Long, Loss> earlyLosses = new HashMap<>();

  private final Set<Long> listed = new HashSet<>();
  private long listedRevision;

  Holdings(Session session) {
    this.session = session;
  }

  /** Call it before the grant's request is finished. */
  synchronized void add(Grant grant) {
    grants.put(grant.token(), grant);
    Loss loss = earlyLosses.getOrDefault(grant.token(), session.loss());
    if (loss != null) {
      grant.lose(loss);
    }
    checkListed(grant);
  }

  synchronized void remove(Grant grant) {
    grants.remove(grant.token());
  }

  synchronized void loseAll(Loss loss) {
    grants.values().forEach(it -> it.lose(loss));
  }

  /** The party of a grant that the current thread has acquired and not released, or null. */
  synchronized String enclosingParty() {
    var own = grants.values().stream().filter(it -> it.thread == Thread.currentThread());
    return own.findAny().map(it -> it.party).orElse(null);
  }

  void follow() throws InterruptedException {
    for (int failures = 0; session.loss() == null; failures++) {
      try {
        session.transport.await("session/watch", session::identity, 1, session.ended, this::onLine);
      } catch (ConclaveException e) {
        failures = e.is("INTERRUPTED") ? 0 : failures;
      }
      Time.backOff(failures, session.ended);
    }
  }

  private synchronized void onLine(String line) {
    JsonNode event = Wire.decode(line).path("result");
    if (event.has("ended")) {
      session.end(Loss.of(event.get("ended")));
    } else if (event.has("grant_lost")) {
      onLoss(event.get("grant_lost"));
    } else if (event.has("attached")) {
      // These come first because they have the reason, which the list of grants lacks.
      event.at("/attached/forced").forEach(this::onLoss);
      if (event.path("revision").asLong() >= listedRevision) {
        listedRevision = event.path("revision").asLong();
        listed.clear();
        event.at("/attached/grants").forEach(it -> listed.add(it.path("token").asLong()));
        grants.values().forEach(this::checkListed);
      }
    }
  }

  private void onLoss(JsonNode lost) {
    long token = lost.at("/grant/token").asLong();
    Loss loss = Loss.of(lost);
    if (SESSION_ENDS.contains(loss.reason())) {
      // The session's own event comes later, when the holder may already have made its next call.
      session.end(loss);
    }
    if (session.numbers.isIdle()) {
      earlyLosses.clear();
    }
    if (grants.containsKey(token)) {
      grants.get(token).lose(loss);
    } else {
      earlyLosses.putIfAbsent(token, loss);
    }
  }

  private void checkListed(Grant grant) {
    if (grant.revision <= listedRevision && !listed.contains(grant.token())) {
      grant.lose(new Loss(Loss.Reason.KEY_DELETED));
    }
  }
}
