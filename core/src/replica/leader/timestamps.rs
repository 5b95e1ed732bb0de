//! Timestamp requests, which the leader serves from memory once confirmed; see [`crate::oracle`].

use std::{collections::VecDeque, mem};

use conclave_proto::internal::{ReserveTimestamps, command};

use super::{Leader, TIMER_RETRY_US, wall_clock::wall_ms};
use crate::{
    ids::Index,
    machine::Machine,
    oracle::Oracle,
    planted,
    replica::{base::own, reads::Unconfirmed, requests::TimestampDemand},
};

/// The leader's timestamp state.
#[derive(Debug, Default)]
pub(super) struct Timestamps {
    /// Set once the first entry of the term is applied.
    oracle: Option<Oracle>,
    /// Confirmed requests that wait until more timestamps are reserved.
    waiting: VecDeque<TimestampDemand>,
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
    pub(super) fn begin(&mut self, end: u64) {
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

    /// When an iteration is due to reserve more.
    pub(super) fn next_iteration_us(&self, applied: Index, now_us: u64) -> Option<u64> {
        match self.entry <= applied {
            true if self.is_used => Some(now_us),
            true if !self.waiting.is_empty() => Some(now_us + TIMER_RETRY_US),
            _ => None,
        }
    }

    /// The requests that this leader will not serve.
    pub(super) fn into_waiting(self) -> impl Iterator<Item = TimestampDemand> {
        self.waiting.into_iter()
    }
}

impl<M: Machine> Leader<'_, M> {
    /// Queues this iteration's requests for a leadership confirmation.
    pub(super) fn confirm_timestamps(&mut self, demands: Vec<TimestampDemand>) {
        self.own.timestamps.arriving = demands.iter().map(|it| it.count).sum();
        for demand in demands {
            match planted!(GiveTimestampsUnconfirmed) {
                true => self.queue_timestamps(demand),
                false => self.reads.add(self.base, Unconfirmed::Timestamps(demand)),
            }
        }
    }

    /// Queues a request. A quorum has confirmed this leader since it arrived.
    pub(crate) fn queue_timestamps(&mut self, demand: TimestampDemand) {
        self.own.timestamps.waiting.push_back(demand);
    }

    /// Serves waiting requests while enough timestamps are reserved.
    pub(crate) fn issue_timestamps(&mut self) {
        let (timestamps, base) = (&mut self.own.timestamps, &mut *self.base);
        if timestamps.waiting.is_empty() {
            return;
        }
        let (wall_ms, end) = (wall_ms(base), base.state.system().timestamps_end());
        while let Some(oracle) = &mut timestamps.oracle
            && let Some(demand) = timestamps.waiting.front().copied()
        {
            timestamps.is_used = true;
            oracle.reserved(end);
            let Some(first) = oracle.issue(demand.count, wall_ms) else {
                return;
            };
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
        oracle.reserved(self.base.state.system().timestamps_end());
        let waiting: u64 = timestamps.waiting.iter().map(|it| it.count).sum();
        let count = mem::take(&mut timestamps.arriving) + waiting;
        if let Some(end) = oracle.next_reservation(count, wall_ms) {
            let reserve = own(command::Body::ReserveTimestamps(ReserveTimestamps { end }));
            self.propose_once(vec![reserve], |it| &mut it.timestamps.entry);
        }
    }
}
