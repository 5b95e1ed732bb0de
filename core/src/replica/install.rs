//! Installs the leader's checkpoint on a member that needs compacted entries or whose own
//! checkpoints are corrupt.
//!
//! The driver fetches it ([`Fetch`]) and passes in its state once durable and verified. The member
//! continues as if it had started from it. Pending requests with an ID are looked up in the new
//! state; the outcome of the others is unknown.

use std::mem;

use super::{Failure, Replica};
use crate::{
    ids::{Index, NodeId, RequestNumber, SessionId},
    machine::{Machine, Outcome},
    state::State,
};

/// A checkpoint that this member needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The member to fetch it from.
    pub from: NodeId,
    /// The checkpoint must include this entry.
    pub at_least: Index,
}

/// The checkpoint that this member needs, if any.
#[derive(Debug, Default)]
pub(super) struct Install {
    wanted: Option<Wanted>,
    is_under_way: bool,
    /// When to retry after a failure.
    retry_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct Wanted {
    /// The checkpoint must include this entry.
    at_least: Index,
    /// The local commit index when the need arose.
    committed: Index,
}

/// The requests that share one waiter.
#[derive(Debug)]
struct WaitingRequests {
    /// Their session and request ID, if any.
    request: Option<(SessionId, u64)>,
    asked_by: Vec<RequestNumber>,
}

impl Install {
    /// Records that this member needs a checkpoint, along with its commit index.
    pub(super) fn want(&mut self, at_least: Index, committed: Index) {
        self.wanted = Some(Wanted {
            at_least,
            committed,
        });
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.wanted.is_some()
    }
}

impl<M: Machine> Replica<M> {
    /// Whether this member has no state to serve from: it awaits a checkpoint, the log up to its
    /// own addition, or the end of a restore.
    pub(super) fn is_behind(&self) -> bool {
        self.install.is_wanted() || self.is_newcomer() || self.state.system().is_restoring
    }

    /// Starts fetching the needed checkpoint, unless a fetch is in progress.
    pub(super) fn plan_fetch(&mut self) {
        let committed = self.consensus.committed();
        let gets_entries = |wanted: Wanted| wanted.committed < committed;
        if self.consensus.has_state() && self.install.wanted.is_some_and(gets_entries) {
            // New entries have arrived, so the leader can continue this log after all.
            self.install.wanted = None;
        }
        if let Some(Wanted { at_least, .. }) = self.install.wanted
            && let Some(from) = self.consensus.leader()
            && from != self.config.node
            && !self.install.is_under_way
            && self.install.retry_us <= self.now.boot_us
        {
            self.install.is_under_way = true;
            self.output.fetch = Some(Fetch { from, at_least });
        }
    }

    pub(super) fn fetched(&mut self, state: Option<State<M>>) {
        self.install.is_under_way = false;
        self.install.retry_us = self.now.boot_us + self.election_us();
        if let Some(state) = state {
            self.install(state);
        }
    }

    fn install(&mut self, state: State<M>) {
        let at = (state.applied(), state.term());
        if state.cluster() != self.state.cluster() {
            tracing::error!(index = at.0, "received a checkpoint from another cluster");
            return;
        }
        let holds = self.consensus.holds(at);
        if self.consensus.has_state() {
            if holds || at.0 <= self.consensus.committed() {
                // The log has caught up without it.
                return;
            }
        } else if !holds && at.0 <= self.consensus.committed() {
            // The checkpoint ends before the log begins, which leaves a gap.
            let first = self.consensus.before_first();
            self.install.want(first, self.consensus.committed());
            return;
        }
        assert!(self.saving.is_done(), "a log write is in progress");
        tracing::info!(index = at.0, keeps_log = holds, "installing a checkpoint");
        self.consensus.restart(at);
        self.consensus.learn(state.system().roster());
        self.unapplied.clear();
        if !holds {
            self.saving.last_included = Some(at);
        }
        let waiting = self.take_waiting();
        self.state = state;
        self.watchers.install(self.state.keyspace());
        let notices = &mut self.output.notices;
        self.watchers.enforce(self.state.system().auth(), notices);
        self.hashings.restart();
        self.install.wanted = None;
        self.clock.follow(self.state.system().log_time());
        self.wall_clock
            .follow(self.state.system().date_ms(), self.now);
        self.fail_pending(|_| true);
        self.fail_commands();
        self.resume_waiters(waiting);
        self.output.installed = Some(at.0);
    }

    /// Takes the waiting requests, with their IDs from the state that is about to be replaced.
    fn take_waiting(&mut self) -> Vec<WaitingRequests> {
        let waiting = mem::take(&mut self.clients.in_queues).into_iter();
        let sessions = self.state.sessions();
        waiting
            .map(|(place, asked_by)| WaitingRequests {
                request: sessions.waits_at(&place),
                asked_by,
            })
            .collect()
    }

    /// Responds to the waiting requests from the new state, or registers them as waiters again.
    fn resume_waiters(&mut self, waiting: Vec<WaitingRequests>) {
        for WaitingRequests { request, asked_by } in waiting {
            for asked in asked_by {
                match request.and_then(|(session, number)| self.state.outcome_of(session, number)) {
                    Some(Outcome::Done(answer)) => self.output.answers.push((asked, Ok(answer))),
                    Some(Outcome::Waiting(place)) => self.wait_at(place, asked),
                    // The request may even have been granted and already ended.
                    None => self.fail(asked, Failure::OutcomeUnknown),
                }
            }
        }
    }
}
