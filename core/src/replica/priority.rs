//! Moves leadership to a member with a higher priority, once that member has proved stable.
//!
//! A member with a priority reports to all voters whether it is fit to lead. Each of them keeps its
//! record, since any may be the leader that has to judge it after its crash. raft-rs' own priority
//! is of no use here: it only withholds votes, even during a transfer.

use std::{collections::BTreeMap, mem, time::Duration};

use conclave_proto::internal::{Fitness, FitnessAck, peer_message::Message};

use super::Replica;
use crate::{
    ids::{Index, NodeId},
    machine::Machine,
};

/// The interval between reports. The following durations are multiples of it.
const INTERVAL_US: u64 = 1_000_000;
/// A report or an acknowledgement counts for this long.
const FRESH: u64 = 3;
/// How long a member must be fit before it takes over, and a leader must lead before it yields.
const STABLE: u64 = 10;
/// How long a member must be fit while it is on probation, and how long it abstains.
const PROBATION: u64 = 600;
/// A member that has been fit for this long has a clean record again.
const FORGIVEN: u64 = 3_600;
/// A member is on probation from this many failures. One may be a planned restart.
const FAILURES_FOR_PROBATION: u32 = 2;

/// This member's priority, and what it knows of the others that have one.
#[derive(Debug)]
pub(super) struct Priorities {
    own: u32,
    interval_us: u64,
    next_report_us: u64,
    /// The commit index at this member's last report.
    committed: Index,
    /// Until when this member is unfit, since it has given up the leadership on purpose.
    abstains_until_us: u64,
    /// When each voter last acknowledged a report.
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

    pub(super) fn acknowledged(&mut self, by: NodeId, now_us: u64) {
        self.acknowledged_us.insert(by, now_us);
    }

    /// Makes a member prove itself anew, since it may have restarted between two reports.
    pub(super) fn lost(&mut self, member: NodeId) {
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
        (self.preferred.get(&member)).is_some_and(Preferred::is_on_probation)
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
}

impl<M: Machine> Replica<M> {
    /// Sets this member's priority, which is 0 at first. A leader hands over to a member with a
    /// strictly higher one that has been fit to lead for ten seconds. Elections ignore priorities.
    pub fn set_leader_priority(&mut self, priority: u32) {
        self.priorities.own = priority;
    }

    /// Scales all waits that concern priorities, so that a short simulation has many transfers.
    #[doc(hidden)]
    pub fn set_fitness_interval(&mut self, interval: Duration) {
        self.priorities.interval_us = u64::try_from(interval.as_micros()).unwrap_or(INTERVAL_US);
    }

    /// Reports this member's fitness, keeps the others' records, and hands over if that is due.
    pub(super) fn follow_priorities(&mut self) {
        self.report_fitness();
        self.judge_leader_change();
        self.judge_takeover();
        self.yield_to_preferred();
    }

    /// Whether this member has asked a preferred one to take over, and awaits the outcome.
    #[doc(hidden)]
    pub fn is_yielding(&self) -> bool {
        self.priorities.asked.is_some()
    }

    /// Tells the others that this member does not want to lead for a while.
    pub(crate) fn abstain(&mut self) {
        let priorities = &mut self.priorities;
        priorities.abstains_until_us = self.now.boot_us + PROBATION * priorities.interval_us;
        // A member that stops may not reach its next tick.
        priorities.next_report_us = 0;
        self.report_fitness();
    }

    /// If leading, hands over for good: to the fit member with the highest priority, or else to any.
    pub(super) fn resign(&mut self) {
        self.abstain();
        let (priorities, now_us) = (&self.priorities, self.now.boot_us);
        let is_fit = |id| {
            priorities.fit_since_us(id, now_us).is_some()
                && self.roster().is_voter(id)
                && self.is_alive(id)
        };
        let trusted = priorities.best(|id| is_fit(id) && !priorities.is_on_probation(id));
        match trusted.or_else(|| priorities.best(is_fit)) {
            Some((to, _)) => self.consensus.hand_over_to(to),
            None => self.consensus.hand_over(),
        }
    }

    /// If leading, hands over to another voter, and does not take the leadership back for a while.
    pub(super) fn leave_to(&mut self, to: NodeId) {
        if self.leadership.is_some() && to != self.config.node && self.roster().is_voter(to) {
            self.abstain();
        }
        self.consensus.hand_over_to(to);
    }

    fn report_fitness(&mut self) {
        let (own, now_us) = (self.config.node, self.now.boot_us);
        if self.priorities.own == 0 || now_us < self.priorities.next_report_us {
            return;
        }
        let report = Fitness {
            priority: self.priorities.own,
            is_fit: self.is_fit_to_lead(),
        };
        self.priorities.next_report_us = now_us + self.priorities.interval_us;
        self.priorities.committed = self.consensus.committed();
        for voter in self.consensus.membership().voters().filter(|it| *it != own) {
            self.outbox.send(voter, Message::Fitness(report));
        }
    }

    fn is_fit_to_lead(&self) -> bool {
        let (priorities, now_us) = (&self.priorities, self.now.boot_us);
        let is_reached = |voter| {
            let at_us = priorities.acknowledged_us.get(&voter);
            voter == self.config.node || at_us.is_some_and(|it| priorities.is_fresh(*it, now_us))
        };
        now_us >= priorities.abstains_until_us
            && self.roster().is_voter(self.config.node)
            && self.roster().has_majority(is_reached)
            && !self.is_behind()
            && self.state.applied() >= priorities.committed
            && !self.is_disk_slow()
    }

    pub(super) fn receive_fitness(&mut self, from: NodeId, report: Fitness) {
        self.outbox.send(from, Message::FitnessAck(FitnessAck {}));
        let now_us = self.now.boot_us;
        let since_us = self.priorities.fit_since_us(from, now_us).unwrap_or(now_us);
        let preferred = self.priorities.preferred.entry(from).or_default();
        let committed = mem::replace(&mut preferred.committed, self.consensus.committed());
        // A follower cannot tell how far its log lags.
        let lags = self.leadership.is_some() && self.consensus.matched(from) < committed;
        preferred.priority = report.priority;
        preferred.fit_us = (report.is_fit && !lags).then_some((since_us, now_us));
        if now_us >= since_us + FORGIVEN * self.priorities.interval_us {
            preferred.failures = 0;
        }
    }

    /// Counts it against a member that it no longer leads, unless its successor ranks higher.
    fn judge_leader_change(&mut self) {
        let Some(leader) = self.consensus.leader() else {
            return;
        };
        let before = self.priorities.last_leader.replace(leader);
        if let Some(before) = before.filter(|it| *it != leader)
            && self.priority_of(leader) <= self.priority_of(before)
        {
            let why = "it has lost the leadership repeatedly";
            self.priorities.blame(before, 1, why);
        }
    }

    /// A failed transfer has blocked all writes for an election timeout, so it is not repeated soon.
    fn judge_takeover(&mut self) {
        if let Some(leader) = self.consensus.leader()
            && !self.consensus.is_handing_over()
            && let Some(asked) = self.priorities.asked.take()
            && asked != leader
        {
            let why = "it has failed to take over";
            self.priorities.blame(asked, FAILURES_FOR_PROBATION, why);
        }
    }

    fn yield_to_preferred(&mut self) {
        let (priorities, now_us) = (&self.priorities, self.now.boot_us);
        let settled_us = (self.leadership.as_ref())
            .map_or(u64::MAX, |it| it.since_us + STABLE * priorities.interval_us);
        if now_us < settled_us || self.consensus.is_handing_over() {
            return;
        }
        let best =
            priorities.best(|id| priorities.is_stable(id, now_us) && self.roster().is_voter(id));
        // A transfer blocks all writes until the successor has caught up.
        if let Some((to, priority)) = best
            && priority > priorities.own
            && self.is_in_sync(to)
        {
            tracing::info!(%to, priority, "transferring leadership to a member with a higher priority");
            self.priorities.asked = Some(to);
            self.consensus.hand_over_to(to);
        }
    }

    fn priority_of(&self, member: NodeId) -> u32 {
        match member == self.config.node {
            true => self.priorities.own,
            false => (self.priorities.preferred.get(&member)).map_or(0, |it| it.priority),
        }
    }
}
