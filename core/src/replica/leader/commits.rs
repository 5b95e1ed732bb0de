//! Tells followers of commits sooner than the next append would, where that matters.

use std::collections::{BTreeSet, VecDeque};

use super::{Leader, Leadership};
use crate::{
    ids::{Index, NodeId},
    machine::Machine,
};

/// How long a busy leader waits for an append to carry a commit before sending it separately. The
/// runtime's timers add up to a millisecond. If no append comes, watchers on followers see events that
/// much later. Clients awaiting a response or lock do not, unless another member forwarded their
/// request earlier. An idle leader does not wait; see `consensus/deferral.rs`.
const BROADCAST_COMMIT_WITHIN_US: u64 = 1_000;

/// How long the leader delays applying a slow entry, so that all followers learn of its commit. The
/// messages only have to leave, and the delay is small next to applying such an entry.
const SLOW_ENTRY_DELAY_US: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct Commits {
    /// A commit that followers may not know of, and when to notify them if no append has.
    broadcast: Option<(Index, u64)>,
    /// Uncommitted entries with forwarded requests, in order, and the member that awaits each.
    awaited: VecDeque<(Index, NodeId)>,
    /// Entries that are slow to apply, in order.
    slow: VecDeque<Index>,
    /// When the first of them may be applied. Set once it is the next entry.
    slow_from_us: Option<u64>,
}

impl Commits {
    /// Notes that these members await the commit of a new entry.
    pub(super) fn note_awaited(&mut self, entry: Index, members: BTreeSet<NodeId>) {
        self.awaited
            .extend(members.into_iter().map(|member| (entry, member)));
    }

    pub(super) fn due_us(&self) -> impl Iterator<Item = u64> {
        let broadcast_us = self.broadcast.map(|(_, due_us)| due_us);
        broadcast_us.into_iter().chain(self.slow_from_us)
    }
}

impl Leadership {
    /// Whether the next entry is a slow one whose delay has begun.
    pub(crate) fn is_delaying_entry(&self) -> bool {
        self.commits.slow_from_us.is_some()
    }
}

impl<M: Machine> Leader<'_, M> {
    /// Notifies followers of commits that their clients await, before applying those entries here.
    /// An idle leader notifies all, since they may have watchers.
    pub(crate) fn send_awaited_commits(&mut self) {
        let awaited = &mut self.own.commits.awaited;
        let consensus = &mut self.base.consensus;
        consensus.broadcast_commit_if_idle();
        let committed = consensus.committed();
        while let Some((entry, follower)) = awaited.front().copied()
            && entry <= committed
        {
            awaited.pop_front();
            consensus.send_commit(follower, entry);
        }
    }

    /// Notes that the newest entry will block every member for a while when it is applied.
    pub(super) fn mark_slow_entry(&mut self) {
        if self.base.roster().voters().count() > 1 {
            self.own
                .commits
                .slow
                .push_back(self.base.consensus.last_index());
        }
    }

    /// Whether to delay the next entry so that followers apply it concurrently. Otherwise they
    /// would start an election while the leader is blocked, and then block one after the other.
    pub(crate) fn delays_slow_entry(&mut self, next: Index) -> bool {
        let commits = &mut self.own.commits;
        let now_us = self.base.now.boot_us;
        if commits.slow.front() != Some(&next) {
            return false;
        }
        let from_us = *commits.slow_from_us.get_or_insert_with(|| {
            self.base.consensus.send_commit_to_all(next);
            now_us + SLOW_ENTRY_DELAY_US
        });
        if now_us < from_us {
            return true;
        }
        commits.slow.pop_front();
        commits.slow_from_us = None;
        false
    }

    /// Notifies followers of a commit, if that is due and no append has done so.
    pub(crate) fn broadcast_commit(&mut self) {
        let is_due = |(_, due_us): &mut _| *due_us <= self.base.now.boot_us;
        if self.own.commits.broadcast.take_if(is_due).is_some() {
            self.base.consensus.broadcast_commit();
        }
    }

    /// Schedules a commit broadcast unless one is pending. Under load, appends make it unnecessary.
    pub(crate) fn schedule_commit_broadcast(&mut self) {
        let commits = &mut self.own.commits;
        let consensus = &self.base.consensus;
        let is_unsent = |planned: &(Index, u64)| consensus.has_unsent_commit(planned.0);
        let due_us = self.base.now.boot_us + BROADCAST_COMMIT_WITHIN_US;
        let planned = commits.broadcast.filter(is_unsent);
        commits.broadcast =
            planned.or_else(|| Some((consensus.committed(), due_us)).filter(is_unsent));
    }
}
