//! Consensus, built on raft-rs. Only this module and its submodules use raft-rs types.
//!
//! Additions to `RawNode`:
//! - election timeouts are a deterministic function of seed, node, term and role;
//! - a leader whose process has died is replaced before the election timeout (`failover`);
//! - peer messages are validated first, since raft-rs panics on some invalid ones (`checks`);
//! - appends to followers outside the fastest quorum are deferred (`deferral`);
//! - a heartbeat response releases no more entries than the window allows (`probes`);
//! - followers apply committed entries before persisting them (`prepare`);
//! - old entries leave memory, and are read from disk when they are needed (`eviction`);
//! - snapshot messages only offer checkpoints and carry no data (`offers`);
//! - the Raft configuration follows the cluster configuration (`members`);
//! - reads are always quorum-confirmed (`confirmations`, with `ReadOnlyOption::Safe`), since
//!   raft-rs' lease-based reads are stale under partitions even with perfect clocks.

mod checks;
mod confirmations;
mod deferral;
mod eviction;
mod failover;
mod members;
mod memory;
mod offers;
mod outgoing;
mod probes;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, mem,
    sync::Arc,
};

use bytes::Bytes;
use protobuf::Message as _;
use raft::{
    Config as RaftConfig, RawNode, Ready, StateRole,
    eraftpb::{Entry, HardState as RaftHardState, Message, MessageType},
};
use slog::{Discard, Logger, o};

pub use self::eviction::LogRead;
pub(crate) use self::outgoing::carries_log;
use self::{
    deferral::Deferral,
    failover::Failover,
    memory::{MemoryLog, log_entry},
    outgoing::encode,
};
use crate::{
    allowance::Allowance,
    ids::{Index, NodeId, Term},
    limits,
    log::{Evicted, HardState, LogEntry},
    planted,
    roster::Roster,
};

/// A node's role in its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Has a new data directory, and may not vote until enough other members know it.
    #[default]
    Joining,
    /// Follows a leader, or waits for one.
    Follower,
    /// Requests votes.
    Candidate,
    /// The leader.
    Leader,
}

/// Ticks per heartbeat. More than one, so that election timeouts have a finer granularity.
const HEARTBEAT_TICKS: usize = 2;

#[derive(Clone, Debug)]
pub(crate) struct ConsensusConfig {
    pub(crate) node: NodeId,
    /// The newest cluster configuration known to be committed.
    pub(crate) membership: Arc<Roster>,
    /// A random number that identifies this run of the process.
    pub(crate) boot: u64,
    pub(crate) seed: u64,
    /// Heartbeat intervals in the shortest election timeout.
    pub(crate) heartbeats_per_election: usize,
    /// The index and term of the last applied entry; (0, 0) for none. `None` if there is no state:
    /// the member then only votes and stores the log, and must not apply entries or lead.
    pub(crate) applied: Option<(Index, Term)>,
    /// The entry after which the log was restarted, and its term; (0, 0) if it never was.
    pub(crate) last_included: (Index, Term),
    pub(crate) allowance: Allowance,
}

pub(crate) const fn ticks_per_heartbeat() -> u64 {
    HEARTBEAT_TICKS as u64
}

/// A member's Raft instance.
pub(crate) struct Consensus {
    config: ConsensusConfig,
    raw: RawNode<MemoryLog>,
    /// The term and role for which the election timeout was last drawn.
    drawn_for: (Term, Role),
    /// The hard state last returned for saving.
    saved: HardState,
    /// The commit index sent to each follower, while leading.
    sent_commits: BTreeMap<u64, Index>,
    deferral: Deferral,
    /// Set after a hint that the leader has died.
    failover: Option<Failover>,
    /// Ticks until checkpoint offers are resent.
    ticks_to_offers: usize,
    /// The leader has sent an append that must be synced immediately.
    is_urgent: bool,
    /// The number of the output with the newest term, until that is durable.
    unsaved_term: Option<u64>,
    /// The newest configuration reported by a peer while this node was leader.
    reported: Arc<Roster>,
    /// The members for which entries are being read from disk.
    reading: BTreeSet<NodeId>,
    /// The members for which such a read has failed since the last tick.
    failed_reads: BTreeSet<NodeId>,
    /// The followers that got a probe since the last tick.
    probed: BTreeSet<u64>,
}

/// State that must be persisted.
#[derive(Debug, Default)]
pub(crate) struct Unsaved {
    pub(crate) hard_state: Option<HardState>,
    pub(crate) entries: Vec<LogEntry>,
}

/// The output of one event loop iteration.
#[derive(Debug, Default)]
pub(crate) struct Prepared {
    /// Encoded messages that may be sent immediately, with their recipients.
    pub(crate) messages: Vec<(NodeId, Bytes)>,
    pub(crate) unsaved: Option<Unsaved>,
    /// All unsaved state must be synced immediately.
    pub(crate) is_urgent: bool,
    /// Messages to send only after all unsaved state, from this or earlier outputs, is durable.
    pub(crate) after_sync: Vec<(NodeId, Bytes)>,
    /// Pass this to [`Consensus::saved`] at that point.
    pub(crate) number: u64,
    /// Confirmed reads: the sequence number of each, and the index that must be applied first.
    pub(crate) reads: Vec<(u64, Index)>,
}

impl fmt::Debug for Consensus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consensus")
            .field("term", &self.term())
            .field("role", &self.role())
            .field("leader", &self.leader())
            .finish_non_exhaustive()
    }
}

impl Consensus {
    /// Starts from the recovered log, which must reach the applied entry and have no gap after it.
    pub(crate) fn new(
        config: ConsensusConfig,
        hard_state: HardState,
        evicted: Evicted,
        entries: Vec<LogEntry>,
    ) -> Self {
        let before = config.applied.unwrap_or(config.last_included);
        let log = MemoryLog::new(before, hard_state, evicted, entries);
        Self::with_log(config, log, hard_state)
    }

    fn with_log(config: ConsensusConfig, mut log: MemoryLog, saved: HardState) -> Self {
        let election_tick = config.heartbeats_per_election * HEARTBEAT_TICKS;
        let mut raft_config = RaftConfig {
            id: config.node.0,
            election_tick,
            heartbeat_tick: HEARTBEAT_TICKS,
            max_size_per_msg: limits::APPEND_BYTES_MAX,
            max_inflight_msgs: limits::APPENDS_INFLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            // `deferral` merges appends where that is safe.
            batch_append: false,
            // Followers learn of a commit with the next append; see `broadcast_commit`.
            skip_bcast_commit: true,
            max_uncommitted_size: config.allowance.uncommitted_bytes(),
            ..RaftConfig::default()
        };
        log.conf_state = members::conf_state(&config.membership);
        log.offer = config.applied.unwrap_or_default();
        raft_config.applied = log.offer.0.max(log.first_resident() - 1);
        log.hard_state.commit = log
            .hard_state
            .commit
            .min(log.last())
            .max(raft_config.applied);
        if config.applied.is_none() {
            // Allows an infinite timeout; see `draw_election_timeout`.
            raft_config.max_election_tick = usize::MAX;
        }
        let logger = Logger::root(Discard, o!());
        let raw = RawNode::new(&raft_config, log, &logger)
            .expect("the configuration and a recovered log are valid");
        let mut consensus = Self {
            config,
            raw,
            drawn_for: (0, Role::Joining),
            saved,
            sent_commits: BTreeMap::new(),
            deferral: Deferral::default(),
            failover: None,
            ticks_to_offers: election_tick,
            is_urgent: false,
            unsaved_term: None,
            reported: Arc::default(),
            reading: BTreeSet::new(),
            failed_reads: BTreeSet::new(),
            probed: BTreeSet::new(),
        };
        consensus.follow_log();
        consensus.draw_election_timeout();
        consensus
    }

    /// Restarts with a new state that includes this entry, or without a state. No log write may be
    /// in flight. Unsent messages are dropped.
    ///
    /// The log is retained if it contains the entry or begins right after it. Otherwise it restarts
    /// there, which the next batch must persist.
    pub(crate) fn restart(&mut self, applied: Option<(Index, Term)>) {
        let lacking = applied.filter(|applied| !self.holds(*applied));
        let mut log = mem::take(self.raw.mut_store());
        if let Some(applied) = lacking {
            log.restart_after(applied);
        }
        let config = ConsensusConfig {
            applied,
            ..self.config.clone()
        };
        *self = Self {
            reading: mem::take(&mut self.reading),
            ..Self::with_log(config, log, self.saved)
        };
    }

    /// Whether the log contains this entry or begins right after it.
    pub(crate) fn holds(&self, (index, term): (Index, Term)) -> bool {
        index >= self.raw.store().last_included.0
            && index <= self.last_index()
            && self.raw.raft.raft_log.match_term(index, term)
    }

    pub(crate) fn allowance(&self) -> Allowance {
        self.config.allowance
    }

    pub(crate) fn has_state(&self) -> bool {
        self.config.applied.is_some()
    }

    /// The entry before the first one in the log.
    pub(crate) fn before_first(&self) -> Index {
        self.raw.store().last_included.0
    }

    /// The newest hard state, for a batch that must include it.
    pub(crate) fn hard_state(&mut self) -> HardState {
        self.saved = plain(&self.raw.store().hard_state);
        self.saved
    }

    /// The commit index last returned for saving.
    pub(crate) fn saved_commit(&self) -> Index {
        self.saved.commit
    }

    pub(crate) fn term(&self) -> Term {
        self.raw.raft.term
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leader = self.raw.raft.leader_id;
        (leader != 0).then_some(NodeId(leader))
    }

    fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    pub(crate) fn role(&self) -> Role {
        match self.raw.raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::PreCandidate | StateRole::Candidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        }
    }

    pub(crate) fn committed(&self) -> Index {
        self.raw.raft.raft_log.committed
    }

    pub(crate) fn last_index(&self) -> Index {
        self.raw.raft.raft_log.last_index()
    }

    pub(crate) fn has_committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    /// The highest index known to be durable on all members; 0 on non-leaders.
    pub(crate) fn min_matched(&self) -> Index {
        if !self.leads() {
            return 0;
        }
        let matched = self.raw.raft.prs().iter().map(|(_, p)| p.matched);
        matched.min().unwrap_or(0)
    }

    /// The last entry that each member is known to have stored; none on non-leaders.
    pub(crate) fn stored(&self) -> impl Iterator<Item = (NodeId, Index)> {
        let members = self.raw.raft.prs().iter().filter(|_| self.leads());
        members.map(|(id, progress)| (NodeId(*id), progress.matched))
    }

    /// Drops committed entries up to an index.
    pub(crate) fn compact_log(&mut self, upto: Index) {
        let upto = upto.min(self.raw.raft.raft_log.applied);
        self.raw.mut_store().compact(upto);
    }

    /// Advances raft-rs by one tick. A sole voter campaigns immediately.
    pub(crate) fn tick(&mut self) {
        if self.leads() || !self.membership().voters().eq([self.config.node]) {
            self.raw.tick();
        } else if self.has_state() && self.raw.raft.raft_log.persisted == self.last_index() {
            // Fails only while a membership entry has yet to be returned for applying.
            self.raw.campaign().ok();
        }
        self.failed_reads.clear();
        self.probed.clear();
        self.ticks_to_offers -= 1;
        if self.ticks_to_offers == 0 {
            self.ticks_to_offers = self.raw.raft.election_timeout();
            self.repeat_offers();
        }
        self.draw_election_timeout();
    }

    /// Counts any sign of a peer as a heartbeat or its response, so that neither side gives up on
    /// the other. It commits nothing and confirms no read.
    pub(crate) fn hears_from(&mut self, peer: NodeId) {
        if self.leads() {
            if let Some(progress) = self.raw.raft.mut_prs().get_mut(peer.0) {
                progress.recent_active = true;
            }
        } else if self.leader() == Some(peer) {
            self.step_quietly(Message {
                msg_type: MessageType::MsgHeartbeat,
                from: peer.0,
                to: self.raw.raft.id,
                term: self.term(),
                ..Message::default()
            });
        }
    }

    /// Reports a broken connection to a peer: messages to it may have been lost.
    pub(crate) fn unreachable(&mut self, peer: NodeId) {
        self.raw.report_unreachable(peer.0);
    }

    /// Processes a peer's message, or returns why it is invalid. If it offers a checkpoint that
    /// this member needs, returns the checkpoint's last index.
    pub(crate) fn step(
        &mut self,
        from: NodeId,
        bytes: &Bytes,
        now_us: u64,
    ) -> Result<Option<Index>, &'static str> {
        let mut message =
            Message::parse_from_carllerche_bytes(bytes).map_err(|_| "not a valid Raft message")?;
        self.check(from, &message)?;
        self.yield_to(&message, now_us);
        let offered = self.take_offer(&mut message);
        if message.msg_type == MessageType::MsgReadIndex {
            self.serves(from, now_us);
            if !self.leads() {
                // Drop a request for a read index unless this member leads. raft-rs would forward it in
                // the sender's name, which the leader rejects. The sender will retry.
                return Ok(None);
            }
        }
        self.is_urgent |= message.msg_type == MessageType::MsgAppend && message.context.is_empty();
        match message.msg_type {
            MessageType::MsgHeartbeatResponse => {
                self.step_heartbeat_response(message);
                if self.leads() {
                    self.resume_appends(from);
                }
            }
            MessageType::MsgAppendResponse => self.step_append_response(message),
            MessageType::MsgReadIndex if self.is_quorum_with(from) => self.confirm_for(message),
            MessageType::MsgTimeoutNow if !self.has_state() => {}
            _ => self.step_quietly(message),
        }
        self.draw_election_timeout();
        Ok(offered)
    }

    /// Appends an entry to the leader's log. Returns false if that is currently impossible.
    pub(crate) fn propose(&mut self, data: Vec<u8>) -> bool {
        self.leads() && self.raw.propose(Vec::new(), data).is_ok()
    }

    /// If leading, transfers leadership to the most up-to-date follower, preferring active ones.
    /// Ties go around the ring of IDs, so that two members that both resign do not choose each other.
    pub(crate) fn hand_over(&mut self) {
        let me = self.raw.raft.id;
        let best = self
            .raw
            .raft
            .prs()
            .iter()
            .filter(|(id, _)| **id != me && self.membership().is_voter(NodeId(**id)))
            .max_by_key(|(id, it)| (it.recent_active, it.matched, id.wrapping_sub(me)))
            .map(|(id, _)| *id);
        if let Some(best) = best
            && self.role() == Role::Leader
        {
            self.raw.transfer_leader(best);
        }
    }

    /// If leading, transfers leadership to this follower, if it exists.
    pub(crate) fn hand_over_to(&mut self, to: NodeId) {
        if self.role() == Role::Leader && to.0 != self.raw.raft.id {
            self.raw.transfer_leader(to.0);
        }
    }

    /// Whether a leadership transfer, which blocks proposals, is in progress.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Records that a client of `member` sent a request to this leader.
    pub(crate) fn serves(&mut self, member: NodeId, now_us: u64) {
        self.deferral.serves(member.0, now_us);
    }

    /// If a commit is late, makes all followers sync immediately, including lazy ones. Call this
    /// whenever an entry may have been proposed or committed.
    pub(crate) fn expedite_if_late(&mut self, now_us: u64) {
        let last = self.last_index();
        let committed = self.committed();
        self.deferral.follow_log(last, committed, now_us);
        if self.leads() && self.deferral.becomes_late(last, committed, now_us) {
            self.raw.raft.bcast_append();
        }
    }

    /// When a deferred append or an early pre-vote is due, or a commit becomes late.
    pub(crate) fn next_due_us(&self) -> Option<u64> {
        let pre_vote_us = self.failover.map(|failover| failover.due_us);
        self.deferral
            .next_due_us()
            .into_iter()
            .chain(pre_vote_us)
            .min()
    }

    /// Whether [`Consensus::prepare`] has anything to return.
    pub(crate) fn has_ready(&self) -> bool {
        self.raw.has_ready()
    }

    /// Returns the output since the last call.
    pub(crate) fn prepare(&mut self, now_us: u64) -> Prepared {
        if !self.raw.has_ready() {
            return Prepared {
                messages: encode(self.defer(Vec::new(), now_us)),
                ..Prepared::default()
            };
        }
        let mut ready = self.raw.ready();
        let entries = ready.take_entries();
        self.raw.mut_store().append(entries.iter().cloned());
        if let Some(hard_state) = ready.hs() {
            if hard_state.term != self.raw.store().hard_state.term {
                self.unsaved_term = Some(ready.number());
            }
            self.raw.mut_store().hard_state = hard_state.clone();
        }
        let (mut messages, after_sync) = split_by_durability(&mut ready);
        if self.leads() && self.unsaved_term.is_some() {
            // A sole voter leads before its term is durable. After a crash it would reuse that term
            // for entries other than those its learners received.
            messages.clear();
        }
        let (messages, after_sync) = planted!(
            AckBeforeFsync,
            ([messages, after_sync].concat(), Vec::new()),
            (messages, after_sync)
        );
        let reads = ready.take_read_states();
        let prepared = Prepared {
            messages: encode(self.defer(messages, now_us)),
            is_urgent: mem::take(&mut self.is_urgent)
                || self.leads()
                || !after_sync.iter().all(can_wait),
            unsaved: ready.must_sync().then(|| self.unsaved(&entries)),
            after_sync: encode(after_sync),
            number: ready.number(),
            reads: reads.iter().filter_map(|s| self.confirmed(s)).collect(),
        };
        self.raw.advance_append_async(ready);
        if !self.leads() {
            // Report the entries as durable so that a follower can apply committed ones before
            // persisting them. This is safe: only a leader counts its own log towards a commit, and
            // vote requests are held until everything before them is durable.
            self.raw.on_persist_ready(prepared.number);
        }
        self.follow_log();
        self.raw.advance_apply();
        self.limit_appends();
        prepared
    }

    /// The committed entry at this index, if it may be applied and is in memory. It is durable on a
    /// quorum, but not necessarily on this member.
    pub(crate) fn entry_to_apply(&self, index: Index) -> Option<LogEntry> {
        let may_apply = self.has_state() && index <= self.raw.raft.raft_log.applied;
        let entry = may_apply.then(|| self.raw.store().entry(index));
        entry.flatten().map(log_entry)
    }

    /// Reports that everything returned up to this number is durable.
    pub(crate) fn saved(&mut self, number: u64) {
        self.unsaved_term.take_if(|unsaved| *unsaved <= number);
        self.raw.on_persist_ready(number);
    }

    fn unsaved(&mut self, entries: &[Entry]) -> Unsaved {
        let now = plain(&self.raw.store().hard_state);
        let changed = now != self.saved;
        self.saved = now;
        Unsaved {
            hard_state: changed.then_some(now),
            entries: entries.iter().map(log_entry).collect(),
        }
    }

    /// Replaces raft-rs' random election timeout with a deterministic one.
    fn draw_election_timeout(&mut self) {
        let drawn_for = (self.term(), self.role());
        if drawn_for == self.drawn_for {
            return;
        }
        self.drawn_for = drawn_for;
        if !self.has_state() {
            let never = usize::MAX - 1;
            return self.raw.raft.set_randomized_election_timeout(never);
        }
        let raft = &mut self.raw.raft;
        let shortest = raft.election_timeout() as u64;
        let mut bytes = [0; 25];
        bytes[..8].copy_from_slice(&self.config.seed.to_be_bytes());
        bytes[8..16].copy_from_slice(&raft.id.to_be_bytes());
        bytes[16..24].copy_from_slice(&raft.term.to_be_bytes());
        bytes[24] = drawn_for.1 as u8;
        let draw = xxhash_rust::xxh3::xxh3_64(&bytes) % shortest;
        let ticks = usize::try_from(shortest + draw).expect("the tick count fits in usize");
        raft.set_randomized_election_timeout(ticks);
    }
}

/// Splits messages into those to send immediately and those that must wait for a sync. raft-rs
/// holds back all of a follower's messages, but a ReadIndex request promises nothing.
fn split_by_durability(ready: &mut Ready) -> (Vec<Message>, Vec<Message>) {
    let mut messages = ready.take_messages();
    let after_sync = ready.take_persisted_messages();
    let asks = |message: &Message| message.msg_type == MessageType::MsgReadIndex;
    let (asking, after_sync): (Vec<_>, _) = after_sync.into_iter().partition(asks);
    messages.extend(asking);
    (messages, after_sync)
}

/// Whether this message may wait for a lazy sync, as the leader's quorum does not depend on it.
fn can_wait(message: &Message) -> bool {
    match message.msg_type {
        MessageType::MsgAppendResponse => !message.reject,
        MessageType::MsgHeartbeatResponse => true,
        _ => false,
    }
}

fn plain(hard_state: &RaftHardState) -> HardState {
    HardState {
        term: hard_state.term,
        vote: hard_state.vote,
        commit: hard_state.commit,
    }
}
