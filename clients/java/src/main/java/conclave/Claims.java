package conclave;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Set;

/** Tells a session's jobs when their claims end. Takes, events and lists arrive in any order. */
final class Claims {
  /** A later list reveals an end that was forgotten. */
  private static final int EARLY_ENDS_MAX = 1024;

  private final Map<Map<String, Object>, Job> held = new HashMap<>();

  /** Those that may have overtaken the response of their take, oldest first. */
  private final Map<Map<String, Object>, StopReason> earlyEnds = new LinkedHashMap<>();

  private final Set<Map<String, Object>> listed = new HashSet<>();
  private long listedUpTo;

  synchronized void add(Job job) {
    held.put(job.claim, job);
    if (earlyEnds.containsKey(job.claim)) {
      job.lose(earlyEnds.remove(job.claim));
    } else if (isUnlisted(job) || job.session.loss() != null) {
      job.lose(StopReason.LOST);
    }
  }

  /** Call it before the job is reported, since that also takes it off the lists. */
  synchronized void remove(Job job) {
    held.remove(job.claim);
  }

  /** Whether the job is yet to be reported, and its claim is not known to have ended. */
  synchronized boolean isHeld(Job job) {
    return held.containsKey(job.claim) && !job.lost.isDone();
  }

  synchronized void loseAll() {
    held.values().forEach(it -> it.lose(StopReason.LOST));
  }

  /** Returns false if no handler has the job. None can start for it afterwards. */
  synchronized boolean onEnded(JsonNode event) {
    Map<String, Object> claim = Job.claimOf(event.path("claim"));
    StopReason reason = StopReason.ofClaimEnd(event.path("reason").asText());
    if (held.containsKey(claim)) {
      held.get(claim).lose(reason);
    } else if (earlyEnds.putIfAbsent(claim, reason) == null && earlyEnds.size() > EARLY_ENDS_MAX) {
      earlyEnds.remove(earlyEnds.keySet().iterator().next());
    }
    return held.containsKey(claim);
  }

  synchronized void onAttached(JsonNode attached) {
    long upTo = attached.path("claims_up_to").asLong();
    if (upTo < listedUpTo) {
      return;
    }
    listedUpTo = upTo;
    listed.clear();
    attached.path("claims").forEach(it -> listed.add(Job.claimOf(it)));
    held.values().stream().filter(this::isUnlisted).forEach(it -> it.lose(StopReason.LOST));
  }

  private boolean isUnlisted(Job job) {
    return job.token() <= listedUpTo && !listed.contains(job.claim);
  }
}
