//! Checks the guarantees of a queue policy against what clients observe. Tokens and response
//! revisions give claims and reports a total order.

use std::collections::BTreeMap;

use super::{
    Verdict, broken,
    jobs::{Claim, at_least_us},
};

/// Live claims never exceed the queue's concurrency limit.
const CONCURRENCY: &str = "jobs_concurrency";
/// New claims never exceed the queue's rate and burst limits in any interval.
const RATE: &str = "jobs_rate";
/// No extension gives an attempt more time than its timeout.
const TIMEOUT: &str = "jobs_timeout";
/// A cancelled job is never claimed or reported on.
const CANCEL: &str = "jobs_cancel";
/// A retained job has its worker's result, or indicates that the result was dropped.
const RESULT: &str = "jobs_result";
/// A snoozed job waits for its delay.
const SNOOZE: &str = "jobs_snooze";

pub(crate) const CONCURRENCY_MAX: u32 = 2;
/// Per second.
pub(crate) const RATE_MAX: u32 = 4;
pub(crate) const BURST_MAX: u32 = 2;
pub(crate) const ATTEMPT_TIMEOUT_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Policies {
    /// By token and number.
    claims: BTreeMap<(u64, u64), Seen>,
    /// The revision at which each job was cancelled.
    cancelled: BTreeMap<u64, u64>,
}

#[derive(Debug)]
struct Seen {
    /// The claim started between `called_us` and `responded_us`.
    called_us: u64,
    responded_us: u64,
    /// The claim was live at least until this revision.
    live_until: u64,
    /// The job must not run again before this time.
    snoozed_until_us: u64,
}

impl Policies {
    pub(crate) fn taken(&mut self, claim: Claim, called_us: u64, responded_us: u64) {
        let seen = Seen {
            called_us,
            responded_us,
            live_until: claim.token + 1,
            snoozed_until_us: 0,
        };
        self.claims.insert((claim.token, claim.number), seen);
    }

    /// The cluster accepted a report at `revision`. A nonzero delay means a snooze.
    pub(crate) fn reported(&mut self, claim: Claim, revision: u64, called_us: u64, delay_ms: u64) {
        if let Some(seen) = self.claims.get_mut(&(claim.token, claim.number)) {
            seen.live_until = revision;
            seen.snoozed_until_us = if delay_ms == 0 {
                0
            } else {
                called_us + at_least_us(delay_ms)
            };
        }
    }

    pub(crate) fn cancelled(&mut self, number: u64, revision: u64) {
        self.cancelled.insert(number, revision);
    }

    /// Checks the remaining time of a claim.
    pub(crate) fn time_left(number: u64, left_ms: Option<u64>) -> Verdict {
        if left_ms.is_some_and(|left_ms| left_ms <= ATTEMPT_TIMEOUT_MS + 1) {
            Ok(())
        } else {
            broken(
                TIMEOUT,
                format!("an attempt of job {number} has {left_ms:?} ms left"),
            )
        }
    }

    /// Checks the result of a retained job; `kept` is `None` if the result was dropped.
    pub(crate) fn result(number: u64, kept: Option<&[u8]>, acked: &[u8]) -> Verdict {
        if kept.is_none_or(|kept| kept == acked) {
            Ok(())
        } else {
            broken(RESULT, format!("job {number} has wrong result {kept:?}"))
        }
    }

    pub(crate) fn check_final(&self) -> Verdict {
        let claims = Vec::from_iter(&self.claims);
        for (at, ((token, number), seen)) in claims.iter().enumerate() {
            if self
                .cancelled
                .get(number)
                .is_some_and(|at| *at < seen.live_until)
            {
                return broken(
                    CANCEL,
                    format!("job {number} continued after it was cancelled"),
                );
            }
            let mut live = 1;
            for (count, ((_, other), earlier)) in (2..).zip(claims[..at].iter().rev()) {
                live += u32::from(earlier.live_until > *token);
                if other == number && seen.responded_us < earlier.snoozed_until_us {
                    return broken(
                        SNOOZE,
                        format!("job {number} ran before its snooze delay ended"),
                    );
                }
                // A new leader's time may be ahead of the last entry, which fills the bucket once.
                let beyond_bursts = u64::saturating_sub(count, 2 * u64::from(BURST_MAX));
                let needed_us = at_least_us(beyond_bursts * 1_000 / u64::from(RATE_MAX));
                if seen.responded_us.saturating_sub(earlier.called_us) < needed_us {
                    return broken(
                        RATE,
                        format!("{count} claims up to token {token} exceed the rate limit"),
                    );
                }
            }
            if live > CONCURRENCY_MAX {
                return broken(
                    CONCURRENCY,
                    format!("{live} claims are live at token {token}"),
                );
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checker(verdict: Verdict) -> &'static str {
        verdict.map_or_else(|violation| violation.checker, |()| "")
    }

    /// Claims jobs 1 to `count`, `apart_ms` apart. Job n has token 10 * n.
    fn claimed(count: u64, apart_ms: u64) -> Policies {
        let mut policies = Policies::default();
        for number in 1..=count {
            let at_us = number * apart_ms * 1_000;
            policies.taken(claim(number), at_us, at_us);
        }
        policies
    }

    fn claim(number: u64) -> Claim {
        Claim {
            number,
            token: 10 * number,
        }
    }

    #[test]
    fn finds_too_many_claims_at_once_and_per_second() {
        let mut policies = claimed(9, 250);
        policies.reported(claim(1), 35, 0, 0);
        assert_eq!(policies.check_final(), Ok(()));
        policies.reported(claim(2), 36, 0, 0);
        assert_eq!(checker(policies.check_final()), CONCURRENCY);
        assert_eq!(checker(claimed(9, 100).check_final()), RATE);
    }

    #[test]
    fn finds_jobs_that_ignore_a_cancellation_or_a_snooze() {
        let mut policies = claimed(1, 1);
        policies.cancelled(1, 11);
        assert_eq!(policies.check_final(), Ok(()));
        policies.reported(claim(1), 12, 0, 0);
        assert_eq!(checker(policies.check_final()), CANCEL);
        let mut policies = claimed(1, 1);
        policies.reported(claim(1), 11, 1_000, 500);
        policies.taken(
            Claim {
                number: 1,
                token: 12,
            },
            2_000,
            3_000,
        );
        assert_eq!(checker(policies.check_final()), SNOOZE);
    }

    #[test]
    fn finds_endless_attempts_and_wrong_results() {
        assert_eq!(checker(Policies::time_left(1, None)), TIMEOUT);
        assert_eq!(checker(Policies::time_left(1, Some(2_000))), TIMEOUT);
        assert_eq!(Policies::result(1, None, b"x"), Ok(()));
        assert_eq!(checker(Policies::result(1, Some(b""), b"x")), RESULT);
    }
}
