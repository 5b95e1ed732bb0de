package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Predicate;

/** The grants of a session, and the events about them. */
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

  private final Set<Long> earlyStepDowns = new HashSet<>();

  /** By owner. */
  private final Map<String, Membership> members = new HashMap<>();

  private final Set<Long> listed = new HashSet<>();
  private long listedRevision;

  /** Of the newest event or list. Lists also come with renewals, so they arrive in any order. */
  private long knownRevision;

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
    if (earlyStepDowns.remove(grant.token()) && grant instanceof Leadership leadership) {
      leadership.askToStepDown();
    }
    checkListed(grant);
  }

  synchronized void remove(Grant grant) {
    grants.remove(grant.token());
  }

  /** Call it before the member joins. */
  synchronized void add(Membership member) {
    members.put(member.owner, member);
  }

  /** Also forgets the slots that it has not resigned, since leaving frees them. */
  synchronized void remove(Membership member) {
    members.remove(member.owner);
    grants.values().removeIf(it -> member.owner.equals(it.identity.get("owner")));
  }

  synchronized void loseAll(Loss loss) {
    grants.values().forEach(it -> it.lose(loss));
  }

  /** Done once the holders have closed those of the current grants that match. */
  synchronized CompletableFuture<Void> released(Predicate<Grant> filter) {
    var releases = grants.values().stream().filter(filter).map(it -> it.released);
    return CompletableFuture.allOf(releases.toArray(CompletableFuture<?>[]::new));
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

  synchronized void onLine(String line) {
    JsonNode event = Wire.decode(line).path("result");
    if (event.has("claim_ended")) {
      // Its revision says nothing about grants.
      JsonNode ended = event.get("claim_ended");
      if (!session.claims.onEnded(ended)) {
        // The response to a repeated take may lack the job, and no handler would confirm its stop.
        session.cleanUp(session.releases, () -> Job.confirmStop(session, ended.path("claim")));
      }
      return;
    }
    long revision = event.path("revision").asLong();
    knownRevision = Math.max(knownRevision, revision);
    if (event.has("ended")) {
      session.end(Loss.of(event.get("ended")));
    } else if (event.has("grant_lost")) {
      onLoss(event.get("grant_lost"));
    } else if (event.has("step_down")) {
      onStepDown(event.get("step_down"));
    } else if (event.has("slot_granted") && revision > listedRevision) {
      onGrant(event.get("slot_granted"));
    } else if (event.has("attached")) {
      onAttached(event.get("attached"), revision);
    }
  }

  /** Handles the lists of the session's grants and claims at a revision. */
  synchronized void onAttached(JsonNode attached, long revision) {
    session.claims.onAttached(attached);
    // These come first because they have the reason, which the list of grants lacks.
    attached.path("forced").forEach(this::onLoss);
    if (revision < knownRevision) {
      return;
    }
    var held = new ArrayList<JsonNode>();
    attached.path("grants").forEach(held::add);
    knownRevision = revision;
    listedRevision = revision;
    listed.clear();
    held.forEach(it -> listed.add(it.path("token").asLong()));
    grants.values().forEach(this::checkListed);
    held.sort(Comparator.comparingLong(it -> it.path("token").asLong()));
    held.forEach(this::onGrant);
    attached.path("step_downs").forEach(this::onStepDown);
  }

  private void onGrant(JsonNode grant) {
    Membership member = members.get(grant.path("owner").asText());
    if (member != null) {
      member.onGrant(grant.path("lock").asText(), grant.path("token").asLong());
    }
  }

  private void onStepDown(JsonNode request) {
    long token = request.path("token").asLong();
    if (session.numbers.isIdle()) {
      earlyStepDowns.clear();
    }
    if (grants.get(token) instanceof Leadership leadership) {
      leadership.askToStepDown();
    } else if (request.hasNonNull("within_ms")) {
      // A request without a deadline is for a slot, so it cannot overtake its grant.
      earlyStepDowns.add(token);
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
