//! Outgoing Raft messages: deferral, commit notifications and encoding.

use bytes::Bytes;
use protobuf::Message as _;
use raft::{
    Progress, ProgressState, Raft,
    eraftpb::{Message, MessageType},
};

use super::{
    Consensus,
    memory::{MemoryLog, fitting},
};
use crate::{
    ids::{Index, NodeId},
    limits,
};

/// The context of an append that needs no response.
const NO_RESPONSE: &[u8] = b"-";

impl Consensus {
    /// Returns the new and deferred messages to send now.
    pub(super) fn defer(&mut self, messages: Vec<Message>, now_us: u64) -> Vec<Message> {
        if !self.leads() {
            self.deferral.forget();
            self.sent_commits.clear();
            return messages;
        }
        let membership = &self.config.membership;
        let voters = followers(&self.raw.raft).filter(|(id, _)| membership.is_voter(NodeId(*id)));
        let matched = voters.map(|(id, progress)| (id, progress.matched));
        self.deferral.choose(matched, now_us);
        let mut leaving = self.deferral.pass(messages, now_us);
        for message in &mut leaving {
            self.note_sent_commit(message);
            if self.has_only_commit(message) {
                message.context = Bytes::from_static(NO_RESPONSE);
            }
        }
        leaving
    }

    /// Allows fewer appends in flight to followers that lack many bytes. raft-rs counts only
    /// messages, and each is a copy that a slow follower would keep in this member's memory.
    pub(super) fn limit_appends(&mut self) {
        if !self.leads() {
            return;
        }
        let raft = &mut self.raw.raft;
        let limit = |(id, progress): (u64, &Progress)| {
            let backlog = raft.store().bytes_from(progress.matched + 1);
            if backlog.is_some_and(|bytes| bytes < limits::BACKLOG_BYTES_MAX) {
                (id, limits::APPENDS_INFLIGHT_MAX)
            } else {
                (id, self.config.allowance.large_appends())
            }
        };
        for (follower, appends) in Vec::from_iter(followers(raft).map(limit)) {
            raft.adjust_max_inflight_msgs(follower, appends);
        }
    }

    /// Whether this is an empty append to an up-to-date follower, so that a response is redundant.
    fn has_only_commit(&self, message: &Message) -> bool {
        let receiver = self.raw.raft.prs().get(message.to);
        message.msg_type == MessageType::MsgAppend
            && message.entries.is_empty()
            && receiver.is_some_and(|progress| {
                progress.state == ProgressState::Replicate && progress.matched >= message.index
            })
    }

    /// Passes a peer's message to raft-rs. If no response is wanted, drops only the expected ack.
    pub(super) fn step_quietly(&mut self, message: Message) {
        let expected = (message.context == NO_RESPONSE && message.entries.is_empty())
            .then_some((message.from, message.index));
        // An error means that the message is obsolete.
        self.raw.step(message).ok();
        let responses = &mut self.raw.raft.msgs;
        let is_needless = |response: &mut Message| {
            response.msg_type == MessageType::MsgAppendResponse
                && !response.reject
                && Some((response.to, response.index)) == expected
        };
        responses.pop_if(is_needless);
    }

    /// Records the commit index that a message conveys, which for an append is at most its last
    /// entry. A deferred append is first updated to the latest commit index.
    fn note_sent_commit(&mut self, message: &mut Message) {
        let commit = match message.msg_type {
            MessageType::MsgAppend => {
                message.commit = message.commit.max(self.raw.raft.raft_log.committed);
                let last = message.index + message.entries.len() as u64;
                message.commit.min(last)
            }
            MessageType::MsgHeartbeat => message.commit,
            _ => return,
        };
        let newest = self.sent_commits.entry(message.to).or_default();
        *newest = commit.max(*newest);
    }

    /// Whether a follower has entries up to `committed` but no sent or deferred commit notice.
    pub(crate) fn has_unsent_commit(&self, committed: Index) -> bool {
        self.behind_on_commit(committed).next().is_some()
    }

    fn behind_on_commit(&self, committed: Index) -> impl Iterator<Item = u64> {
        let leads = self.leads();
        let is_unsent = move |(id, progress): &(u64, &Progress)| {
            // A follower applies received entries even before persisting them.
            let got = match progress.state {
                ProgressState::Replicate => progress.next_idx - 1,
                ProgressState::Probe | ProgressState::Snapshot => progress.matched,
            };
            leads && self.sent_commit(*id) < committed.min(got) && !self.deferral.holds(*id)
        };
        followers(&self.raw.raft)
            .filter(is_unsent)
            .map(|(id, _)| id)
    }

    fn sent_commit(&self, follower: u64) -> Index {
        self.sent_commits.get(&follower).copied().unwrap_or(0)
    }

    /// Notifies followers of the latest commit without waiting for an append. Under load the next
    /// append carries it instead, which halves the messages and iterations per entry.
    pub(crate) fn broadcast_commit(&mut self) {
        let committed = self.committed();
        let behind_on_commit: Vec<_> = self.behind_on_commit(committed).collect();
        for follower in behind_on_commit {
            self.send_commit(NodeId(follower), committed);
            // Count the commit as sent even if the follower's appends are paused, since it then learns
            // of the commit from a heartbeat.
            self.sent_commits.insert(follower, committed);
        }
    }

    /// Notifies followers of the latest commit if no append is likely to follow soon.
    pub(crate) fn broadcast_commit_if_idle(&mut self) {
        if self.deferral.is_idle() {
            self.broadcast_commit();
        }
    }

    /// Notifies one follower of a commit unless already done, merging with other appends in this
    /// iteration. A follower whose appends are paused learns of it from the next one.
    pub(crate) fn send_commit(&mut self, follower: NodeId, entry: Index) {
        let is_sent = self.sent_commit(follower.0) >= entry;
        if !is_sent && self.raw.raft.prs().get(follower.0).is_some() {
            self.raw.raft.send_append(follower.0);
        }
    }

    pub(crate) fn send_commit_to_all(&mut self, entry: Index) {
        let followers: Vec<_> = followers(&self.raw.raft)
            .map(|(id, _)| NodeId(id))
            .collect();
        for follower in followers {
            self.send_commit(follower, entry);
        }
    }
}

pub(super) fn followers(raft: &Raft<MemoryLog>) -> impl Iterator<Item = (u64, &Progress)> {
    let others = raft.prs().iter().filter(|(id, _)| **id != raft.id);
    others.map(|(id, progress)| (*id, progress))
}

pub(super) fn encode(messages: Vec<Message>) -> Vec<(NodeId, Bytes)> {
    messages
        .into_iter()
        .flat_map(split)
        .map(|message| {
            let bytes = message
                .write_to_bytes()
                .expect("writing to memory does not fail");
            (NodeId(message.to), Bytes::from(bytes))
        })
        .collect()
}

/// Whether an encoded message is an append or a checkpoint offer. Its type is its first field.
pub(crate) fn carries_log(message: &[u8]) -> bool {
    const TYPE_TAG: u8 = 1 << 3;
    let kinds = [MessageType::MsgAppend, MessageType::MsgSnapshot];
    matches!(message, [TYPE_TAG, kind, ..] if kinds.iter().any(|it| *it as u8 == *kind))
}

/// Splits a long append, so that heartbeats can pass between its parts.
fn split(mut message: Message) -> Vec<Message> {
    if fitting(message.entries.iter(), limits::FRAME_BYTES) == message.entries.len() {
        return vec![message];
    }
    let mut entries: Vec<_> = message.take_entries().into();
    let mut parts = Vec::new();
    loop {
        let rest = entries.split_off(fitting(entries.iter(), limits::FRAME_BYTES));
        let mut part = message.clone();
        if let Some(last) = entries.last() {
            (message.index, message.log_term) = (last.index, last.term);
        }
        part.set_entries(entries.into());
        parts.push(part);
        if rest.is_empty() {
            return parts;
        }
        entries = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::memory::tests::entries;

    #[test]
    fn only_appends_and_offers_carry_the_log() {
        use MessageType::{MsgAppend, MsgAppendResponse, MsgHeartbeat, MsgSnapshot};
        let kinds = [MsgAppend, MsgSnapshot, MsgAppendResponse, MsgHeartbeat];
        let messages = kinds.map(|msg_type| Message {
            msg_type,
            to: 3,
            ..Message::default()
        });
        let encoded = encode(messages.into());
        let found = Vec::from_iter(encoded.iter().map(|(_, bytes)| carries_log(bytes)));
        assert_eq!(found, [true, true, false, false]);
    }

    #[test]
    fn a_long_append_is_split_into_consecutive_messages() {
        let frame = limits::FRAME_BYTES as usize;
        let whole = entries(&[10, frame, 10, frame + 10, frame - 100, 20]);
        let mut message = Message::default();
        message.set_entries(whole.clone().into());
        let parts = split(message);
        let lengths: Vec<_> = parts.iter().map(|part| part.entries.len()).collect();
        assert_eq!(lengths, [1, 1, 1, 1, 2]);
        let before: Vec<_> = parts.iter().map(|p| (p.index, p.log_term)).collect();
        assert_eq!(before, [(0, 0), (1, 1), (2, 2), (3, 3), (4, 4)]);
        let joined: Vec<_> = parts.iter().flat_map(|p| p.entries.to_vec()).collect();
        assert_eq!(joined, whole);
        assert_eq!(split(Message::default()).len(), 1);
    }
}
