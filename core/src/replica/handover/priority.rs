//! Moves leadership to a member with a higher priority, once that member has proved stable.
//!
//! A member with a priority reports to all members whether it is fit to lead. Each of them keeps its
//! record, since any may be the leader that has to judge it after its crash. raft-rs' own priority
//! is of no use here: it only withholds votes, even during a transfer.

use std::{collections::BTreeMap, mem, time::Duration};

use conclave_proto::internal::{Fitness, FitnessAck, peer_message::Message};

use crate::{
    ids::{Index, NodeId},
    machine::Machine,
    replica::{base::Base, leader::Leadership},
};

/// The interval between reports, each of which costs a message to every member. The following
/// durations are multiples of it.
const INTERVAL_US: u64 = 1_000_000;
/// A report or an acknowledgement counts for this long, so that one lost message does not make a
/// member unfit.
const FRESH: u64 = 3;
/// How long a member must be fit before it takes over, and a leader must lead before it yields.
/// Each transfer blocks writes briefly, but a preferred member should return soon after a restart.
const STABLE: u64 = 10;
/// How long a member must be fit while it is on probation, and how long it abstains. A member that
/// keeps failing at shorter intervals thus stops causing transfers.
const PROBATION: u64 = 600;
/// A member that has been fit for this long has a clean record again, so that occasional restarts
/// do not add up. It is well above `PROBATION`, so that a member which fails soon after it has
/// taken over again is still on probation.
const FORGIVEN: u64 = 3_600;
/// A member is on probation from this many failures. One may be a planned restart.
const FAILURES_FOR_PROBATION: u32 = 2;

/// This member's priority, and what it knows of the others that have one.
#[derive(Debug)]
pub(crate) struct Priorities {
    own: u32,
    interval_us: u64,
    next_report_us: u64,
    /// The commit index at this member's last report.
    committed: Index,
    /// Until when this member is unfit, since it has given up the leadership on purpose.
    abstains_until_us: u64,
    /// When each member last acknowledged a report.
    acknowledged_us: BTreeMap<NodeId, u64>,
    preferred: BTreeMap<NodeId, Preferred>,
    last_leader: Option<NodeId>,
    /// The member that this one has asked to take over, until the outcome is known.
    asked: Option<NodeId>,
}

/// The record of another member with a priority.
#[derive(Debug, Default)]
struct Preferred {
    priority: u32,
    /// When the first and the last report of an unbroken series of fit ones arrived.
    fit_us: Option<(u64, u64)>,
    /// The commit index when its last report arrived.
    committed: Index,
    /// How often it has lost the leadership, or has failed to take it.
    failures: u32,
    /// The members that it did not reach at its last report.
    unreached: Vec<u64>,
}

impl Preferred {
    fn is_on_probation(&self) -> bool {
        self.failures >= FAILURES_FOR_PROBATION
    }
}

impl Priorities {
    pub(super) fn new(heartbeat_ms: u64) -> Self {
        Self {
            own: 0,
            // Reports are sent on ticks, which slow heartbeats make rare.
            interval_us: INTERVAL_US.max(heartbeat_ms * 1_000),
            next_report_us: 0,
            committed: 0,
            abstains_until_us: 0,
            acknowledged_us: BTreeMap::new(),
            preferred: BTreeMap::new(),
            last_leader: None,
            asked: None,
        }
    }

    pub(crate) fn acknowledged(&mut self, by: NodeId, now_us: u64) {
        self.acknowledged_us.insert(by, now_us);
    }

    /// Makes a member prove itself anew, since it may have restarted between two reports.
    pub(crate) fn lost(&mut self, member: NodeId) {
        if let Some(preferred) = self.preferred.get_mut(&member) {
            preferred.fit_us = None;
        }
    }

    fn is_fresh(&self, at_us: u64, now_us: u64) -> bool {
        now_us < at_us + FRESH * self.interval_us
    }

    /// Since when a member has been fit, if it still is.
    fn fit_since_us(&self, member: NodeId, now_us: u64) -> Option<u64> {
        let (first_us, last_us) = self.preferred.get(&member)?.fit_us?;
        self.is_fresh(last_us, now_us).then_some(first_us)
    }

    fn is_on_probation(&self, member: NodeId) -> bool {
        self.preferred
            .get(&member)
            .is_some_and(Preferred::is_on_probation)
    }

    /// Whether a member has been fit for as long as its record demands.
    fn is_stable(&self, member: NodeId, now_us: u64) -> bool {
        self.fit_since_us(member, now_us).is_some_and(|since_us| {
            let is_on_probation = self.is_on_probation(member);
            let needed = if is_on_probation { PROBATION } else { STABLE };
            now_us >= since_us + needed * self.interval_us
        })
    }

    /// The eligible member with the highest priority, and that priority.
    fn best(&self, is_eligible: impl Fn(NodeId) -> bool) -> Option<(NodeId, u32)> {
        let eligible = self.preferred.iter().filter(|(id, _)| is_eligible(**id));
        eligible
            .map(|(id, it)| (*id, it.priority))
            .max_by_key(|it| it.1)
    }

    fn blame(&mut self, member: NodeId, failures: u32, why: &str) {
        let Some(preferred) = self.preferred.get_mut(&member) else {
            return;
        };
        let was_on_probation = preferred.is_on_probation();
        preferred.fit_us = None;
        preferred.failures = preferred.failures.saturating_add(failures);
        if !was_on_probation && preferred.is_on_probation() {
            tracing::warn!(%member, why, "a preferred member must now be healthy for ten minutes before it leads again");
        }
    }

    pub(crate) fn set_own(&mut self, priority: u32) {
        self.own = priority;
    }

    pub(crate) fn set_interval(&mut self, interval: Duration) {
        self.interval_us = u64::try_from(interval.as_micros()).unwrap_or(INTERVAL_US);
    }

    pub(crate) fn is_yielding(&self) -> bool {
        self.asked.is_some()
    }

    /// Reports this member's fitness, keeps the others' records, and hands over if that is due.
    pub(super) fn tick<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        leadership: Option<&Leadership>,
        is_healthy: bool,
    ) {
        if self.own != 0 && base.now.boot_us >= self.next_report_us {
            let is_fit = is_healthy && self.is_fit_to_lead(base);
            self.report(base, is_fit);
        }
        self.judge_leader_change(base);
        self.judge_takeover(base);
        if let Some(leadership) = leadership {
            self.yield_to_preferred(base, leadership);
        }
    }

    /// Tells the others that this member does not want to lead for a while.
    pub(crate) fn abstain<M: Machine>(&mut self, base: &mut Base<M>) {
        self.abstains_until_us = base.now.boot_us + PROBATION * self.interval_us;
        // Report at once, since a member that stops may not reach its next tick.
        self.next_report_us = 0;
        if self.own != 0 {
            self.report(base, false);
        }
    }

    /// If leading, hands over for good: to the fit member with the highest priority, or else to any.
    pub(crate) fn resign<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        leadership: Option<&Leadership>,
    ) {
        self.abstain(base);
        let is_fit = |id| {
            self.fit_since_us(id, base.now.boot_us).is_some()
                && base.roster().is_voter(id)
                && leadership
                    .is_some_and(|it| it.is_alive(base, id) && !self.would_cut_off(base, it, id))
        };
        let trusted = self.best(|id| is_fit(id) && !self.is_on_probation(id));
        match trusted.or_else(|| self.best(is_fit)) {
            Some((to, _)) => base.consensus.hand_over_to(to),
            None => base.consensus.hand_over(),
        }
    }

    /// If leading, hands over to another voter, and does not take the leadership back for a while.
    pub(crate) fn leave_to<M: Machine>(&mut self, base: &mut Base<M>, leads: bool, to: NodeId) {
        if leads && to != base.config.node && base.roster().is_voter(to) {
            self.abstain(base);
        }
        base.consensus.hand_over_to(to);
    }

    fn report<M: Machine>(&mut self, base: &mut Base<M>, is_fit: bool) {
        self.next_report_us = base.now.boot_us + self.interval_us;
        self.committed = base.consensus.committed();
        let members = base.roster().seats.keys().copied();
        let others = Vec::from_iter(members.filter(|it| *it != base.config.node));
        let unreached = others.iter().filter(|it| !self.reaches(base, **it));
        let report = Fitness {
            priority: self.own,
            is_fit,
            unreached: unreached.map(|it| it.0).collect(),
        };
        for member in others {
            base.outbox.send(member, Message::Fitness(report.clone()));
        }
    }

    fn reaches<M: Machine>(&self, base: &Base<M>, member: NodeId) -> bool {
        let at_us = self.acknowledged_us.get(&member);
        member == base.config.node || at_us.is_some_and(|it| self.is_fresh(*it, base.now.boot_us))
    }

    /// Whether a member that this leader serves would not hear that successor.
    fn would_cut_off<M: Machine>(
        &self,
        base: &Base<M>,
        leadership: &Leadership,
        successor: NodeId,
    ) -> bool {
        let is_served = |member: &u64| leadership.is_alive(base, NodeId(*member));
        self.preferred
            .get(&successor)
            .is_some_and(|it| it.unreached.iter().any(is_served))
    }

    fn is_fit_to_lead<M: Machine>(&self, base: &Base<M>) -> bool {
        let own = base.config.node;
        let now_us = base.now.boot_us;
        now_us >= self.abstains_until_us
            && base.roster().is_voter(own)
            && base
                .roster()
                .has_majority(|voter| self.reaches(base, voter))
            && base.state.applied() >= self.committed
    }

    pub(crate) fn receive<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        leads: bool,
        from: NodeId,
        report: Fitness,
    ) {
        base.outbox.send(from, Message::FitnessAck(FitnessAck {}));
        let now_us = base.now.boot_us;
        let since_us = self.fit_since_us(from, now_us).unwrap_or(now_us);
        let preferred = self.preferred.entry(from).or_default();
        let committed = mem::replace(&mut preferred.committed, base.consensus.committed());
        // The leader judges whether the sender's log lags, since a follower cannot tell that itself.
        let lags = leads && base.consensus.matched(from) < committed;
        preferred.priority = report.priority;
        preferred.unreached = report.unreached;
        preferred.fit_us = (report.is_fit && !lags).then_some((since_us, now_us));
        if now_us >= since_us + FORGIVEN * self.interval_us {
            preferred.failures = 0;
        }
    }

    /// Counts it against a member that it no longer leads, unless its successor ranks higher.
    fn judge_leader_change<M: Machine>(&mut self, base: &Base<M>) {
        let Some(leader) = base.consensus.leader() else {
            return;
        };
        let before = self.last_leader.replace(leader);
        let priority_of = |member| {
            if member == base.config.node {
                self.own
            } else {
                self.preferred.get(&member).map_or(0, |it| it.priority)
            }
        };
        if let Some(before) = before.filter(|it| *it != leader)
            && priority_of(leader) <= priority_of(before)
        {
            self.blame(before, 1, "it has lost the leadership repeatedly");
        }
    }

    /// A failed transfer has blocked all writes for an election timeout, so it is not repeated soon.
    fn judge_takeover<M: Machine>(&mut self, base: &Base<M>) {
        if let Some(leader) = base.consensus.leader()
            && !base.consensus.is_handing_over()
            && let Some(asked) = self.asked.take()
            && asked != leader
        {
            self.blame(asked, FAILURES_FOR_PROBATION, "it has failed to take over");
        }
    }

    fn yield_to_preferred<M: Machine>(&mut self, base: &mut Base<M>, leadership: &Leadership) {
        let now_us = base.now.boot_us;
        let settled_us = leadership.since_us() + STABLE * self.interval_us;
        if now_us < settled_us || base.consensus.is_handing_over() {
            return;
        }
        let best = self.best(|id| {
            self.is_stable(id, now_us)
                && base.roster().is_voter(id)
                && !self.would_cut_off(base, leadership, id)
        });
        // Transfer only to a member that is in sync, since a transfer blocks all writes until the
        // successor has caught up.
        if let Some((to, priority)) = best
            && priority > self.own
            && leadership.is_in_sync(base, to)
        {
            tracing::info!(%to, priority, "transferring leadership to a member with a higher priority");
            self.asked = Some(to);
            base.consensus.hand_over_to(to);
        }
    }
}
