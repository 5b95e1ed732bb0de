//! A session hears of each of its claims that it does not end itself.

use std::collections::{BTreeMap, BTreeSet};

use super::{Verdict, broken, jobs::Claim};

const CLAIM_EVENTS: &str = "claim_events";

/// What one entry did to the claims of sessions.
#[derive(Debug, Default)]
pub(crate) struct ClaimFacts {
    /// With the session.
    pub(crate) begun: Vec<(Claim, i64)>,
    /// The claims that a session has reported on, and those of which it got an event.
    pub(crate) reported: BTreeSet<(Claim, i64)>,
    pub(crate) announced: BTreeSet<(Claim, i64)>,
    pub(crate) ended_sessions: BTreeSet<i64>,
    /// The jobs whose claims may have ended, with their tokens after the entry.
    pub(crate) changed: BTreeMap<u64, u64>,
}

#[derive(Debug, Default)]
pub(crate) struct SessionClaims {
    /// With the session.
    live: BTreeMap<Claim, i64>,
}

impl SessionClaims {
    /// Follows one entry.
    pub(crate) fn entry(&mut self, mut facts: ClaimFacts) -> Verdict {
        self.live.extend(facts.begun);
        let has_ended = |claim: &Claim, _: &mut _| {
            facts
                .changed
                .get(&claim.number)
                .is_some_and(|token| *token != claim.token)
        };
        for (claim, session) in self.live.extract_if(.., has_ended) {
            let is_known = facts.announced.remove(&(claim, session))
                || facts.reported.contains(&(claim, session))
                || facts.ended_sessions.contains(&session);
            if !is_known {
                let what = format!("session {session:x} does not hear that {claim:?} has ended");
                return broken(CLAIM_EVENTS, what);
            }
        }
        if let Some((claim, session)) = facts.announced.first() {
            let what = format!("session {session:x} hears of {claim:?}, which it has not lost");
            return broken(CLAIM_EVENTS, what);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLAIM: Claim = Claim {
        number: 1,
        token: 7,
    };

    /// Checks an entry while session 5 holds a claim.
    fn check(change: impl FnOnce(&mut ClaimFacts)) -> Result<(), &'static str> {
        let (mut checker, mut facts) = (SessionClaims::default(), ClaimFacts::default());
        facts.begun.push((CLAIM, 5));
        change(&mut facts);
        checker.entry(facts).map_err(|it| it.checker)
    }

    #[test]
    fn finds_missing_and_false_events() {
        let end = |it: &mut ClaimFacts| it.changed.extend([(1, 0)]);
        let announce = |it: &mut ClaimFacts| it.announced.extend([(CLAIM, 5)]);
        assert_eq!(check(end), Err(CLAIM_EVENTS));
        assert_eq!(check(announce), Err(CLAIM_EVENTS));
        let both = check(|it| {
            end(it);
            announce(it);
        });
        assert_eq!(both, Ok(()));
    }
}
