//! Reads, renewals and other requests that wait for a quorum to confirm the leader (ReadIndex).
//!
//! An iteration's requests share one confirmation, which has a unique sequence number. It is void
//! if the leader or term changes, and its requests then need a new one. A confirmation also serves
//! the requests of earlier rounds, so a retry loses nothing if the first response is only late.

use std::collections::VecDeque;

use super::{
    base::Base,
    requests::{AcceptedRenewal, Read, Submission, TimestampDemand},
};
use crate::{
    ids::{Index, NodeId, Term},
    machine::Machine,
    planted,
};

/// A request that waits for a quorum to confirm the leader.
#[derive(Debug)]
pub(super) enum Unconfirmed<M: Machine> {
    Read(Read<M>),
    /// This node must catch up before rejecting the command; see [`super::versions`].
    Command(Submission),
    /// The first read after a start, which has no deadline; see [`super::recovery`].
    CatchUp,
    /// Only on a leader.
    Renewal(AcceptedRenewal),
    /// Only on a leader.
    Timestamps(TimestampDemand),
}

#[derive(Debug)]
pub(super) struct PendingRead<M: Machine> {
    /// The timeout, by CLOCK_BOOTTIME.
    deadline_us: u64,
    pub(super) body: Unconfirmed<M>,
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
    pub(super) fn add(&mut self, base: &Base<M>, body: Unconfirmed<M>) {
        let deadline_us = match body {
            Unconfirmed::CatchUp => u64::MAX,
            _ => base.request_deadline_us(),
        };
        self.fresh.push(PendingRead { deadline_us, body });
    }

    /// Whether a client waits for one of the requests.
    pub(super) fn is_awaited(&self) -> bool {
        let asked = self.asked.iter().flat_map(|asked| &asked.asks);
        let confirmed = self.confirmed.iter().flat_map(|(_, asks)| asks);
        let mut all = asked.chain(confirmed).chain(&self.fresh);
        all.any(|ask| !matches!(ask.body, Unconfirmed::CatchUp))
    }

    /// Whether a round can begin, and there are new requests or the newest round is overdue.
    pub(super) fn is_round_due(&self, base: &Base<M>) -> bool {
        let is_overdue = |round: &ConfirmationRound<M>| round.retry_us <= base.now.boot_us;
        let is_needed = !self.fresh.is_empty()
            || self.asked.back().is_some_and(is_overdue)
                && self.asked.iter().any(|round| !round.asks.is_empty());
        is_needed && base.can_confirm()
    }

    /// Begins a round for all requests so far, if one is due.
    pub(super) fn request_confirmation(&mut self, base: &mut Base<M>) {
        let of = base.leader_and_term();
        self.drop_stale(of, base.now.boot_us);
        let Some(of) = of.filter(|_| self.is_round_due(base)) else {
            return;
        };
        self.sequence += 1;
        if planted!(ReuseReadContext) {
            self.sequence = 1;
        }
        let asks = std::mem::take(&mut self.fresh);
        self.asked.push_back(ConfirmationRound {
            sequence: self.sequence,
            of,
            retry_us: base.now.boot_us + base.election_us(),
            deadline_us: base.request_deadline_us(),
            asks,
        });
        base.consensus.confirm(self.sequence);
    }

    /// Handles a confirmation, which counts only if the leader and term are unchanged.
    pub(super) fn confirm(&mut self, sequence: u64, index: Index, of: Option<(NodeId, Term)>) {
        let Some(last) = self.asked.iter().rposition(|it| it.sequence == sequence) else {
            return;
        };
        for round in self.asked.drain(..=last) {
            if Some(round.of) == of {
                self.confirmed.push_back((index, round.asks));
            } else {
                self.fresh.extend(round.asks);
            }
        }
    }

    /// Requeues the requests of rounds from another leader or term, and drops useless rounds.
    fn drop_stale(&mut self, of: Option<(NodeId, Term)>, now_us: u64) {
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
        let renewals = self.take(|ask| matches!(ask.body, Unconfirmed::Renewal(_)));
        let renewal = |ask: PendingRead<M>| match ask.body {
            Unconfirmed::Renewal(renewal) => Some(renewal),
            _ => None,
        };
        renewals.into_iter().filter_map(renewal).collect()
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
