//! Reports committed entries and responses to the key and lease checkers.

use std::{ops::RangeInclusive, sync::Arc};

use conclave_core::{
    ids::Index,
    log::{Batch, LogEntry},
    replica::{Answer, AnswerBody, Failure, LogRead, Status},
    roster::Roster,
};
use conclave_primitives::Coordinator;

use super::Checks;
use crate::{
    checkers::{
        early_expiry::{Moment, NODES_MAX},
        leases::{self, Reported},
        model::Outcome,
        serializable::Origin,
    },
    sim::{context::CallInfo, node::id, replay::Histories},
};

/// The node index of the replayed state, for `equal_state`.
const REPLAY: usize = NODES_MAX;

impl Checks {
    /// A node starts with these entries in its log.
    pub(crate) fn starts(&mut self, node: usize, entries: &[LogEntry]) {
        self.replay.starts(node, entries);
        self.read_back.logs(node, entries);
    }

    /// A node publishes its status, after a start or an event loop iteration.
    pub(crate) fn has_status(&mut self, node: usize, status: &Status) {
        self.replay.permissions.reaches(node, status.applied);
        if status.leader.is_some() {
            self.replay.permissions.has_leader(node);
        }
        if !status.is_behind {
            self.note(self.replay.permissions.serves(node, status.applied));
        }
    }

    /// A node responds to a call, which one of the states `within` must have authorized.
    pub(crate) fn decided(
        &mut self,
        about: CallInfo,
        within: RangeInclusive<Index>,
        result: &Result<Answer<Coordinator>, Failure>,
    ) {
        if let (CallInfo::Outsider(who), Ok(response)) = (about, result) {
            let is_allowed = !matches!(response.body, AnswerBody::Denied(_));
            self.note(self.replay.permissions.decided(who, within, is_allowed));
        }
    }

    /// A node starts with this commit index on its disk.
    pub(crate) fn finds_commit(&mut self, node: usize, commit: Index) {
        let applied = self.last_applied();
        self.replay.permissions.reaches(node, commit);
        self.replay.permissions.starts(node, applied);
    }

    /// A transaction of a session with a pin reads at `start`.
    pub(crate) fn reads_pinned(&mut self, session: i64, start: u64) {
        self.note(self.replay.safe_point.read(session, start));
    }

    /// The last entry that any node has applied.
    pub(crate) fn last_applied(&self) -> Index {
        self.replay.last_applied()
    }

    /// Whether the no-space alarm is raised in the committed log.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.serializable.model.is_out_of_space
    }

    /// Whether the committed log has raised the apply version.
    pub(crate) fn is_upgraded(&self) -> bool {
        self.replay.is_upgraded()
    }

    /// A node has read entries from its disk.
    pub(crate) fn read_back(&mut self, node: usize, read: &LogRead, entries: &[LogEntry]) {
        let verdict = self.read_back.read(node, read.indexes.start, entries);
        self.note(verdict);
    }

    /// The cluster configuration in the committed log.
    pub(crate) fn membership(&self) -> &Arc<Roster> {
        self.replay.membership()
    }

    /// A node uses this cluster configuration.
    pub(crate) fn uses(&mut self, membership: &Roster) {
        let verdict = self.replay.majority.uses(membership);
        self.note(verdict);
    }

    /// A node with this configuration version appends a batch to its log.
    pub(crate) fn logs(&mut self, node: usize, version: u64, batch: &Batch) {
        for entry in &batch.entries {
            self.replay
                .majority
                .logs(id(node), version, (entry.index, entry.term));
        }
        if batch.last_included.is_some() {
            self.replay.starts(node, &[]);
        }
        self.replay.logs(node, &batch.entries);
        self.read_back.logs(node, &batch.entries);
    }

    /// A node applied its log up to `upto`. Must be reported before the node's responses.
    pub(crate) fn committed(&mut self, node: usize, upto: Index, at: Moment, led: &leases::Led) {
        let equal_state = &mut self.equal_state;
        let mut histories = Histories {
            keys: &mut self.serializable,
            leases: &mut self.leases,
            sharing: &mut self.sharing,
            barriers: &mut self.barriers,
            succession: &mut self.succession,
            slots: &mut self.slots,
            at,
            led,
        };
        let verdict = self
            .replay
            .applied(node, upto, &mut histories, |index, digest| {
                equal_state.applied(REPLAY, index, digest)
            });
        self.note(verdict);
    }

    /// How many leases with keys have expired.
    pub(crate) fn leases_expired(&self) -> u64 {
        self.replay.leases_expired()
    }

    /// A node responds to a lease request.
    pub(crate) fn lease_responded(
        &mut self,
        call: leases::Call,
        times: (Moment, Moment),
        leader: leases::Leader,
        body: &AnswerBody<Coordinator>,
    ) {
        let reported = match *body {
            AnswerBody::Renewed { ttl_ms, .. } => Reported::Renewed { ttl_ms },
            AnswerBody::TimeLeft { ttl_ms, left_ms } => Reported::Left { ttl_ms, left_ms },
            AnswerBody::Operation(Ok(_)) => Reported::Bound,
            AnswerBody::Operation(Err(_)) => Reported::Over,
            AnswerBody::Done => Reported::Revoked,
            AnswerBody::SessionEnded(_) => Reported::Over,
            _ => return,
        };
        let verdict = self.leases.responded(call, reported, times, leader);
        self.note(verdict);
    }

    /// A node responds to a lease grant.
    pub(crate) fn grant_responded(
        &mut self,
        origin: Origin,
        (sent, at): (Moment, Moment),
        body: &AnswerBody<Coordinator>,
    ) {
        let reported = match *body {
            AnswerBody::SessionOpened { session, ttl_ms } => Some((session.0, ttl_ms)),
            _ => None,
        };
        let verdict = self.leases.grant_responded(origin, reported, sent, at);
        self.note(verdict);
    }

    /// A node responds to a command.
    pub(crate) fn command_responded(
        &mut self,
        origin: Origin,
        result: &Result<Answer<Coordinator>, Failure>,
    ) {
        let verdict = match result {
            Ok(response) => {
                let reported = match &response.body {
                    AnswerBody::Txn(reply) => Some(Outcome::Txn(reply.clone())),
                    AnswerBody::Operation(reply) => Some(Outcome::Operation(reply.clone())),
                    AnswerBody::Compacted(result) => Some(Outcome::Compacted(*result)),
                    AnswerBody::NoSpace => Some(Outcome::NoSpace),
                    _ => None,
                };
                let revision = response.revision;
                self.serializable.responded(origin, revision, reported)
            }
            Err(failure) if !failure.may_have_applied() => self.serializable.rejected(origin),
            Err(_) => Ok(()),
        };
        self.note(verdict);
    }
}
