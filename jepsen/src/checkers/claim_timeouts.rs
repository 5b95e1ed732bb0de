//! A claim with a timeout, as a worker's stream has them, lasts for as long as it is extended, and
//! no longer. The queue is compared whenever an entry has a call for it.

use std::collections::BTreeMap;

use super::{
    Verdict, broken,
    queue_facts::{CLAIM_MS, Fact, Listing, Report, Stage},
};

const NAME: &str = "claim_timeouts";

#[derive(Debug, Default)]
pub(crate) struct ClaimTimeouts {
    /// By job number.
    claims: BTreeMap<u64, Claim>,
}

#[derive(Clone, Copy, Debug)]
struct Claim {
    token: u64,
    session: i64,
    until_ms: u64,
}

impl ClaimTimeouts {
    /// `is_alive` says whether a session has outlived the entry.
    pub(crate) fn entry(
        &mut self,
        now_ms: u64,
        facts: &[Fact],
        after: &Listing,
        is_alive: impl Fn(i64) -> bool,
    ) -> Verdict {
        self.claims.retain(|_, claim| now_ms <= claim.until_ms);
        let until_ms = now_ms + CLAIM_MS;
        for fact in facts {
            match *fact {
                Fact::Claimed {
                    number,
                    token,
                    session,
                    ..
                } => {
                    let claim = Claim {
                        token,
                        session,
                        until_ms,
                    };
                    let earlier = self.claims.insert(number, claim);
                    if let Some(earlier) = earlier.filter(|it| is_alive(it.session)) {
                        return broken(NAME, format!("job {number} left {earlier:?} early"));
                    }
                }
                Fact::Reported(number, report) => {
                    let Some(claim) = self.claims.remove(&number) else {
                        return broken(NAME, format!("job {number} accepted a late report"));
                    };
                    if report == Report::Extended {
                        self.claims.insert(number, Claim { until_ms, ..claim });
                    }
                }
                _ => {}
            }
        }
        self.claims.retain(|_, claim| is_alive(claim.session));
        self.compare(now_ms, after)
    }

    fn compare(&self, now_ms: u64, after: &Listing) -> Verdict {
        let expected = self.claims.iter().map(|(number, it)| (*number, it.token));
        let found = after.iter().filter_map(|(number, job)| match job.stage {
            Stage::Claimed(token) => Some((*number, token)),
            _ => None,
        });
        if expected.eq(found.clone()) {
            return Ok(());
        }
        let (expected, found) = (&self.claims, Vec::from_iter(found));
        let what = format!("at {now_ms} ms the claims are {found:?}, not {expected:?}");
        broken(NAME, what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::queue_facts::{claimed, listing};

    #[test]
    fn a_claim_ends_neither_early_nor_late() {
        let (held, free) = (listing(&[Stage::Claimed(7)]), listing(&[Stage::Ready]));
        let end_ms = 100 + CLAIM_MS;
        for (now_ms, after, is_valid) in [
            (end_ms, &held, true),
            (end_ms, &free, false),
            (end_ms + 1, &held, false),
            (end_ms + 1, &free, true),
        ] {
            let mut checker = ClaimTimeouts::default();
            checker.entry(0, &[claimed(1)], &held, |_| true).unwrap();
            let extended = [Fact::Reported(1, Report::Extended)];
            checker.entry(100, &extended, &held, |_| true).unwrap();
            let verdict = checker.entry(now_ms, &[], after, |_| true);
            assert_eq!(verdict.is_ok(), is_valid, "{verdict:?}");
        }
    }
}
