//! Consensus with raft-rs. Only this module and its submodules use raft-rs' types.
//!
//! What this adds to `RawNode`:
//! - election timeouts that depend on nothing but seed, node, term and role;
//! - a check of every message from a peer before raft-rs sees it (`checks`), since it panics on
//!   some that a correct peer never sends;
//! - deferred appends to followers that a quorum does not need (`deferral`);
//! - followers apply committed entries before their own disk has them (`prepare`);
//! - raft-rs' snapshot messages only offer checkpoints, and carry no data (`offers`);
//! - the configuration follows the roster (`members`);
//! - quorum-confirmed reads only (`confirmations`, with `ReadOnlyOption::Safe`). raft-rs'
//!   lease-based reads are stale under partitions even with perfect clocks.

mod checks;
mod confirmations;
mod deferral;
mod members;
mod memory;
mod offers;
mod outgoing;

use std::{collections::BTreeMap, fmt, mem, sync::Arc};

use bytes::Bytes;
use protobuf::Message as _;
use raft::{
    Config as RaftConfig, RawNode, Ready, StateRole,
    eraftpb::{Entry, HardState as RaftHardState, Message, MessageType},
};
use slog::{Discard, Logger, o};

use self::{
    deferral::Deferral,
    memory::{MemoryLog, log_entry},
    outgoing::encode,
};
use crate::{
    ids::{Index, NodeId, Term},
    limits,
    log::{HardState, LogEntry},
    planted,
    roster::Roster,
};

/// A node's role in its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Its directory is new: it may not vote before enough other members know it.
    #[default]
    Joining,
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Leads.
    Leader,
}

/// Ticks between two heartbeats. More than one, so that randomised election
/// timeouts are finer than a heartbeat.
const HEARTBEAT_TICKS: usize = 2;

/// Bytes of committed entries that one turn gets to apply, so that a node still sends and answers
/// heartbeats during a long replay.
const APPLY_BYTES_PER_TURN_MAX: u64 = 512 << 10;

#[derive(Clone, Debug)]
pub(crate) struct ConsensusConfig {
    pub(crate) node: NodeId,
    /// The newest roster that is known to be committed.
    pub(crate) roster: Arc<Roster>,
    /// A random number for this start of the process.
    pub(crate) boot: u64,
    pub(crate) seed: u64,
    /// Heartbeat intervals in the shortest election timeout.
    pub(crate) heartbeats_per_election: usize,
    /// The last entry that the state includes, and its term; (0, 0) for none. `None`: there is no
    /// state. Then committed entries cannot be applied, and this member must not lead: it only
    /// votes and keeps a log.
    pub(crate) applied: Option<(Index, Term)>,
    /// The entry after which the log was restarted, and its term; (0, 0) if it never was.
    pub(crate) last_included: (Index, Term),
}

pub(crate) const fn ticks_per_heartbeat() -> u64 {
    HEARTBEAT_TICKS as u64
}

/// One member's part in Raft.
pub(crate) struct Consensus {
    config: ConsensusConfig,
    raw: RawNode<MemoryLog>,
    /// The term and role for which the election timeout was last drawn.
    drawn_for: (Term, Role),
    /// The hard state that was last returned to be saved.
    saved: HardState,
    /// Up to where each follower has been told of commits, while this node leads.
    sent_commits: BTreeMap<u64, Index>,
    deferral: Deferral,
    /// Ticks until offers of checkpoints are repeated.
    ticks_to_offers: usize,
    /// The leader has sent an append that must be synced at once.
    is_urgent: bool,
    /// The number of the output with the newest term, until that is durable.
    unsaved_term: Option<u64>,
    /// The newest roster that was reported while this node led.
    reported: Arc<Roster>,
}

/// What must be made durable.
#[derive(Debug, Default)]
pub(crate) struct Unsaved {
    pub(crate) hard_state: Option<HardState>,
    pub(crate) entries: Vec<LogEntry>,
}

/// The output of consensus for one turn.
#[derive(Debug, Default)]
pub(crate) struct Prepared {
    /// Encoded messages that may leave at once, with their receivers.
    pub(crate) messages: Vec<(NodeId, Bytes)>,
    pub(crate) unsaved: Option<Unsaved>,
    /// Everything returned to be saved must be made durable at once.
    pub(crate) is_urgent: bool,
    /// Messages that must not leave before everything returned to be saved, now or earlier, is
    /// durable.
    pub(crate) bound: Vec<(NodeId, Bytes)>,
    /// To be passed to [`Consensus::saved`] then.
    pub(crate) number: u64,
    /// Entries to apply. They are committed, so durable on a quorum, but perhaps not on this
    /// member.
    pub(crate) committed: Vec<LogEntry>,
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
    /// Starts from what the log held. The log must begin at the entry after the applied one or
    /// earlier, and must reach at least the applied one.
    pub(crate) fn new(
        config: ConsensusConfig,
        hard_state: HardState,
        entries: Vec<LogEntry>,
    ) -> Self {
        let election_tick = config.heartbeats_per_election * HEARTBEAT_TICKS;
        let mut raft_config = RaftConfig {
            id: config.node.0,
            election_tick,
            heartbeat_tick: HEARTBEAT_TICKS,
            max_size_per_msg: limits::APPEND_BYTES_MAX,
            max_inflight_msgs: limits::APPENDS_INFLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            // `deferral` merges appends, where that is correct.
            batch_append: false,
            // Followers hear of a commit with the next append; see `broadcast_commit`.
            skip_bcast_commit: true,
            max_uncommitted_size: limits::UNCOMMITTED_BYTES_MAX,
            max_committed_size_per_ready: APPLY_BYTES_PER_TURN_MAX,
            ..RaftConfig::default()
        };
        let before = config.applied.unwrap_or(config.last_included);
        let members = members::conf_state(&config.roster);
        let mut log = MemoryLog::new(members, before, hard_state, entries);
        log.offer = config.applied.unwrap_or_default();
        raft_config.applied = before.0.max(log.last_included.0);
        if config.applied.is_none() {
            // Prepares for a timeout that never ends; see `draw_election_timeout`.
            raft_config.max_election_tick = usize::MAX;
        }
        let logger = Logger::root(Discard, o!());
        let raw = RawNode::new(&raft_config, log, &logger)
            .expect("the configuration and a recovered log are valid");
        let mut consensus = Self {
            config,
            raw,
            drawn_for: (0, Role::Joining),
            saved: hard_state,
            sent_commits: BTreeMap::new(),
            deferral: Deferral::default(),
            ticks_to_offers: election_tick,
            is_urgent: false,
            unsaved_term: None,
            reported: Arc::default(),
        };
        consensus.follow_log();
        consensus.draw_election_timeout();
        consensus
    }

    /// Continues with another state, which includes this entry, as a start with it would. No batch
    /// may be on its way to the log. Unsent messages are dropped.
    ///
    /// The log is kept if it holds that entry or begins right after it. Otherwise it restarts
    /// there, and the next batch must make that durable.
    pub(crate) fn restart(&mut self, applied: (Index, Term)) {
        let log = self.raw.store();
        let entries = match self.holds(applied) {
            true => log.log_entries(),
            false => Vec::new(),
        };
        let hard_state = plain(&log.hard_state);
        let config = ConsensusConfig {
            applied: Some(applied),
            last_included: self.raw.store().last_included,
            ..self.config.clone()
        };
        let saved = self.saved;
        *self = Self::new(config, hard_state, entries);
        self.saved = saved;
    }

    /// Whether the log holds this entry, or begins right after it.
    pub(crate) fn holds(&self, (index, term): (Index, Term)) -> bool {
        index >= self.raw.store().last_included.0
            && index <= self.last_index()
            && self.raw.raft.raft_log.match_term(index, term)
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

    /// Every member is known to have the log on disk up to this entry. Only the leader knows;
    /// others return 0.
    pub(crate) fn min_matched(&self) -> Index {
        if !self.leads() {
            return 0;
        }
        let matched = self.raw.raft.prs().iter().map(|(_, p)| p.matched);
        matched.min().unwrap_or(0)
    }

    /// Drops entries up to an index, as far as they are applied.
    pub(crate) fn compact_log(&mut self, upto: Index) {
        let upto = upto.min(self.raw.raft.raft_log.applied);
        self.raw.mut_store().compact(upto);
    }

    /// Advances raft-rs by one tick. A sole voter campaigns at once, since it needs no other vote.
    pub(crate) fn tick(&mut self) {
        if self.leads() || !self.roster().voters().eq([self.config.node]) {
            self.raw.tick();
        } else if self.has_state() && self.raw.raft.raft_log.persisted == self.last_index() {
            // Fails only while a membership entry is not handed out.
            self.raw.campaign().ok();
        }
        self.ticks_to_offers -= 1;
        if self.ticks_to_offers == 0 {
            self.ticks_to_offers = self.raw.raft.election_timeout();
            self.repeat_offers();
        }
        self.draw_election_timeout();
    }

    /// The connection to a peer broke: messages to it may be lost.
    pub(crate) fn unreachable(&mut self, peer: NodeId) {
        self.raw.report_unreachable(peer.0);
    }

    /// Takes a message from a peer. Drops one that no correct peer sends, and returns the reason.
    /// If the message offers a checkpoint that this member needs, returns the checkpoint's last
    /// entry.
    pub(crate) fn step(
        &mut self,
        from: NodeId,
        bytes: &Bytes,
        now_us: u64,
    ) -> Result<Option<Index>, &'static str> {
        let mut message = Message::parse_from_carllerche_bytes(bytes)
            .map_err(|_| "does not decode as a Raft message")?;
        self.check(from, &message)?;
        let offered = self.take_offer(&mut message);
        if message.msg_type == MessageType::MsgReadIndex {
            self.serves(from, now_us);
            if !self.leads() {
                // raft-rs would forward it in the sender's name, which the leader refuses. The
                // sender will ask again.
                return Ok(None);
            }
        }
        self.is_urgent |= message.msg_type == MessageType::MsgAppend && message.context.is_empty();
        let message_type = message.msg_type;
        if self.has_state() || message_type != MessageType::MsgTimeoutNow {
            self.step_quietly(message);
        }
        if message_type == MessageType::MsgHeartbeatResponse && self.leads() {
            self.resume_appends(from);
        }
        self.draw_election_timeout();
        Ok(offered)
    }

    /// Appends an entry to this leader's log. Returns false if that is impossible now.
    pub(crate) fn propose(&mut self, data: Vec<u8>) -> bool {
        self.leads() && self.raw.propose(Vec::new(), data).is_ok()
    }

    /// If this node leads, hands leadership to the follower with the longest log, preferably one
    /// that was heard from recently.
    pub(crate) fn hand_over(&mut self) {
        let me = self.raw.raft.id;
        let best = self
            .raw
            .raft
            .prs()
            .iter()
            .filter(|(id, _)| **id != me && self.roster().is_voter(NodeId(**id)))
            .max_by_key(|(id, progress)| (progress.recent_active, progress.matched, **id))
            .map(|(id, _)| *id);
        if let Some(best) = best
            && self.role() == Role::Leader
        {
            self.raw.transfer_leader(best);
        }
    }

    /// If this node leads, hands leadership to this follower, if it exists.
    pub(crate) fn hand_over_to(&mut self, to: NodeId) {
        if self.role() == Role::Leader && to.0 != self.raw.raft.id {
            self.raw.transfer_leader(to.0);
        }
    }

    /// Whether leadership is being handed over. Nothing can be proposed meanwhile.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Notes that a client of `member` sent a request to this leader.
    pub(crate) fn serves(&mut self, member: NodeId, now_us: u64) {
        self.deferral.serves(member.0, now_us);
    }

    /// When a commit is late, has all followers sync at once, also those that were told to sync
    /// lazily. Call this whenever an entry may have been proposed or committed.
    pub(crate) fn be_urgent_if_late(&mut self, now_us: u64) {
        let (last, committed) = (self.last_index(), self.committed());
        if self.leads() && self.deferral.becomes_late(last, committed, now_us) {
            self.raw.raft.bcast_append();
        }
    }

    /// When a deferred append must leave, or a commit becomes late.
    pub(crate) fn next_due_us(&self) -> Option<u64> {
        self.deferral.next_due_us()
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
        self.raw.mut_store().append(&entries);
        if let Some(hard_state) = ready.hs() {
            if hard_state.term != self.raw.store().hard_state.term {
                self.unsaved_term = Some(ready.number());
            }
            self.raw.mut_store().hard_state = hard_state.clone();
        }
        let (mut messages, bound) = part(&mut ready);
        if self.leads() && self.unsaved_term.is_some() {
            // A sole voter leads before its term is durable. After a crash it would use that term
            // again, for other entries than its learners got.
            messages.clear();
        }
        let (messages, bound) = planted!(
            AckBeforeFsync,
            ([messages, bound].concat(), Vec::new()),
            (messages, bound)
        );
        let committed = ready.take_committed_entries();
        let reads = ready.take_read_states();
        let prepared = Prepared {
            messages: encode(self.defer(messages, now_us)),
            is_urgent: mem::take(&mut self.is_urgent)
                || self.leads()
                || !bound.iter().all(can_wait),
            unsaved: ready.must_sync().then(|| self.unsaved(&entries)),
            bound: encode(bound),
            number: ready.number(),
            committed: committed.iter().map(log_entry).collect(),
            reads: reads.iter().filter_map(|s| self.confirmed(s)).collect(),
        };
        self.raw.advance_append_async(ready);
        if !self.leads() {
            // A follower may apply committed entries before its own disk has them, so raft-rs is
            // told that they are durable. That is safe, since only a leader counts its own log
            // towards a commit. A node cannot lead before its requests for votes have left, and
            // these wait until everything before them is durable.
            self.raw.on_persist_ready(prepared.number);
        }
        self.follow_log();
        self.raw.advance_apply();
        prepared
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

    /// Replaces the election timeout that raft-rs drew from the system's random numbers.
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
        let ticks = usize::try_from(shortest + draw).expect("a few dozen ticks");
        raft.set_randomized_election_timeout(ticks);
    }
}

/// Separates the messages that may leave at once from those that must wait until everything is
/// durable. raft-rs has all messages of a follower wait, but a request for a read promises nothing.
fn part(ready: &mut Ready) -> (Vec<Message>, Vec<Message>) {
    let (mut messages, bound) = (ready.take_messages(), ready.take_persisted_messages());
    let asks = |message: &Message| message.msg_type == MessageType::MsgReadIndex;
    let (asking, bound): (Vec<_>, _) = bound.into_iter().partition(asks);
    messages.extend(asking);
    (messages, bound)
}

/// Whether this message may wait for a lazy sync. The leader then relies on other followers for its
/// quorum, so it does not need this acknowledgement soon.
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
