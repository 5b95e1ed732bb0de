//! Rate limits: token buckets driven by log time, for a queue and for [each of its
//! groups](super::group_record).
//!
//! The only state of a bucket is the time at which it will be full again, so it needs no refill timer.

use conclave_core::{
    apply_version::RATE_KEEPS_SPENT_TOKENS_SINCE, ids::LogTime, machine::View, planted,
};
use conclave_proto::internal::{GroupBucket, GroupRate, QueuePolicy};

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

/// The size and refill rate of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bucket {
    pub(super) period_ms: u64,
    pub(super) burst: u32,
    /// The time to refill one token.
    token_ns: u64,
}

/// How full a bucket is at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Level {
    now_ns: u64,
    /// When the bucket is full again; never before `now_ns`.
    full_at_ns: u64,
    burst: u32,
    token_ns: u64,
}

impl Bucket {
    /// `None` if the queue has no rate limit.
    pub(super) fn of(policy: QueuePolicy) -> Option<Self> {
        Self::new(
            policy.rate_max(),
            policy.rate_period_ms(),
            policy.burst_max(),
        )
    }

    /// `None` if the rate is 0.
    pub(super) fn of_group(rate: GroupRate) -> Option<Self> {
        Self::new(rate.rate_max(), rate.rate_period_ms(), rate.burst_max())
    }

    fn new(rate_max: u32, period_ms: u64, burst_max: u32) -> Option<Self> {
        let rate = Some(u64::from(rate_max)).filter(|rate| *rate != 0)?;
        let period_ms = or(period_ms, 1_000);
        let late = if period_ms > rate * SLOW_MS {
            0
        } else {
            (rate * LATE_MS).div_ceil(period_ms)
        };
        Some(Self {
            period_ms,
            burst: or(burst_max, u32::try_from(late + 1).unwrap_or(u32::MAX)),
            token_ns: period_ms.saturating_mul(NS_PER_MS).div_ceil(rate),
        })
    }

    pub(super) fn full(self, now: LogTime) -> Level {
        self.level(0, now)
    }

    /// The level of this bucket as that of a whole queue.
    pub(super) fn level_of_queue(self, view: View<'_>, queue: &str) -> Level {
        let record = view.records.get(&stored::rate_key(queue));
        let full_at_ns = record.map_or(0, |record| stored::number(&record.value));
        self.level(full_at_ns, view.now)
    }

    /// How many claims may begin now in a queue.
    pub(super) fn tokens(self, view: View<'_>, queue: &str) -> usize {
        let level = self.level_of_queue(view, queue);
        planted!(IgnoreTheRate, usize::MAX, level.tokens())
    }

    fn level(self, full_at_ns: u64, now: LogTime) -> Level {
        let bucket = GroupBucket {
            full_at_ns,
            token_ns: self.token_ns,
            burst: self.burst,
        };
        Level::stored(bucket, now)
    }
}

impl Level {
    pub(super) fn stored(bucket: GroupBucket, now: LogTime) -> Self {
        let now_ns = now.saturating_mul(NS_PER_MS);
        Self {
            now_ns,
            full_at_ns: bucket.full_at_ns.max(now_ns),
            burst: bucket.burst,
            token_ns: bucket.token_ns,
        }
    }

    pub(super) fn to_stored(self) -> GroupBucket {
        GroupBucket {
            full_at_ns: self.full_at_ns,
            token_ns: self.token_ns,
            burst: self.burst,
        }
    }

    pub(super) fn is_full(self) -> bool {
        self.full_at_ns == self.now_ns
    }

    /// How many claims may begin now.
    pub(super) fn tokens(self) -> usize {
        let missing = (self.full_at_ns - self.now_ns).div_ceil(self.token_ns);
        u64::from(self.burst).saturating_sub(missing) as usize
    }

    /// When an empty bucket has a token again.
    pub(super) fn next_token(self) -> LogTime {
        let others_ns = self.token_ns.saturating_mul(u64::from(self.burst) - 1);
        let token_at_ns = self.full_at_ns.saturating_sub(others_ns);
        token_at_ns.div_ceil(NS_PER_MS)
    }

    pub(super) fn full_at(self) -> LogTime {
        self.full_at_ns.div_ceil(NS_PER_MS)
    }

    pub(super) fn after_spending(self, tokens: usize) -> Self {
        let spent_ns = self.token_ns.saturating_mul(tokens as u64);
        Self {
            full_at_ns: self.full_at_ns.saturating_add(spent_ns),
            ..self
        }
    }

    /// The level under another limit. Spent tokens stay spent, up to the new burst.
    pub(super) fn converted(self, new: Bucket) -> Self {
        if planted!(RefillAtAChangeOfRate) && new.token_ns != self.token_ns {
            return new.full(self.now_ns / NS_PER_MS);
        }
        let missing_ns = u128::from(self.full_at_ns - self.now_ns);
        let scaled = missing_ns * u128::from(new.token_ns) / u128::from(self.token_ns);
        let empty_ns = new.token_ns.saturating_mul(new.burst.into());
        let missing_ns = u64::try_from(scaled).unwrap_or(u64::MAX).min(empty_ns);
        Self {
            now_ns: self.now_ns,
            full_at_ns: self.now_ns.saturating_add(missing_ns),
            burst: new.burst,
            token_ns: new.token_ns,
        }
    }
}

/// A group rate with the defaults for its unset fields.
pub(super) fn effective(rate: GroupRate) -> GroupRate {
    let bucket = Bucket::of_group(rate);
    GroupRate {
        rate_max: Some(rate.rate_max()),
        rate_period_ms: Some(bucket.map_or(0, |bucket| bucket.period_ms)),
        burst_max: Some(bucket.map_or(0, |bucket| bucket.burst)),
    }
}

/// A group rate after a change, whose absent fields keep their values.
pub(super) fn merged(new: Option<GroupRate>, old: Option<GroupRate>) -> Option<GroupRate> {
    let Some((new, old)) = new.zip(old) else {
        return new.or(old);
    };
    Some(GroupRate {
        rate_max: new.rate_max.or(old.rate_max),
        rate_period_ms: new.rate_period_ms.or(old.rate_period_ms),
        burst_max: new.burst_max.or(old.burst_max),
    })
}

impl Commands<'_, '_> {
    pub(super) fn spend(&mut self, bucket: Bucket, queue: &str, tokens: usize) {
        let level = bucket.level_of_queue(self.context.view(), queue);
        self.set_level(queue, level.after_spending(tokens));
    }

    /// Switches a queue to another limit.
    pub(super) fn change_rate(&mut self, queue: &str, new: Option<Bucket>) {
        let old = Bucket::of(self.index.policy(queue));
        if old == new {
            return;
        }
        let level = old.map(|old| old.level_of_queue(self.context.view(), queue));
        self.reset_rate(queue);
        if let Some((level, new)) = level.filter(|level| !level.is_full()).zip(new)
            && self.has_version(RATE_KEEPS_SPENT_TOKENS_SINCE)
        {
            self.set_level(queue, level.converted(new));
        }
    }

    fn set_level(&mut self, queue: &str, level: Level) {
        let value = level.full_at_ns.to_be_bytes().to_vec().into();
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
