//! Keeps only the newest entries in memory, and has older ones read from disk when they are needed.
//!
//! The log is retained for followers that are down, so it can be far larger than the memory. But
//! raft-rs can wait for an entry to be read only when it sends an append. It panics if an entry is
//! missing while it returns committed entries or campaigns, and in both cases it reads the entries
//! above its applied index.
//!
//! So there are **two applied indexes**. raft-rs is told that every committed entry is applied at
//! once, and never looks at those entries again except to send them. The state machine has its own,
//! true applied index, which may be far lower, as after a restart:
//!
//! ```text
//!                  the state has applied 300          raft-rs has "applied" 990
//!                  v                                  v
//! entries  1 ..... 300 ............. 900 | 901 ...... 990 ...... 1,000
//!          evicted, only on disk         | in memory      not committed
//! ```
//!
//! An entry may be evicted once it is durable and at or below the applied index of raft-rs. If the
//! state machine or a follower needs an evicted entry next, such as 301 here, the replica returns a
//! [`LogRead`], and gets the entries as a later input. See also
//! `docs/internals/decisions/log-cache.md`.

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
pub struct LogRead {
    /// The member that needs them: a follower, or this one.
    pub member: NodeId,
    /// The entries to read. The reader may return fewer, as long as they start with the first one.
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

    /// Returns the reads to start, at most one per member, and frees the entries of earlier reads
    /// that are no longer needed. `applied` is the state machine's applied index.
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

    /// Takes the result of a read. If it has no entries, the read has failed, and is repeated after
    /// the next tick.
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
