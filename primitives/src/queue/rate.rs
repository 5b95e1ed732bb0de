//! The rate limit of a queue: a token bucket driven by log time.
//!
//! Its only state is the time at which it will be full again, so it needs no refill timer.

use conclave_core::{
    apply_version::RATE_KEEPS_SPENT_TOKENS_SINCE, ids::LogTime, machine::View, planted,
};
use conclave_proto::internal::QueuePolicy;

use super::{
    commands::{Commands, or},
    stored,
};

const NS_PER_MS: u64 = 1_000_000;
/// Timers fire slightly late. The default burst covers this delay, so the rate is still reached.
/// Changing it needs a new apply version.
const LATE_MS: u64 = 10;
/// With longer intervals between claims, a delay of `LATE_MS` costs less than a tenth of the rate,
/// which does not justify a burst. Changing it needs a new apply version.
const SLOW_MS: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bucket {
    pub(super) period_ms: u64,
    pub(super) burst: u32,
    /// The time to refill one token.
    token_ns: u64,
}

impl Bucket {
    /// `None` if the queue has no rate limit.
    pub(super) fn of(policy: QueuePolicy) -> Option<Self> {
        let rate = Some(u64::from(policy.rate_max())).filter(|rate| *rate != 0)?;
        let period_ms = or(policy.rate_period_ms(), 1_000);
        let late = if period_ms > rate * SLOW_MS {
            0
        } else {
            (rate * LATE_MS).div_ceil(period_ms)
        };
        Some(Self {
            period_ms,
            burst: or(
                policy.burst_max(),
                u32::try_from(late + 1).unwrap_or(u32::MAX),
            ),
            token_ns: period_ms.saturating_mul(NS_PER_MS).div_ceil(rate),
        })
    }

    /// How many claims may begin now.
    pub(super) fn tokens(self, view: View<'_>, queue: &str) -> usize {
        if planted!(IgnoreTheRate) {
            return usize::MAX;
        }
        let missing = (full_at_ns(view, queue) - now_ns(view)).div_ceil(self.token_ns);
        u64::from(self.burst).saturating_sub(missing) as usize
    }

    /// When an empty bucket has a token again.
    pub(super) fn next_token(self, view: View<'_>, queue: &str) -> LogTime {
        let others_ns = self.token_ns.saturating_mul(u64::from(self.burst) - 1);
        full_at_ns(view, queue)
            .saturating_sub(others_ns)
            .div_ceil(NS_PER_MS)
    }
}

impl Commands<'_, '_> {
    pub(super) fn spend(&mut self, bucket: Bucket, queue: &str, tokens: usize) {
        let spent_ns = bucket.token_ns.saturating_mul(tokens as u64);
        let full_at_ns = full_at_ns(self.context.view(), queue).saturating_add(spent_ns);
        self.set_full_at(queue, full_at_ns);
    }

    /// Switches to another limit. Spent tokens stay spent, up to the new burst.
    pub(super) fn change_rate(&mut self, queue: &str, new: Option<Bucket>) {
        let old = Bucket::of(self.index.policy(queue));
        let view = self.context.view();
        if old == new {
            return;
        }
        let missing_ns = full_at_ns(view, queue) - now_ns(view);
        self.reset_rate(queue);
        if let Some((old, new)) = old.zip(new)
            && missing_ns > 0
            && view.system.apply_version() >= RATE_KEEPS_SPENT_TOKENS_SINCE
        {
            let scaled =
                u128::from(missing_ns) * u128::from(new.token_ns) / u128::from(old.token_ns);
            let empty_ns = new.token_ns.saturating_mul(new.burst.into());
            let missing_ns = u64::try_from(scaled).unwrap_or(u64::MAX).min(empty_ns);
            self.set_full_at(queue, now_ns(view).saturating_add(missing_ns));
        }
    }

    fn set_full_at(&mut self, queue: &str, full_at_ns: u64) {
        let value = full_at_ns.to_be_bytes().to_vec().into();
        self.context
            .records
            .put(stored::rate_key(queue), value, None);
    }

    /// Fills the bucket, and ends the wait for its next token.
    pub(super) fn reset_rate(&mut self, queue: &str) {
        if self.context.records.delete(&stored::rate_key(queue)) {
            self.context.records.delete(&stored::throttle_key(queue));
        }
    }
}

/// When the bucket is full again; never in the past.
fn full_at_ns(view: View<'_>, queue: &str) -> u64 {
    let record = view.records.get(&stored::rate_key(queue));
    record
        .map_or(0, |it| stored::number(&it.value))
        .max(now_ns(view))
}

fn now_ns(view: View<'_>) -> u64 {
    view.now.saturating_mul(NS_PER_MS)
}
