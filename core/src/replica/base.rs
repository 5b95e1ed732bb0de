//! What every part of a replica works on. State that only one part needs does not belong here.

use std::sync::Arc;

use conclave_proto::internal::{Command, Origin, PublishMember, command, peer_message::Message};

use super::{
    Answer, AnswerBody, Config, Failure, Finished, Now, Status, audit::Audit, outbox::Outbox,
    recent_events::RecentEvents,
};
use crate::{
    apply_version::{APPLY_VERSION_SERVED_MIN, is_only_replayed},
    clock::Clock,
    consensus::{Consensus, ticks_per_heartbeat},
    ids::{LogTime, NodeId, RequestNumber, Term},
    machine::Machine,
    roster::Roster,
    space::EarlyCompaction,
    state::State,
    wall_clock::WallClock,
};

/// The member's identity, time, log and state, and the outputs of the current iteration.
#[derive(Debug)]
pub(super) struct Base<M: Machine> {
    pub(super) config: Config,
    pub(super) incarnation: u64,

    pub(super) now: Now,
    pub(super) clock: Clock,
    pub(super) wall_clock: WallClock,

    pub(super) consensus: Consensus,
    pub(super) state: State<M>,
    /// Whether `state` was discarded, and the next one is not yet installed.
    pub(super) is_loading: bool,
    pub(super) recent_events: RecentEvents,

    pub(super) outbox: Outbox,
    pub(super) output: Finished<M>,
    pub(super) audit: Audit,
    pub(super) status: Status,
    /// The count of publications that `status.members` reflects.
    pub(super) published_seen: u64,
    next_publish_us: u64,
    /// The latest that this process has proposed, in any term.
    pub(super) early_compaction: Option<EarlyCompaction>,
}

impl<M: Machine> Base<M> {
    pub(super) fn new(
        config: Config,
        incarnation: u64,
        consensus: Consensus,
        state: State<M>,
        now: Now,
    ) -> Self {
        Self {
            clock: Clock::new(now, config.heartbeat_ms * 1_000, state.system().log_time()),
            wall_clock: WallClock::starting_at(state.system().date_ms(), now),
            recent_events: RecentEvents::new(state.system().log_time(), now),
            config,
            incarnation,
            now,
            consensus,
            state,
            is_loading: false,
            outbox: Outbox::default(),
            output: Finished::default(),
            audit: Audit::default(),
            status: Status::default(),
            published_seen: 0,
            early_compaction: None,
            next_publish_us: now.boot_us,
        }
    }

    pub(super) fn roster(&self) -> &Arc<Roster> {
        self.consensus.membership()
    }

    /// The name that a member has published, or else its ID.
    pub(super) fn name_of(&self, id: NodeId) -> String {
        let published = self.state.system().members().get(&id);
        published.map_or_else(|| id.to_string(), |it| it.name.clone())
    }

    /// The response to a command that this member rejects without proposing it.
    pub(super) fn answer_now(&self, body: AnswerBody<M>) -> Answer<M> {
        Answer {
            revision: self.state.keyspace().revision(),
            term: self.state.term(),
            has_waited: false,
            body,
        }
    }

    pub(super) fn apply_version(&self) -> u32 {
        self.state.system().apply_version()
    }

    /// Whether the apply version must be [raised](super::versions) before clients are served.
    pub(super) fn awaits_version(&self) -> bool {
        self.apply_version() < APPLY_VERSION_SERVED_MIN
    }

    /// Whether this member holds the upgrade of a cluster whose apply version is no longer served.
    pub(super) fn holds_old_version(&self) -> bool {
        self.config.hold_upgrade && is_only_replayed(self.apply_version())
    }

    pub(super) fn leader_and_term(&self) -> Option<(NodeId, Term)> {
        let leader = self.consensus.leader()?;
        Some((leader, self.consensus.term()))
    }

    /// Whether the leader can confirm reads. It ignores such requests before its term's first
    /// commit; if a follower knows of that commit, so does the leader.
    pub(super) fn can_confirm(&self) -> bool {
        self.consensus.leader().is_some() && self.consensus.has_committed_in_term()
    }

    /// Whether this member was added and its state predates the addition.
    pub(super) fn is_newcomer(&self) -> bool {
        let node = self.config.node;
        !self.roster().is_voter(node) && !self.state.system().roster().seats.contains_key(&node)
    }

    pub(super) fn is_own_origin(&self, origin: &Origin) -> bool {
        origin.node == self.config.node.0 && origin.boot == self.config.boot
    }

    /// The log time for reads, which goes on between entries.
    pub(super) fn log_time(&self) -> LogTime {
        self.state.system().log_time().max(self.clock.log_time())
    }

    pub(super) fn election_us(&self) -> u64 {
        self.config.election_ms * 1_000
    }

    /// The interval of the periodic work.
    pub(super) fn tick_us(&self) -> u64 {
        self.config.heartbeat_ms * 1_000 / ticks_per_heartbeat()
    }

    /// When a request that starts now times out. That leaves enough time for an election.
    pub(super) fn request_deadline_us(&self) -> u64 {
        self.now.boot_us + 3 * self.election_us()
    }

    pub(super) fn respond(&mut self, number: RequestNumber, body: AnswerBody<M>) {
        self.output.answers.push((number, Ok(self.response(body))));
    }

    pub(super) fn respond_renewed(&mut self, number: RequestNumber, ttl_ms: u64, has_news: bool) {
        self.respond(number, AnswerBody::Renewed { ttl_ms, has_news });
    }

    fn response(&self, body: AnswerBody<M>) -> Answer<M> {
        Answer {
            revision: if self.is_loading {
                self.status.revision
            } else {
                self.state.keyspace().revision()
            },
            term: self.consensus.term(),
            has_waited: false,
            body,
        }
    }

    pub(super) fn fail(&mut self, number: RequestNumber, failure: Failure) {
        self.output.answers.push((number, Err(failure)));
    }

    /// Fails a request that was definitely not applied, and names the leader for its retry.
    pub(super) fn redirect(&mut self, number: RequestNumber) {
        let leader = self.consensus.leader();
        self.fail(number, Failure::NotLeader { leader });
    }

    /// Sends a message to all other members, learners included.
    pub(super) fn broadcast(&mut self, message: &Message) {
        for peer in self.consensus.membership().others(self.config.node) {
            self.outbox.send(peer, message.clone());
        }
    }

    /// Sends a message to the other voters.
    pub(super) fn send_to_voters(&mut self, message: &Message) {
        let voters = self.consensus.membership().voters();
        for voter in voters.filter(|voter| *voter != self.config.node) {
            self.outbox.send(voter, message.clone());
        }
    }

    /// The command that publishes this member's name, URLs and version. It is returned again at
    /// intervals, until the replicated state has them.
    pub(super) fn publication(&mut self) -> Option<Command> {
        if self.now.boot_us < self.next_publish_us || self.is_published() {
            return None;
        }
        self.next_publish_us = self.now.boot_us + 2 * self.election_us();
        Some(own(command::Body::PublishMember(PublishMember {
            node: self.config.node.0,
            name: self.config.name.clone(),
            client_urls: self.config.client_urls.clone(),
            apply_version: self.published_version(),
        })))
    }

    fn is_published(&self) -> bool {
        let published = self.state.system().members().get(&self.config.node);
        published.is_some_and(|member| {
            member.name == self.config.name
                && member.client_urls == self.config.client_urls
                && member.apply_version == self.published_version()
        })
    }

    /// The highest apply version that this member accepts.
    pub(super) fn published_version(&self) -> u32 {
        if self.config.hold_upgrade {
            self.apply_version().max(APPLY_VERSION_SERVED_MIN)
        } else {
            M::apply_version_max()
        }
    }
}

/// A command originated by this member.
pub(super) fn own(body: command::Body) -> Command {
    Command {
        body: Some(body),
        ..Command::default()
    }
}
