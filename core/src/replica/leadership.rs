//! A leader's in-memory state. It lasts for one term and is never carried over or reset in place.

use std::collections::{BTreeMap, VecDeque};

use super::{
    Replica, Role, batching::Batching, compaction::Compactor, liveness::Liveness,
    members::Followers, piggybacked::Piggybacked, reads::AcceptedRenewal, timestamps::Timestamps,
};
use crate::{
    ids::{Index, NodeId, RequestNumber, SessionId, Term},
    machine::Machine,
    planted,
};

/// How long the leader waits for an append to carry a commit before sending it separately. On an
/// idle cluster, watchers on followers see events that much later. Clients awaiting a response or
/// lock do not, unless another member forwarded their request earlier. (Deferred appends can also
/// delay them; see `consensus/deferral.rs`.)
const BROADCAST_COMMIT_WITHIN_US: u64 = 1_000;

/// How long the leader delays applying a slow entry, so that all followers learn of its commit.
const SLOW_ENTRY_DELAY_US: u64 = 5_000;

#[derive(Debug)]
pub(super) struct Leadership {
    pub(super) term: Term,
    /// When it began, by CLOCK_BOOTTIME.
    pub(super) since_us: u64,
    /// Set once the term's first entry is applied; until then some sessions may be unknown.
    pub(super) liveness: Option<Liveness>,
    /// Renewals that arrived before `liveness` was set.
    pub(super) early: Vec<AcceptedRenewal>,
    /// Renewals of sessions whose expiry is proposed. They receive its outcome.
    pub(super) parked: BTreeMap<SessionId, Vec<AcceptedRenewal>>,
    /// The newest entry that expires sessions.
    pub(super) expiry_entry: Index,
    /// When expiry resumes after a full entry or a stall, by CLOCK_BOOTTIME.
    pub(super) expiry_resumes_us: Option<u64>,
    /// The newest entry for due timers.
    pub(super) timers_entry: Index,
    /// The newest entry that raises the NOSPACE alarm.
    pub(super) alarm_entry: Index,
    /// The newest entry that raises the apply version.
    pub(super) version_entry: Index,
    /// The entry that finishes a restore.
    pub(super) restore_entry: Index,
    /// A commit that followers may not know of, and when to notify them if no append has.
    pub(super) broadcast_commit: Option<(Index, u64)>,
    /// Uncommitted entries with forwarded requests, in order, and the member that awaits each.
    pub(super) awaited: VecDeque<(Index, NodeId)>,
    /// Entries that are slow to apply, in order.
    long: VecDeque<Index>,
    /// When the first of them may be applied. Set once it is the next entry.
    pub(super) long_from_us: Option<u64>,
    pub(super) followers: Followers,
    pub(super) compactor: Compactor,
    pub(super) batching: Batching,
    pub(super) piggybacked: Piggybacked,
    pub(super) timestamps: Timestamps,
}

/// What planted bugs reuse of the previous leadership.
#[cfg(feature = "plants")]
#[derive(Debug, Default)]
pub(super) struct Old {
    pub(super) liveness: Option<Liveness>,
    pub(super) oracle: Option<crate::oracle::Oracle>,
}

impl Leadership {
    pub(super) fn new(term: Term, since_us: u64) -> Self {
        Self {
            term,
            since_us,
            liveness: None,
            early: Vec::new(),
            parked: BTreeMap::new(),
            expiry_entry: 0,
            expiry_resumes_us: None,
            timers_entry: 0,
            alarm_entry: 0,
            version_entry: 0,
            restore_entry: 0,
            broadcast_commit: None,
            awaited: VecDeque::new(),
            long: VecDeque::new(),
            long_from_us: None,
            followers: Followers::default(),
            compactor: Compactor::default(),
            batching: Batching::default(),
            piggybacked: Piggybacked::default(),
            timestamps: Timestamps::default(),
        }
    }

    /// Suspends session expiry until this time.
    pub(super) fn hold_expiry(&mut self, until_us: u64) {
        // Without liveness nothing expires anyway.
        if self.liveness.is_some() {
            self.expiry_resumes_us = self.expiry_resumes_us.max(Some(until_us));
        }
    }

    /// When more sessions may expire, if the last expiry is applied.
    pub(super) fn next_expiry_us(&self, applied: Index) -> Option<u64> {
        self.expiry_resumes_us
            .filter(|_| self.expiry_entry <= applied)
    }
}

impl<M: Machine> Replica<M> {
    /// Whether this node leads, has applied all entries of earlier terms, and knows the time. Until
    /// then, whatever it proposed or stamped would be based on the past.
    pub(super) fn may_propose(&self) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| {
            let is_current = leadership.term == self.state.term();
            (is_current || planted!(ProposeWhileReplaying)) && !self.awaits_clocks(leadership)
        })
    }

    /// Creates or drops the leadership when the role or the term has changed.
    pub(super) fn follow_role(&mut self) {
        let term = self.consensus.term();
        let leads = self.consensus.role() == Role::Leader;
        if leads
            && self
                .leadership
                .as_ref()
                .is_some_and(|leadership| leadership.term == term)
        {
            return;
        }
        if let Some(mut leadership) = self.leadership.take() {
            self.reject_commands(leadership.batching.take());
            #[cfg(feature = "plants")]
            {
                self.old.liveness = leadership.liveness;
                self.old.oracle = leadership.timestamps.take_oracle();
            }
            let parked = leadership.parked.into_values().flatten();
            let given_up = leadership.early.into_iter().chain(parked);
            for renewal in given_up.chain(self.reads.take_renewals()) {
                self.reject_renewal(renewal.request.from);
            }
            for ask in leadership.timestamps.into_waiting() {
                self.reply_timestamps(ask, None);
            }
        }
        if leads {
            self.clock.raise(self.state.system().log_time());
            self.leadership = Some(Leadership::new(term, self.now.boot_us));
            self.taken = Taken::new(term);
            self.poll_clocks();
        }
    }

    /// Notifies followers of commits that their clients await, before applying those entries here.
    pub(super) fn send_awaited_commits(&mut self) {
        let committed = self.consensus.committed();
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        while let Some((entry, follower)) = leadership.awaited.front().copied()
            && entry <= committed
        {
            leadership.awaited.pop_front();
            self.consensus.send_commit(follower, entry);
        }
    }

    /// Notes that the newest entry will block every member for a while when it is applied.
    pub(super) fn mark_slow_entry(&mut self) {
        if let Some(leadership) = &mut self.leadership
            && self.consensus.membership().voters().count() > 1
        {
            leadership.long.push_back(self.consensus.last_index());
        }
    }

    /// Whether to delay the next entry so that followers apply it concurrently. Otherwise they
    /// would start an election while the leader is blocked, and then block one after the other.
    pub(super) fn delays_slow_entry(&mut self, next: Index) -> bool {
        let Some(leadership) = &mut self.leadership else {
            return false;
        };
        if leadership.long.front() != Some(&next) {
            return false;
        }
        let from_us = *leadership.long_from_us.get_or_insert_with(|| {
            self.consensus.send_commit_to_all(next);
            self.now.boot_us + SLOW_ENTRY_DELAY_US
        });
        if self.now.boot_us < from_us {
            return true;
        }
        leadership.long.pop_front();
        leadership.long_from_us = None;
        false
    }

    /// Notifies followers of a commit, if that is due and no append has done so.
    pub(super) fn broadcast_commit(&mut self) {
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        let is_due = |(_, due_us): &mut _| *due_us <= self.now.boot_us;
        if leadership.broadcast_commit.take_if(is_due).is_some() {
            self.consensus.broadcast_commit();
        }
    }

    /// Schedules a commit broadcast unless one is pending. Under load, appends make it unnecessary.
    pub(super) fn schedule_commit_broadcast(&mut self) {
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        let is_unsent = |planned: &(Index, u64)| self.consensus.has_unsent_commit(planned.0);
        let next = (
            self.consensus.committed(),
            self.now.boot_us + BROADCAST_COMMIT_WITHIN_US,
        );
        let planned = leadership.broadcast_commit.filter(is_unsent);
        leadership.broadcast_commit = planned.or_else(|| Some(next).filter(is_unsent));
    }
}

/// The latest forwarded request that a leader accepted from each peer process. Retained until this
/// process leads again, so that an accepted request is never reported as rejected.
#[derive(Debug, Default)]
pub(super) struct Taken {
    term: Term,
    newest: BTreeMap<(NodeId, u64), RequestNumber>,
}

impl Taken {
    pub(super) fn new(term: Term) -> Self {
        Self {
            term,
            newest: BTreeMap::new(),
        }
    }

    /// The last term in which this node led.
    pub(super) fn term(&self) -> Term {
        self.term
    }

    /// Whether a request is new. A process sends them in increasing order, so a lower number is a
    /// duplicate or was overtaken, and must not run.
    pub(super) fn is_new(&self, node: NodeId, boot: u64, number: RequestNumber) -> bool {
        let newest = self.newest.get(&(node, boot));
        newest.is_none_or(|newest| number > *newest)
    }

    pub(super) fn take(&mut self, node: NodeId, boot: u64, number: RequestNumber) -> bool {
        let is_new = self.is_new(node, boot, number);
        if is_new {
            self.newest.insert((node, boot), number);
        }
        is_new
    }
}
