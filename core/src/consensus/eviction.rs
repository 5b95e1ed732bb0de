//! Keeps only the newest entries in memory, and has the others read from disk when they are needed.
//!
//! raft-rs can wait for an entry only when it sends an append; it panics if it misses one while it
//! returns committed entries or campaigns. So it gets all committed entries as "applied" at once,
//! and only those are evicted. The state follows at its own pace, like a follower: after a restart,
//! or if it applies slowly, it too is served from disk.

use std::ops::Range;

use raft::ProgressState;

use super::{
    Consensus,
    memory::{raft_entry, starting_at},
    outgoing::followers,
};
use crate::{
    ids::{Index, NodeId},
    log::LogEntry,
};

/// A request to read entries from the log on disk. They are committed and durable.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogRead {
    /// The member that needs them: a follower, or this one.
    pub member: NodeId,
    /// The entries. Any part that starts with the first one will do.
    pub indexes: Range<Index>,
}

impl Consensus {
    /// Evicts what exceeds the cache. The log on disk must have all entries up to `durable`.
    pub(crate) fn evict(&mut self, durable: Index) {
        let upto = durable.min(self.raw.raft.raft_log.applied);
        let bytes_max = self.config.allowance.log_cache_bytes();
        self.raw.mut_store().evict(upto, bytes_max);
    }

    /// The memory of the resident entries.
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.raw.store().resident_bytes()
    }

    /// Returns the reads to start, at most one per member, and frees the entries of earlier ones
    /// that have been used. The state has applied the entries up to `applied`.
    pub(crate) fn take_reads(&mut self, applied: Index) -> Vec<LogRead> {
        let mut needs = self.needs(applied);
        let log = self.raw.mut_store();
        log.reloaded.retain(|member, entries| {
            let is_needed = |need: &LogRead| {
                need.member == *member && starting_at(entries, need.indexes.start).is_some()
            };
            needs.iter().any(is_needed)
        });
        needs.retain(|LogRead { member, .. }| {
            !log.reloaded.contains_key(member)
                && !self.failed_reads.contains(member)
                && self.reading.insert(*member)
        });
        needs
    }

    /// The evicted entries that the state and each follower need next.
    fn needs(&self, applied: Index) -> Vec<LogRead> {
        let evicted = self.raw.store().evicted.indexes();
        let own = self.has_state().then_some((self.config.node, applied + 1));
        let followers = followers(&self.raw.raft)
            .filter(|(_, progress)| self.leads() && progress.state != ProgressState::Snapshot)
            .map(|(id, progress)| (NodeId(id), progress.next_idx));
        let all = own.into_iter().chain(followers);
        all.filter(|(_, next)| evicted.contains(next))
            .map(|(member, next)| LogRead {
                member,
                indexes: next..evicted.end,
            })
            .collect()
    }

    /// Takes the result of a read. Without entries, it is repeated after the next tick.
    pub(crate) fn reload(&mut self, member: NodeId, entries: Vec<LogEntry>) {
        self.reading.remove(&member);
        let Some(last) = entries.last().map(|entry| entry.index) else {
            self.failed_reads.insert(member);
            return;
        };
        let entries = entries.into_iter().map(raft_entry).collect();
        self.raw.mut_store().reloaded.insert(member, entries);
        if self.leads() && member != self.config.node {
            self.send_appends(member, last);
        }
    }

    /// Sends entries up to `last`, as far as the follower's window allows. raft-rs sends the rest
    /// when the follower responds.
    fn send_appends(&mut self, follower: NodeId, last: Index) {
        let raft = &mut self.raw.raft;
        let mut sent_from = 0;
        while let Some(progress) = raft.prs().get(follower.0)
            && (sent_from + 1..=last).contains(&progress.next_idx)
        {
            sent_from = progress.next_idx;
            raft.send_append(follower.0);
        }
    }
}
