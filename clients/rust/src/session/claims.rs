//! A session's claims of jobs, and how they end: by an event, by their absence from a list, or by
//! the session's own report. All three travel separately. So an event or a list can overtake the
//! response that brings a claim, and a list can overtake the response to a report.

use std::{
    collections::{BTreeMap, BTreeSet},
    future,
    sync::{Arc, Mutex, MutexGuard},
};

use conclave_proto::v1::{JobClaim, SessionClaim, claim_ended::Reason};
use tokio::sync::watch;

use crate::queue::outcome::ClaimEnd;

/// How many events are remembered that match no known claim.
const EARLY_MAX: usize = 1_024;

/// A claim's token and job number, so that older claims come first.
type Key = (u64, u64);

/// The claims of one session that have not ended, and that somebody may ask about.
#[derive(Clone, Debug, Default)]
pub(crate) struct Claims(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    live: BTreeMap<Key, Live>,
    early: BTreeMap<Key, Reason>,
    /// The newest list, and the highest token that it covers.
    listed: BTreeSet<Key>,
    listed_up_to: u64,
}

#[derive(Debug)]
struct Live {
    end: watch::Sender<Option<ClaimEnd>>,
    /// How many final reports are in flight.
    reports: usize,
    /// A list has lacked the claim, perhaps because of one of those reports.
    is_missing: bool,
}

/// Follows one claim until it is dropped.
#[derive(Debug)]
pub(crate) struct Tracked {
    claims: Claims,
    key: Key,
    end: watch::Receiver<Option<ClaimEnd>>,
}

impl Claims {
    /// Adds a claim from the response to a take. It may already have ended.
    pub(crate) fn track(&self, claim: JobClaim) -> Tracked {
        let key = (claim.token, claim.number);
        let (sender, end) = watch::channel(None);
        let live = Live {
            end: sender,
            reports: 0,
            is_missing: false,
        };
        let mut known = self.known();
        known.live.insert(key, live);
        if let Some(reason) = known.early.remove(&key) {
            known.end(key, reason);
        } else if claim.token <= known.listed_up_to && !known.listed.contains(&key) {
            known.end(key, Reason::Ended);
        }
        let claims = self.clone();
        Tracked { claims, key, end }
    }

    /// Whether the claim is tracked, and not known to have ended.
    pub(crate) fn is_live(&self, claim: JobClaim) -> bool {
        self.known().live.contains_key(&(claim.token, claim.number))
    }

    /// Handles the event that a claim has ended.
    pub(crate) fn ended(&self, claim: SessionClaim, reason: Reason) {
        let mut known = self.known();
        let key = (claim.token, claim.number);
        if known.live.contains_key(&key) {
            return known.end(key, reason);
        }
        known.early.insert(key, reason);
        if known.early.len() > EARLY_MAX {
            known.early.pop_first();
        }
    }

    /// Handles a list, of any age, of the session's claims with tokens up to `up_to`.
    pub(crate) fn listed(&self, claims: &[SessionClaim], up_to: u64) {
        let listed = BTreeSet::from_iter(claims.iter().map(|it| (it.token, it.number)));
        let mut known = self.known();
        let covered = known.live.range_mut(..=(up_to, u64::MAX));
        let mut missing = Vec::new();
        for (key, live) in covered.filter(|(key, _)| !listed.contains(*key)) {
            live.is_missing = true;
            missing.push(*key);
        }
        for key in missing {
            known.end_if_missing(key);
        }
        if up_to >= known.listed_up_to {
            (known.listed, known.listed_up_to) = (listed, up_to);
        }
    }

    /// Notes that final reports on these claims are being sent, until [`Claims::reported`].
    pub(crate) fn reporting(&self, claims: impl Iterator<Item = JobClaim>) {
        let mut known = self.known();
        for claim in claims {
            if let Some(live) = known.live.get_mut(&(claim.token, claim.number)) {
                live.reports += 1;
            }
        }
    }

    /// Handles the outcomes of reports: how each has ended its claim, unless it had no effect.
    pub(crate) fn reported(&self, outcomes: impl Iterator<Item = (JobClaim, Option<Reason>)>) {
        let mut known = self.known();
        for (claim, outcome) in outcomes {
            let key = (claim.token, claim.number);
            if let Some(reason) = outcome {
                known.end(key, reason);
            } else if let Some(live) = known.live.get_mut(&key) {
                live.reports -= 1;
                known.end_if_missing(key);
            }
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().expect("the claims mutex is not poisoned")
    }
}

impl Known {
    fn end(&mut self, key: Key, reason: Reason) {
        let Some(live) = self.live.remove(&key) else {
            return;
        };
        live.end.send_replace(match reason {
            Reason::Cancelled => Some(ClaimEnd::Cancelled),
            Reason::TimedOut => Some(ClaimEnd::TimedOut),
            Reason::Ended => Some(ClaimEnd::Ended),
            // The job's handler may continue with other work.
            Reason::Done => None,
        });
    }

    fn end_if_missing(&mut self, key: Key) {
        let live = self.live.get(&key);
        if live.is_some_and(|live| live.is_missing && live.reports == 0) {
            self.end(key, Reason::Ended);
        }
    }
}

impl Tracked {
    /// Resolves when the claim has ended, unless its job was completed.
    pub(crate) async fn ended(&self) -> ClaimEnd {
        let mut end = self.end.clone();
        let ended = end.wait_for(Option::is_some).await.map(|it| it.clone());
        match ended {
            Ok(Some(end)) => end,
            _ => future::pending().await,
        }
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        self.claims.known().live.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::iter::once;

    use futures_util::FutureExt as _;

    use super::*;

    fn claim(token: u64) -> JobClaim {
        JobClaim { number: 1, token }
    }

    fn announced(token: u64) -> SessionClaim {
        SessionClaim { number: 1, token }
    }

    fn end(tracked: &Tracked) -> Option<ClaimEnd> {
        tracked.ended().now_or_never()
    }

    #[test]
    fn the_newest_events_that_overtake_their_takes_are_remembered() {
        let claims = Claims::default();
        for token in 1..=EARLY_MAX as u64 + 1 {
            claims.ended(announced(token), Reason::TimedOut);
        }
        assert_eq!(end(&claims.track(claim(1))), None);
        assert_eq!(end(&claims.track(claim(2))), Some(ClaimEnd::TimedOut));
        assert!(claims.known().live.is_empty());
    }

    #[test]
    fn a_list_ends_the_claims_that_it_covers_and_lacks() {
        let claims = Claims::default();
        let tracked = [4, 5, 6, 7].map(|token| claims.track(claim(token)));
        claims.listed(&[], 0);
        claims.ended(announced(4), Reason::Done);
        claims.listed(&[announced(5)], 6);
        let ends = tracked.each_ref().map(end);
        assert_eq!(ends, [None, None, Some(ClaimEnd::Ended), None]);
    }

    #[test]
    fn a_late_take_is_checked_against_the_newest_list() {
        let claims = Claims::default();
        claims.listed(&[announced(5)], 6);
        claims.listed(&[], 4);
        let ends = [5, 6, 7].map(|token| end(&claims.track(claim(token))));
        assert_eq!(ends, [None, Some(ClaimEnd::Ended), None]);
    }

    #[test]
    fn a_list_that_overtakes_a_report_counts_only_if_that_had_no_effect() {
        let ended = Some(ClaimEnd::Ended);
        for (outcome, expected) in [(Some(Reason::Done), None), (None, ended)] {
            let claims = Claims::default();
            let tracked = claims.track(claim(5));
            claims.reporting(once(claim(5)));
            claims.listed(&[], 5);
            assert_eq!(end(&tracked), None);
            claims.reported(once((claim(5), outcome)));
            claims.listed(&[], 5);
            assert_eq!(end(&tracked), expected);
        }
    }
}
