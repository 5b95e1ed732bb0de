//! What a member does while it leads.
//!
//! The part is [`Leading`]. While the member leads, it holds a [`Leadership`], the state for one
//! term, which is never carried over or reset in place. A [`Leader`] borrows that state together
//! with the other parts that the leader's duties need.
//!
//! [`Leader::lead`] has the order of its decisions in one iteration. In reading order:
//! - `forwarded`, `batching`, `proposals`: getting commands into entries; `commits`: announcing them;
//! - `renewals`, `piggybacked`, `timestamps`: requests that it serves from memory;
//! - `liveness`, `expiry`: the deadlines of sessions, and ending those that have passed;
//! - `compaction`, `quota`: keeping the state small; `wall_clock`: the time in entries;
//! - `members`: membership changes.

mod batching;
mod commits;
mod compaction;
mod expiry;
mod forwarded;
mod liveness;
mod members;
mod piggybacked;
mod proposals;
mod quota;
mod renewals;
mod timestamps;
mod wall_clock;

use std::collections::BTreeMap;

use conclave_proto::internal::{Forward, command::Body};

pub use self::compaction::Retention;
use self::{
    batching::Batching, commits::Commits, compaction::Compactor, expiry::Expiry,
    forwarded::AcceptedForwards, liveness::Liveness, members::Followers, piggybacked::Piggybacked,
    timestamps::Timestamps,
};
use super::{
    Failure, Role,
    base::Base,
    clients::Clients,
    handover::Priorities,
    payloads::Payloads,
    reads::Reads,
    requests::{AcceptedRenewal, Arrived},
};
use crate::{
    ids::{Index, NodeId, SessionId, Term},
    machine::Machine,
    planted,
};

/// The minimum interval between attempts to propose an entry for due timers, so that the event loop
/// does not spin if that fails. Timers have a resolution of a millisecond anyway.
const TIMER_RETRY_US: u64 = 1_000;

/// This member's current term as the leader, if any, and what outlives its last one.
#[derive(Debug, Default)]
pub(super) struct Leading {
    current: Option<Leadership>,
    accepted_forwards: AcceptedForwards,
    #[cfg(feature = "plants")]
    old: Old,
}

/// What planted bugs reuse of the previous leadership.
#[cfg(feature = "plants")]
#[derive(Debug, Default)]
struct Old {
    liveness: Option<Liveness>,
    oracle: Option<crate::oracle::Oracle>,
}

/// A leader's state for one term.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    term: Term,
    /// When it began, by CLOCK_BOOTTIME.
    since_us: u64,
    /// Set once the term's first entry is applied; until then some sessions may be unknown.
    liveness: Option<Liveness>,
    /// Renewals that arrived before `liveness` was set.
    early: Vec<AcceptedRenewal>,
    /// Renewals of sessions whose expiry is proposed. They receive its outcome.
    parked: BTreeMap<SessionId, Vec<AcceptedRenewal>>,
    /// The newest entry for due timers.
    timers_entry: Index,
    /// The newest entry that raises the NOSPACE alarm.
    alarm_entry: Index,
    /// The newest entry that raises the apply version.
    version_entry: Index,
    /// The entry that finishes a restore.
    restore_entry: Index,
    expiry: Expiry,
    commits: Commits,
    followers: Followers,
    compactor: Compactor,
    batching: Batching,
    piggybacked: Piggybacked,
    timestamps: Timestamps,
}

/// A member that leads, with the other parts that it uses.
pub(super) struct Leader<'a, M: Machine> {
    own: &'a mut Leadership,
    accepted_forwards: &'a mut AcceptedForwards,
    #[cfg(feature = "plants")]
    old: &'a mut Old,
    base: &'a mut Base<M>,
    clients: &'a mut Clients,
    reads: &'a mut Reads<M>,
    payloads: &'a Payloads,
    priorities: &'a mut Priorities,
}

impl Leading {
    pub(super) fn current(&self) -> Option<&Leadership> {
        self.current.as_ref()
    }

    pub(super) fn leader<'a, M: Machine>(
        &'a mut self,
        base: &'a mut Base<M>,
        clients: &'a mut Clients,
        reads: &'a mut Reads<M>,
        payloads: &'a Payloads,
        priorities: &'a mut Priorities,
    ) -> Option<Leader<'a, M>> {
        Some(Leader {
            own: self.current.as_mut()?,
            accepted_forwards: &mut self.accepted_forwards,
            #[cfg(feature = "plants")]
            old: &mut self.old,
            base,
            clients,
            reads,
            payloads,
            priorities,
        })
    }

    /// Creates or drops the leadership when the role or the term has changed.
    pub(super) fn follow_role<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        clients: &mut Clients,
        reads: &mut Reads<M>,
    ) {
        let term = base.consensus.term();
        let leads = base.consensus.role() == Role::Leader;
        if leads && self.current.as_ref().is_some_and(|it| it.term == term) {
            return;
        }
        if let Some(mut ended) = self.current.take() {
            let failure = Failure::NotLeader { leader: None };
            clients.reject(base, ended.batching.take(), failure);
            #[cfg(feature = "plants")]
            {
                self.old.liveness = ended.liveness;
                self.old.oracle = ended.timestamps.take_oracle();
            }
            let parked = ended.parked.into_values().flatten();
            let given_up = ended.early.into_iter().chain(parked);
            for renewal in given_up.chain(reads.take_renewals()) {
                renewal.request.from.reject_renewal(base);
            }
            for demand in ended.timestamps.into_waiting() {
                demand.from.reply_timestamps(base, None);
            }
        }
        if leads {
            base.clock.raise(base.state.system().log_time());
            self.accepted_forwards = AcceptedForwards::new(term);
            let leadership = self.current.insert(Leadership {
                term,
                since_us: base.now.boot_us,
                ..Leadership::default()
            });
            leadership.poll_clocks(base);
        }
    }

    /// Rejects what other members have forwarded, although this one does not lead.
    pub(super) fn reject_forwarded<M: Machine>(
        &self,
        base: &mut Base<M>,
        forwarded: Vec<(NodeId, Forward)>,
    ) {
        for (from, forward) in forwarded {
            self.accepted_forwards
                .reject(&mut base.outbox, from, forward);
        }
    }
}

impl Leadership {
    pub(super) fn term(&self) -> Term {
        self.term
    }

    pub(super) fn since_us(&self) -> u64 {
        self.since_us
    }

    /// Whether this leader has applied all entries of earlier terms, and knows the time. Until
    /// then, whatever it proposed or stamped would be based on the past.
    fn is_current<M: Machine>(&self, base: &Base<M>) -> bool {
        let has_applied_all = self.term == base.state.term();
        (has_applied_all || planted!(ProposeWhileReplaying)) && !self.awaits_clocks(base)
    }

    /// Whether it may propose any entry. Below the version that is served, a current leader proposes
    /// only the end of a restore, and the raise to that version.
    fn may_propose<M: Machine>(&self, base: &Base<M>) -> bool {
        self.is_current(base) && !base.awaits_version()
    }

    /// When this leader needs an iteration, by CLOCK_BOOTTIME.
    pub(super) fn next_due_us<M: Machine>(&self, base: &Base<M>) -> Option<u64> {
        let applied = base.state.applied();
        let now_us = base.now.boot_us;
        // A leader that may not propose yet has nothing due before the entries that it awaits.
        let proposals = self.may_propose(base).then(|| {
            [
                self.expiry.resumes_us(applied),
                self.batching.due_us(base.consensus.committed()),
                self.next_timer_us(base),
                self.timestamps.next_iteration_us(applied, now_us),
            ]
        });
        let proposals = proposals.into_iter().flatten().flatten();
        let must_raise = base.awaits_version()
            && !base.holds_old_version()
            && self.is_current(base)
            && self.version_entry <= applied;
        let raise_us = must_raise.then_some(now_us + TIMER_RETRY_US);
        proposals.chain(raise_us).chain(self.commits.due_us()).min()
    }
}

impl<M: Machine> Leader<'_, M> {
    /// Takes this iteration's requests, and proposes whatever is due.
    pub(super) fn lead(&mut self, arrived: Arrived) {
        self.count_piggybacked();
        let node = self.base.config.node;
        let mut commands = self.clients.admit(self.base, node, arrived.commands);
        self.take_piggybacked(arrived.piggybacked);
        for (from, forward) in arrived.forwarded {
            self.take_forwarded(from, forward, &mut commands);
        }
        for renewal in arrived.renewals {
            self.take_renewal(renewal);
        }
        self.confirm_timestamps(arrived.timestamps);
        if !self.may_propose() {
            self.raise_or_resign();
            return self.hold(commands);
        }
        let mut commands = self.batched(commands);
        for change in commands.extract_if(.., |it| matches!(it.body, Some(Body::ChangeMembers(_))))
        {
            self.change_members(change);
        }
        self.accept_clocks(&mut commands);
        let before = self.base.consensus.last_index();
        self.propose_in_entries(commands);
        self.note_piggybacked(before);
        self.expire();
        if let Some(publication) = self.base.publication() {
            self.propose(vec![publication]);
        }
        self.compact();
        self.guard_quota();
        self.reserve_timestamps();
        self.raise_apply_version();
        self.propose_due_timers();
    }

    fn may_propose(&self) -> bool {
        self.own.may_propose(self.base)
    }
}
