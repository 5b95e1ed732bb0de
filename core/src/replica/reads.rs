//! Reads, renewals and other requests that wait for a quorum to confirm the leader (ReadIndex).
//!
//! An iteration's requests share one confirmation, which has a unique sequence number. It is void
//! if the leader or term changes, and its requests then need a new one. A confirmation also serves
//! the requests of earlier rounds, so a retry loses nothing if the first response is only late.

use std::collections::VecDeque;

use super::{Query, Replica, timestamps::TimestampDemand, versions::Submission};
use crate::{
    auth::Caller,
    ids::{Attachment, Index, NodeId, RequestNumber, Term},
    machine::Machine,
    planted,
};

/// A request that waits for a quorum to confirm the leader.
#[derive(Debug)]
pub(super) struct PendingRead<M: Machine> {
    /// The timeout, by CLOCK_BOOTTIME.
    pub(super) deadline_us: u64,
    pub(super) body: PendingReadBody<M>,
}

#[derive(Debug)]
pub(super) enum PendingReadBody<M: Machine> {
    Read {
        number: RequestNumber,
        query: Query<M>,
        caller: Caller,
    },
    /// This node must catch up before rejecting the command; see [`super::versions`].
    Command(Submission),
    /// The first read after a start; see [`super::replay`].
    CatchUp,
    /// Only on a leader.
    Renewal(AcceptedRenewal),
    /// Only on a leader.
    Timestamps(TimestampDemand),
}

impl<M: Machine> PendingRead<M> {
    fn into_renewal(self) -> Option<AcceptedRenewal> {
        match self.body {
            PendingReadBody::Read { .. }
            | PendingReadBody::Command(_)
            | PendingReadBody::CatchUp
            | PendingReadBody::Timestamps(_) => None,
            PendingReadBody::Renewal(renewal) => Some(renewal),
        }
    }
}

/// A renewal that the leader has accepted.
#[derive(Debug)]
pub(super) struct AcceptedRenewal {
    pub(super) request: LeaderRequest,
    /// The arrival time on this leader's clock.
    pub(super) arrived_us: u64,
}

/// A renewal, or a query for a session's remaining TTL.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderRequest {
    pub(super) of: Attachment,
    pub(super) from: ReplyTo,
    /// A query that renews nothing.
    pub(super) only_asks: bool,
}

/// The recipient of a reply.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReplyTo {
    /// A client of this node.
    Here(RequestNumber),
    /// A client of another node.
    There {
        node: NodeId,
        boot: u64,
        number: RequestNumber,
    },
}

/// Requests by confirmation stage.
#[derive(Debug)]
pub(super) struct Reads<M: Machine> {
    sequence: u64,
    fresh: Vec<PendingRead<M>>,
    asked: VecDeque<ConfirmationRound<M>>,
    confirmed: VecDeque<(Index, Vec<PendingRead<M>>)>,
}

#[derive(Debug)]
struct ConfirmationRound<M: Machine> {
    sequence: u64,
    of: (NodeId, Term),
    retry_us: u64,
    /// When a round without requests of its own is given up.
    deadline_us: u64,
    asks: Vec<PendingRead<M>>,
}

impl<M: Machine> Default for Reads<M> {
    fn default() -> Self {
        Self {
            sequence: 0,
            fresh: Vec::new(),
            asked: VecDeque::new(),
            confirmed: VecDeque::new(),
        }
    }
}

impl<M: Machine> Reads<M> {
    pub(super) fn add(&mut self, ask: PendingRead<M>) {
        self.fresh.push(ask);
    }

    /// Whether a client waits for one of the requests.
    pub(super) fn is_awaited(&self) -> bool {
        let asked = self.asked.iter().flat_map(|asked| &asked.asks);
        let confirmed = self.confirmed.iter().flat_map(|(_, asks)| asks);
        let mut all = asked.chain(confirmed).chain(&self.fresh);
        all.any(|ask| !matches!(ask.body, PendingReadBody::CatchUp))
    }

    /// Whether there are new requests, or the newest round is overdue.
    pub(super) fn needs_round(&self, now_us: u64) -> bool {
        let is_overdue = |round: &ConfirmationRound<M>| round.retry_us <= now_us;
        !self.fresh.is_empty()
            || self.asked.back().is_some_and(is_overdue)
                && self.asked.iter().any(|round| !round.asks.is_empty())
    }

    /// Begins a round for all requests so far. Returns its sequence number.
    pub(super) fn ask(&mut self, of: (NodeId, Term), retry_us: u64, deadline_us: u64) -> u64 {
        self.sequence += 1;
        if planted!(ReuseReadContext) {
            self.sequence = 1;
        }
        let asks = std::mem::take(&mut self.fresh);
        self.asked.push_back(ConfirmationRound {
            sequence: self.sequence,
            of,
            retry_us,
            deadline_us,
            asks,
        });
        self.sequence
    }

    /// Handles a confirmation, which counts only if the leader and term are unchanged.
    pub(super) fn confirm(&mut self, sequence: u64, index: Index, of: Option<(NodeId, Term)>) {
        let Some(last) = self.asked.iter().rposition(|it| it.sequence == sequence) else {
            return;
        };
        for round in self.asked.drain(..=last) {
            match Some(round.of) == of {
                true => self.confirmed.push_back((index, round.asks)),
                false => self.fresh.extend(round.asks),
            }
        }
    }

    /// Requeues the requests of rounds from another leader or term, and drops useless rounds.
    pub(super) fn drop_stale(&mut self, of: Option<(NodeId, Term)>, now_us: u64) {
        self.asked.retain_mut(|round| {
            let is_current = Some(round.of) == of;
            if !is_current {
                self.fresh.append(&mut round.asks);
            }
            is_current && (!round.asks.is_empty() || now_us < round.deadline_us)
        });
    }

    /// Takes the requests that the state at `applied` can serve.
    pub(super) fn take_ready(&mut self, applied: Index) -> Vec<PendingRead<M>> {
        let mut ready = Vec::new();
        for _ in 0..self.confirmed.len() {
            let (index, asks) = self.confirmed.pop_front().expect("counted");
            if index <= applied {
                ready.extend(asks);
            } else {
                self.confirmed.push_back((index, asks));
            }
        }
        ready
    }

    /// Takes the requests whose deadline has passed.
    pub(super) fn take_late(&mut self, now_us: u64) -> Vec<PendingRead<M>> {
        self.take(|ask| ask.deadline_us <= now_us)
    }

    /// Takes all renewals, which a former leader cannot serve.
    pub(super) fn take_renewals(&mut self) -> Vec<AcceptedRenewal> {
        let renewals = self.take(|ask| matches!(ask.body, PendingReadBody::Renewal(_)));
        renewals
            .into_iter()
            .filter_map(PendingRead::into_renewal)
            .collect()
    }

    fn take(&mut self, which: impl Fn(&PendingRead<M>) -> bool) -> Vec<PendingRead<M>> {
        let asked = self.asked.iter_mut().map(|asked| &mut asked.asks);
        let confirmed = self.confirmed.iter_mut().map(|(_, asks)| asks);
        let mut taken = Vec::new();
        for asks in asked.chain(confirmed).chain([&mut self.fresh]) {
            taken.extend(asks.extract_if(.., |ask| which(ask)));
        }
        taken
    }
}

impl<M: Machine> Replica<M> {
    /// Whether the leader can confirm reads. It ignores such requests before its term's first
    /// commit; if a follower knows of that commit, so does the leader.
    pub(super) fn can_confirm(&self) -> bool {
        self.consensus.leader().is_some() && self.consensus.has_committed_in_term()
    }

    pub(super) fn request_confirmation(&mut self) {
        let of = self.leader_and_term();
        self.reads.drop_stale(of, self.now.boot_us);
        if let Some(of) = of
            && self.reads.needs_round(self.now.boot_us)
            && self.can_confirm()
        {
            let retry_us = self.now.boot_us + self.election_us();
            let sequence = self.reads.ask(of, retry_us, self.request_deadline_us());
            self.consensus.confirm(sequence);
        }
    }
}
