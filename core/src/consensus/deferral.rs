//! Defers and batches appends to followers outside the fastest quorum.
//!
//! Only the fastest followers determine commit latency. The others receive several iterations'
//! entries in one message and sync once. That saves CPU time and, on a shared disk, syncs that slow
//! down every member. Compare thrifty quorums in "There Is More Consensus in Egalitarian
//! Parliaments" (Moraru et al., SOSP 2013), section 6.
//!
//! A follower that serves clients receives appends immediately, since it responds from its applied
//! state, but it syncs lazily ([`SYNC_LAZILY`]).
//!
//! Waiting saves something only if more entries follow soon, and it delays that follower's watchers.
//! So a leader that was *idle*, with nothing to commit for [`IDLE_US`], sends its next entry to all
//! followers at once, and tells them as soon as it is committed.
//!
//! If a commit is late, all followers receive and sync appends immediately until it completes.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry as Slot};

use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};

use crate::ids::Index;

/// The maximum deferral. A longer one would merge more appends, but watchers on such a follower see
/// events that much later.
const DEFER_US: u64 = 2_000;

/// A leader that had nothing to commit for this long is idle. Entries that are this far apart would
/// not share a deferred append anyway.
const IDLE_US: u64 = DEFER_US;

/// A commit is late once it takes longer than both this multiple of the usual latency and
/// `LATE_US`. Ordinary jitter must stay below that, since a late commit suspends all deferral.
const LATE_TIMES: u64 = 8;
/// The least time after which a commit is late. It exceeds the sync time of most disks.
const LATE_US: u64 = 2_000;

/// How long a follower must stay ahead to replace an eager one. Any follower can be briefly ahead
/// by chance, and each switch costs syncs.
const OUTRUN_US: u64 = 1_000;

/// The context of an append that may be synced lazily, since other followers should sync it first.
const SYNC_LAZILY: &[u8] = b"~";

/// How long a follower counts as serving clients after forwarding a request. Much shorter than the
/// period of health checks, which read like clients.
const SERVES_US: u64 = 100_000;

/// A leader's deferred appends.
#[derive(Debug, Default)]
pub(super) struct Deferral {
    /// Followers whose appends are never deferred. With the leader they form a quorum.
    eager: BTreeSet<u64>,
    /// Since when other followers have been ahead of the eager ones.
    outrun_since_us: Option<u64>,
    /// Until when each follower counts as serving clients.
    serves_until_us: BTreeMap<u64, u64>,
    held: BTreeMap<u64, DeferredAppend>,
    /// The entry whose commit is being timed.
    awaited: Option<TimedCommit>,
    is_late: bool,
    /// The last entry, and when it was committed, if it was.
    newest: (Index, Option<u64>),
    /// Whether that entry came after a pause.
    is_idle: bool,
    /// The smoothed commit latency, excluding late commits.
    typical_us: u64,
}

#[derive(Debug)]
struct TimedCommit {
    entry: Index,
    since_us: u64,
}

#[derive(Debug)]
struct DeferredAppend {
    due_us: u64,
    /// All deferred appends to one follower, merged.
    append: Message,
}

impl Deferral {
    /// Records that a client of this follower sent a request, which may need the deferred entries.
    pub(super) fn serves(&mut self, follower: u64, now_us: u64) {
        if let Some(held) = self.held.get_mut(&follower) {
            held.due_us = now_us;
        }
        self.serves_until_us.insert(follower, now_us + SERVES_US);
    }

    pub(super) fn holds(&self, follower: u64) -> bool {
        self.held.contains_key(&follower)
    }

    /// Records the last and committed indexes, to notice pauses between entries.
    pub(super) fn follow_log(&mut self, last: Index, committed: Index, now_us: u64) {
        let (newest, committed_us) = &mut self.newest;
        if *newest != last {
            self.is_idle = committed_us.is_some_and(|it| now_us >= it + IDLE_US);
            (*newest, *committed_us) = (last, None);
        }
        if committed >= last {
            committed_us.get_or_insert(now_us);
        }
    }

    /// Whether the last entry came after a pause, so that no other is likely to follow it soon.
    pub(super) fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// When a deferred append is due or a commit becomes late.
    pub(super) fn next_due_us(&self) -> Option<u64> {
        let late_us = self.late_at_us().filter(|_| !self.is_late);
        let held_us = self.held.values().map(|held| held.due_us);
        held_us.chain(late_us).min()
    }

    /// Drops the deferred appends after losing leadership.
    pub(super) fn forget(&mut self) {
        self.held.clear();
        self.awaited = None;
        self.is_late = false;
    }

    /// Records the last and committed indexes. Returns true once when a commit becomes late.
    pub(super) fn becomes_late(&mut self, last: Index, committed: Index, now_us: u64) -> bool {
        if let Some(awaited) = &self.awaited {
            if committed < awaited.entry {
                let was_late = self.is_late;
                self.is_late = self.late_at_us().is_some_and(|late_us| now_us >= late_us);
                return self.is_late && !was_late;
            }
            // Skip late entries, or a slow follower raises its own baseline.
            if !self.is_late {
                let took_us = now_us.saturating_sub(awaited.since_us);
                self.typical_us = (7 * self.typical_us + took_us) / 8;
            }
        }
        self.is_late = false;
        self.awaited = (committed < last).then_some(TimedCommit {
            entry: last,
            since_us: now_us,
        });
        false
    }

    fn late_at_us(&self) -> Option<u64> {
        let after_us = LATE_US.max(LATE_TIMES * self.typical_us);
        let awaited = self.awaited.as_ref()?;
        Some(awaited.since_us + after_us)
    }

    /// Chooses the most up-to-date followers as eager, enough to form a quorum with the leader.
    /// Ties keep the current choice, or a slow follower would return whenever the cluster is idle.
    pub(super) fn choose(&mut self, matched: impl Iterator<Item = (u64, u64)>, now_us: u64) {
        let mut followers: Vec<_> = matched
            .map(|(id, matched)| (matched, self.eager.contains(&id), id))
            .collect();
        followers.sort_unstable();
        // With the leader, n followers have a quorum of (n + 1) / 2 + 1.
        let needed = followers.len().div_ceil(2);
        let fastest = followers.iter().rev().take(needed);
        let fastest: BTreeSet<_> = fastest.map(|follower| follower.2).collect();
        if fastest == self.eager {
            self.outrun_since_us = None;
        } else if self.eager.len() != needed
            || now_us >= *self.outrun_since_us.get_or_insert(now_us) + OUTRUN_US
        {
            self.eager = fastest;
            self.outrun_since_us = None;
        }
        self.serves_until_us
            .retain(|_, until_us| *until_us > now_us);
    }

    /// Returns the new and deferred messages to send now. Appends to a follower stay in order and
    /// are merged if contiguous. (raft-rs would also merge into an empty append that ends
    /// elsewhere.)
    pub(super) fn pass(&mut self, messages: Vec<Message>, now_us: u64) -> Vec<Message> {
        let mut leaving = Vec::with_capacity(messages.len());
        for message in messages {
            match message.msg_type {
                MessageType::MsgAppend => self.pass_append(message, now_us, &mut leaving),
                _ => leaving.push(message),
            }
        }
        let is_late = self.is_late;
        let is_due = |held: &DeferredAppend| is_late || held.due_us <= now_us;
        let due = self.held.extract_if(.., |_, held| is_due(held));
        leaving.extend(due.map(|(_, held)| {
            if is_late {
                held.append
            } else {
                lazily_synced(held.append)
            }
        }));
        leaving
    }

    fn pass_append(&mut self, append: Message, now_us: u64, leaving: &mut Vec<Message>) {
        let is_eager = self.is_late || self.eager.contains(&append.to);
        let waits = !is_eager && !self.is_idle && !self.serves_until_us.contains_key(&append.to);
        let due_us = now_us + DEFER_US;
        match self.held.entry(append.to) {
            Slot::Vacant(slot) if waits && !append.entries.is_empty() => {
                slot.insert(DeferredAppend { due_us, append });
            }
            Slot::Vacant(_) if is_eager => push(leaving, append),
            Slot::Vacant(_) => push(leaving, lazily_synced(append)),
            Slot::Occupied(mut slot) => {
                let apart = join(&mut slot.get_mut().append, append).err();
                if !waits || apart.is_some() {
                    leaving.push(slot.remove().append);
                }
                leaving.extend(apart);
            }
        }
    }
}

/// Queues an append, merging it with the previous one to that follower if contiguous.
fn push(leaving: &mut Vec<Message>, append: Message) {
    let is_before = |earlier: &&mut Message| {
        earlier.to == append.to && earlier.msg_type == MessageType::MsgAppend
    };
    let apart = match leaving.iter_mut().rfind(is_before) {
        Some(before) => join(before, append).err(),
        None => Some(append),
    };
    leaving.extend(apart);
}

fn lazily_synced(mut append: Message) -> Message {
    append.context = Bytes::from_static(SYNC_LAZILY);
    append
}

/// Merges an append into the previous one, or returns it if they are not contiguous.
#[expect(
    clippy::result_large_err,
    reason = "the message is moved immediately, and boxing each one would cost more"
)]
fn join(before: &mut Message, after: Message) -> Result<(), Message> {
    let last = before.index + before.entries.len() as u64;
    if (before.term, last) != (after.term, after.index) {
        return Err(after);
    }
    before.commit = before.commit.max(after.commit);
    before.mut_entries().extend(after.entries);
    Ok(())
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    const APPEND: MessageType = MessageType::MsgAppend;

    /// An append with entries after `index`, in term 1.
    fn append(to: u64, index: u64, entries: u64) -> Message {
        let entry = |index| Entry {
            index,
            term: 1,
            ..Entry::default()
        };
        let entries: Vec<_> = (1..=entries).map(|i| entry(index + i)).collect();
        let mut message = Message {
            msg_type: APPEND,
            to,
            term: 1,
            index,
            commit: index,
            ..Message::default()
        };
        message.set_entries(entries.into());
        message
    }

    /// The receiver, index and number of entries of each message.
    fn seen(messages: &[Message]) -> Vec<(u64, u64, usize)> {
        let seen = |message: &Message| (message.to, message.index, message.entries.len());
        messages.iter().map(seen).collect()
    }

    fn with_eager(matched: &[(u64, u64)]) -> Deferral {
        let mut deferral = Deferral::default();
        deferral.choose(matched.iter().copied(), 0);
        deferral
    }

    #[test]
    fn appends_to_slower_followers_are_deferred_and_merged() {
        let mut deferral = with_eager(&[(2, 5), (3, 4)]);
        let first = vec![append(2, 5, 1), append(3, 4, 2)];
        assert_eq!(seen(&deferral.pass(first, 10)), [(2, 5, 1)]);
        assert_eq!(deferral.next_due_us(), Some(10 + DEFER_US));
        let second = vec![append(2, 6, 1), append(3, 6, 1)];
        assert_eq!(seen(&deferral.pass(second, 20)), [(2, 6, 1)]);
        assert_eq!(deferral.pass(vec![], 9 + DEFER_US), []);
        let late = deferral.pass(vec![], 10 + DEFER_US);
        assert_eq!(seen(&late), [(3, 4, 3)]);
        assert_eq!(late[0].commit, 6, "the newest word on what is committed");
        assert_eq!(late[0].context, SYNC_LAZILY);
        assert_eq!(deferral.next_due_us(), None);
    }

    #[test]
    fn only_an_entry_after_a_pause_goes_to_all_followers_at_once() {
        let mut deferral = with_eager(&[(2, 5), (3, 4)]);
        deferral.follow_log(5, 5, 0);
        deferral.follow_log(6, 5, IDLE_US);
        let sent = deferral.pass(vec![append(3, 5, 1)], IDLE_US);
        assert_eq!(seen(&sent), [(3, 5, 1)]);
        assert_eq!(sent[0].context, SYNC_LAZILY);
        // The pause begins with the commit, however long that has taken.
        deferral.follow_log(6, 6, 5 * IDLE_US);
        assert!(deferral.is_idle());
        deferral.follow_log(7, 6, 6 * IDLE_US - 1);
        assert_eq!(deferral.pass(vec![append(3, 6, 1)], 6 * IDLE_US - 1), []);
        deferral.follow_log(8, 6, 9 * IDLE_US);
        assert!(!deferral.is_idle(), "entry 7 is not committed");
    }

    #[test]
    fn all_followers_sync_at_once_while_a_commit_is_late() {
        let mut deferral = with_eager(&[(2, 5), (3, 4)]);
        let contexts = |messages: &[Message]| -> Vec<Vec<u8>> {
            messages
                .iter()
                .map(|message| message.context.to_vec())
                .collect()
        };
        deferral.serves(3, 0);
        assert!(!deferral.becomes_late(6, 5, 0));
        assert_eq!(deferral.next_due_us(), Some(LATE_US));
        let sent = deferral.pass(vec![append(2, 5, 1), append(3, 5, 1)], 0);
        assert_eq!(contexts(&sent), [vec![], SYNC_LAZILY.to_vec()]);
        assert!(!deferral.becomes_late(7, 5, LATE_US - 1));
        assert!(deferral.becomes_late(7, 5, LATE_US));
        assert!(!deferral.becomes_late(8, 5, LATE_US + 1), "said once");
        assert_eq!(deferral.next_due_us(), None, "nothing more can be done");
        let sent = deferral.pass(vec![append(3, 6, 1)], LATE_US + 1);
        assert_eq!(contexts(&sent), [vec![]]);
        // Entry 6 is committed, so the next one is timed.
        assert!(!deferral.becomes_late(8, 6, 10 * LATE_US));
        assert!(deferral.becomes_late(8, 6, 11 * LATE_US));
        // If all commits are almost late, the threshold rises.
        let almost = |entry| entry * (LATE_US - 1);
        assert!((20..40).all(|entry| !deferral.becomes_late(entry, entry - 1, almost(entry))));
        assert!(!deferral.becomes_late(40, 38, almost(42)));
    }

    #[test]
    fn deferred_appends_are_sent_when_a_commit_is_late() {
        let mut deferral = with_eager(&[(2, 5), (3, 4)]);
        assert!(!deferral.becomes_late(6, 5, 0));
        assert_eq!(deferral.pass(vec![append(3, 5, 1)], 0), []);
        assert!(deferral.becomes_late(6, 5, LATE_US));
        let sent = deferral.pass(vec![], LATE_US);
        assert_eq!(seen(&sent), [(3, 5, 1)]);
        assert!(sent[0].context.is_empty());
    }

    #[test]
    fn an_append_never_overtakes_a_deferred_one() {
        let mut deferral = with_eager(&[(2, 5), (3, 4)]);
        assert_eq!(deferral.pass(vec![append(3, 4, 2)], 0), []);
        // A probe that goes back to an earlier index.
        let apart = deferral.pass(vec![append(3, 2, 1)], 1);
        assert_eq!(seen(&apart), [(3, 4, 2), (3, 2, 1)]);
        // Without entries there is nothing to sync, so nothing to defer.
        assert_eq!(deferral.pass(vec![append(3, 3, 0)], 2).len(), 1);
        assert_eq!(deferral.pass(vec![append(3, 3, 1)], 3), []);
        deferral.serves(3, 4);
        deferral.choose([(2, 9), (3, 4)].into_iter(), 4);
        let joined = deferral.pass(vec![append(3, 4, 1)], 4);
        assert_eq!(seen(&joined), [(3, 3, 2)]);
    }

    #[test]
    fn consecutive_appends_are_merged() {
        let mut deferral = with_eager(&[(2, 5), (3, 4)]);
        let messages = vec![append(2, 5, 0), append(2, 5, 1), append(2, 6, 2)];
        assert_eq!(seen(&deferral.pass(messages, 0)), [(2, 5, 3)]);
        // A commit index beyond the follower's acknowledged entries, then an earlier probe.
        let gap = vec![append(2, 9, 0), append(2, 7, 2), append(2, 9, 1)];
        assert_eq!(seen(&deferral.pass(gap, 1)), [(2, 9, 0), (2, 7, 3)]);
    }

    #[test]
    fn eager_followers_form_a_stable_quorum() {
        let mut deferral = with_eager(&[(2, 5), (3, 5), (4, 7), (5, 1)]);
        assert_eq!(deferral.eager, BTreeSet::from([3, 4]));
        deferral.choose([(2, 9), (3, 9), (4, 9), (5, 9)].into_iter(), 0);
        assert_eq!(deferral.eager, BTreeSet::from([3, 4]));
        let ahead = [(2, 10), (3, 9), (4, 9), (5, 9)];
        deferral.choose(ahead.into_iter(), 5);
        deferral.choose(ahead.into_iter(), 4 + OUTRUN_US);
        assert_eq!(deferral.eager, BTreeSet::from([3, 4]), "for a moment");
        deferral.choose(ahead.into_iter(), 5 + OUTRUN_US);
        assert_eq!(deferral.eager, BTreeSet::from([2, 4]));
        assert_eq!(with_eager(&[(2, 0)]).eager, BTreeSet::from([2]));
        assert_eq!(with_eager(&[]).eager, BTreeSet::new());
    }

    #[test]
    fn appends_to_a_follower_that_serves_clients_are_not_deferred() {
        let mut deferral = Deferral::default();
        deferral.serves(3, 100);
        deferral.choose([(2, 5), (3, 1)].into_iter(), 99 + SERVES_US);
        assert_eq!(deferral.pass(vec![append(3, 1, 1)], 0).len(), 1);
        deferral.choose([(2, 5), (3, 1)].into_iter(), 100 + SERVES_US);
        assert_eq!(deferral.pass(vec![append(3, 2, 1)], 0), []);
    }

    #[test]
    fn a_request_from_a_follower_releases_its_deferred_appends() {
        let mut deferral = with_eager(&[(2, 5), (3, 4)]);
        assert_eq!(deferral.pass(vec![append(3, 4, 2)], 0), []);
        deferral.serves(3, 1);
        assert_eq!(seen(&deferral.pass(vec![], 1)), [(3, 4, 2)]);
    }
}
