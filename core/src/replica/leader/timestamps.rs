//! Timestamp requests, which the leader serves from memory once confirmed; see [`crate::oracle`].

use std::{collections::VecDeque, mem};

use conclave_proto::internal::{ReserveTimestamps, command};

use super::{Leader, TIMER_RETRY_US, wall_clock::wall_ms};
use crate::{
    ids::Index,
    machine::Machine,
    oracle::{BURST, Oracle, RateLimiter},
    planted,
    replica::{base::own, reads::Unconfirmed, requests::TimestampDemand},
    system::System,
};

/// The leader's timestamp state.
#[derive(Debug, Default)]
pub(super) struct Timestamps {
    /// Set once the first entry of the term is applied.
    oracle: Option<Oracle>,
    rate_limiter: RateLimiter,
    /// Confirmed requests that wait for the rate limit, or until more timestamps are reserved.
    waiting: VecDeque<TimestampDemand>,
    /// The sum of their counts.
    awaited: u64,
    /// The number requested in this iteration. Reserving them during the confirmation saves a
    /// round trip.
    arriving: u64,
    /// Whether any were issued since the reservation was last checked.
    is_used: bool,
    /// The newest entry that reserves more.
    entry: Index,
}

impl Timestamps {
    /// Starts issuing timestamps from `end`. Earlier leaders may have issued any below it.
    pub(super) fn begin(&mut self, end: u64, now_us: u64) {
        self.rate_limiter = RateLimiter::new(now_us);
        self.oracle = Some(Oracle::new(end));
    }

    /// Planted bug: the next term continues with this term's timestamps.
    #[cfg(feature = "plants")]
    pub(super) fn take_oracle(&mut self) -> Option<Oracle> {
        self.oracle.take()
    }

    #[cfg(feature = "plants")]
    pub(super) fn inherit_oracle(&mut self, old: Option<Oracle>) {
        if planted!(KeepTimestampsOverTerms) && old.is_some() {
            self.oracle = old;
        }
    }

    /// When an iteration is due to reserve or issue more.
    pub(super) fn next_iteration_us(&self, applied: Index, now_us: u64) -> Option<u64> {
        let may_reserve = self.entry <= applied;
        if may_reserve && self.is_used {
            return Some(now_us);
        }
        match self.rate_limiter.allows_at_us(self.waiting.front()?.count) {
            allowed_us if allowed_us > now_us => Some(allowed_us),
            _ => may_reserve.then_some(now_us + TIMER_RETRY_US),
        }
    }

    /// The requests that this leader will not serve.
    pub(super) fn into_waiting(self) -> impl Iterator<Item = TimestampDemand> {
        self.waiting.into_iter()
    }
}

fn follow(oracle: &mut Oracle, system: &System) {
    oracle.reserved(system.timestamps_end());
    oracle.raise(system.timestamps_floor);
}

impl<M: Machine> Leader<'_, M> {
    /// Queues this iteration's requests for a leadership confirmation.
    pub(super) fn confirm_timestamps(&mut self, demands: Vec<TimestampDemand>) {
        self.own.timestamps.arriving = demands.iter().map(|it| it.count).sum();
        for demand in demands {
            if planted!(GiveTimestampsUnconfirmed) {
                self.queue_timestamps(demand);
            } else {
                self.reads.add(self.base, Unconfirmed::Timestamps(demand));
            }
        }
    }

    /// Queues a request. A quorum has confirmed this leader since it arrived.
    pub(crate) fn queue_timestamps(&mut self, demand: TimestampDemand) {
        let timestamps = &mut self.own.timestamps;
        if timestamps.awaited.saturating_add(demand.count) > BURST {
            return demand.from.shed_timestamps(self.base);
        }
        timestamps.awaited += demand.count;
        timestamps.waiting.push_back(demand);
    }

    /// Serves waiting requests while the rate limit allows it, and enough timestamps are reserved.
    pub(crate) fn issue_timestamps(&mut self) {
        let timestamps = &mut self.own.timestamps;
        let base = &mut *self.base;
        if timestamps.waiting.is_empty() {
            return;
        }
        let wall_ms = wall_ms(base);
        let now_us = base.now.boot_us;
        while let Some(oracle) = &mut timestamps.oracle
            && let Some(demand) = timestamps.waiting.front().copied()
            && demand.count <= timestamps.rate_limiter.allowance(now_us)
        {
            timestamps.is_used = true;
            follow(oracle, base.state.system());
            let Some(first) = oracle.issue(demand.count, wall_ms) else {
                return;
            };
            timestamps.rate_limiter.spend(demand.count, now_us);
            timestamps.awaited -= demand.count;
            timestamps.waiting.pop_front();
            base.status.timestamps += demand.count;
            demand.from.reply_timestamps(base, Some(first));
        }
    }

    /// Proposes a new reservation if the current one is running low.
    pub(super) fn reserve_timestamps(&mut self) {
        let timestamps = &mut self.own.timestamps;
        if !timestamps.is_used && timestamps.arriving == 0 && timestamps.waiting.is_empty() {
            return;
        }
        let wall_ms = wall_ms(self.base);
        let Some(oracle) = &mut timestamps.oracle else {
            return;
        };
        timestamps.is_used = false;
        follow(oracle, self.base.state.system());
        let wanted = mem::take(&mut timestamps.arriving) + timestamps.awaited;
        // The reservation keeps to the rate limit too, since a successor skips all timestamps that are
        // reserved.
        let count = wanted.min(timestamps.rate_limiter.allowance(self.base.now.boot_us));
        if let Some(end) = oracle.next_reservation(count, wall_ms) {
            let reserve = own(command::Body::ReserveTimestamps(ReserveTimestamps { end }));
            self.propose_once(vec![reserve], |it| &mut it.timestamps.entry);
        }
    }
}
