//! Timestamp requests, which the leader serves from memory once confirmed; see [`crate::oracle`].
//!
//! A follower sends one request per iteration for all its clients, and divides the result.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
};

use conclave_proto::internal::{
    ReserveTimestamps, TimestampReply, TimestampRequest, command, peer_message::Message,
};

use super::{
    AnswerBody, Failure, Replica, TIMER_RETRY_US,
    commands::own,
    leadership::Leadership,
    reads::{PendingRead, PendingReadBody, ReplyTo},
};
use crate::{
    apply_version::TIMESTAMPS_SINCE,
    ids::{Index, NodeId, RequestNumber, Term},
    machine::Machine,
    oracle::Oracle,
    planted,
};

/// The limit per forwarded request, so that a few malformed ones cannot exhaust the timestamps.
const COUNT_MAX: u64 = 1 << 40;

/// A request for `count` consecutive timestamps.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimestampDemand {
    pub(super) from: ReplyTo,
    pub(super) count: u64,
}

/// The leader's timestamp state.
#[derive(Debug, Default)]
pub(super) struct Timestamps {
    /// Set once the first entry of the term is applied.
    oracle: Option<Oracle>,
    /// Confirmed requests that wait until more timestamps are reserved.
    waiting: VecDeque<TimestampDemand>,
    /// The number requested in this iteration. Reserving them during the confirmation saves a
    /// round trip.
    arriving: u64,
    /// Whether any were issued since the reservation was last checked.
    is_used: bool,
    /// The newest entry that reserves more.
    pub(super) entry: Index,
}

/// A request to the leader on behalf of this member's clients.
#[derive(Debug)]
pub(super) struct PendingTimestamps {
    /// The clients' requests, and how many timestamps each wants.
    asks: Vec<(RequestNumber, u64)>,
    under: (NodeId, Term),
    deadline_us: u64,
}

/// Keyed by the number of the first client request.
pub(super) type TimestampRequests = BTreeMap<RequestNumber, PendingTimestamps>;

impl Timestamps {
    /// Starts issuing timestamps from `end`. Earlier leaders may have issued any below it.
    pub(super) fn begin(&mut self, end: u64) {
        self.oracle = Some(Oracle::new(end));
    }

    /// Planted bug: the next term continues with this term's timestamps.
    #[cfg(feature = "plants")]
    pub(super) fn take_oracle(&mut self) -> Option<Oracle> {
        self.oracle.take()
    }

    #[cfg(feature = "plants")]
    pub(super) fn inherit_oracle(&mut self, old: Option<Oracle>) {
        if planted!(KeepTimestampsOverTerms) && old.is_some() {
            self.oracle = old;
        }
    }

    /// When an iteration is due to reserve more.
    pub(super) fn next_iteration_us(&self, applied: Index, now_us: u64) -> Option<u64> {
        match self.entry <= applied {
            true if self.is_used => Some(now_us),
            true if !self.waiting.is_empty() => Some(now_us + TIMER_RETRY_US),
            _ => None,
        }
    }

    /// The requests that this leader will not serve.
    pub(super) fn into_waiting(self) -> impl Iterator<Item = TimestampDemand> {
        self.waiting.into_iter()
    }
}

impl<M: Machine> Replica<M> {
    pub(super) fn take_timestamps(&mut self, number: RequestNumber, count: u64) {
        if self.is_behind() {
            return self.fail_as_behind(number);
        }
        if self.state.system().apply_version() < TIMESTAMPS_SINCE {
            return self.reject_unknown(number);
        }
        let from = ReplyTo::Here(number);
        self.arrived
            .timestamps
            .push(TimestampDemand { from, count });
    }

    /// Queues this iteration's requests for a leadership confirmation.
    pub(super) fn confirm_timestamps(&mut self, asks: Vec<TimestampDemand>) {
        let deadline_us = self.request_deadline_us();
        if let Some(leadership) = &mut self.leadership {
            leadership.timestamps.arriving = asks.iter().map(|ask| ask.count).sum();
        }
        for ask in asks {
            if planted!(GiveTimestampsUnconfirmed) {
                self.queue_timestamps(ask);
                continue;
            }
            self.reads.add(PendingRead {
                deadline_us,
                body: PendingReadBody::Timestamps(ask),
            });
        }
    }

    /// Queues a request. A quorum has confirmed this leader since it arrived.
    pub(super) fn queue_timestamps(&mut self, ask: TimestampDemand) {
        match &mut self.leadership {
            Some(leadership) => leadership.timestamps.waiting.push_back(ask),
            None => self.reply_timestamps(ask, None),
        }
    }

    /// Serves waiting requests while enough timestamps are reserved.
    pub(super) fn issue_timestamps(&mut self) {
        let is_any_waiting = |leadership: &Leadership| !leadership.timestamps.waiting.is_empty();
        if !self.leadership.as_ref().is_some_and(is_any_waiting) {
            return;
        }
        let (wall_ms, end) = (self.wall_ms(), self.state.system().timestamps_end());
        while let Some(leadership) = &mut self.leadership
            && let Timestamps {
                oracle: Some(oracle),
                waiting,
                is_used,
                ..
            } = &mut leadership.timestamps
            && let Some(ask) = waiting.front().copied()
        {
            *is_used = true;
            oracle.reserved(end);
            let Some(first) = oracle.issue(ask.count, wall_ms) else {
                return;
            };
            waiting.pop_front();
            self.status.timestamps += ask.count;
            self.reply_timestamps(ask, Some(first));
        }
    }

    /// Proposes a new reservation if the current one is running low.
    pub(super) fn reserve_timestamps(&mut self) {
        let may_be_short = |leadership: &Leadership| {
            let timestamps = &leadership.timestamps;
            timestamps.is_used || timestamps.arriving > 0 || !timestamps.waiting.is_empty()
        };
        if !self.leadership.as_ref().is_some_and(may_be_short) {
            return;
        }
        let (wall_ms, end) = (self.wall_ms(), self.state.system().timestamps_end());
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        let Timestamps {
            oracle: Some(oracle),
            waiting,
            arriving,
            is_used,
            ..
        } = &mut leadership.timestamps
        else {
            return;
        };
        *is_used = false;
        oracle.reserved(end);
        let count = mem::take(arriving) + waiting.iter().map(|ask| ask.count).sum::<u64>();
        if let Some(end) = oracle.next_reservation(count, wall_ms) {
            let body = Some(command::Body::ReserveTimestamps(ReserveTimestamps { end }));
            let command = own(body);
            self.propose_once(vec![command], |leadership| &mut leadership.timestamps.entry);
        }
    }

    /// Requests timestamps from the leader for this iteration's clients.
    pub(super) fn forward_timestamps(&mut self, leader: NodeId, asks: Vec<TimestampDemand>) {
        let mut own = Vec::new();
        for ask in asks {
            match ask.from {
                ReplyTo::Here(number) => own.push((number, ask.count)),
                ReplyTo::There { .. } => self.reply_timestamps(ask, None),
            }
        }
        let Some((number, _)) = own.first().copied() else {
            return;
        };
        let request = TimestampRequest {
            boot: self.config.boot,
            number,
            count: own.iter().map(|(_, count)| count).sum(),
        };
        let pending = PendingTimestamps {
            asks: own,
            under: (leader, self.consensus.term()),
            deadline_us: self.request_deadline_us(),
        };
        self.clients.timestamps.insert(number, pending);
        self.outbox.send(leader, Message::TimestampRequest(request));
    }

    pub(super) fn receive_timestamp_request(&mut self, from: NodeId, request: TimestampRequest) {
        let TimestampRequest {
            boot,
            number,
            count,
        } = request;
        if count > COUNT_MAX {
            tracing::warn!(peer = %from, count, "dropped a malformed timestamp request");
            return;
        }
        let from = ReplyTo::There {
            node: from,
            boot,
            number,
        };
        self.arrived
            .timestamps
            .push(TimestampDemand { from, count });
    }

    pub(super) fn receive_timestamps(&mut self, reply: &TimestampReply) {
        if reply.boot != self.config.boot {
            return;
        }
        let Some(pending) = self.clients.timestamps.remove(&reply.number) else {
            return;
        };
        let mut next = reply.first;
        for (number, count) in pending.asks {
            let from = ReplyTo::Here(number);
            let first = (reply.first != 0).then_some(next);
            self.reply_timestamps(TimestampDemand { from, count }, first);
            next += count;
        }
    }

    /// Replies with the first timestamp, or with none, in which case the client may retry.
    pub(super) fn reply_timestamps(&mut self, ask: TimestampDemand, first: Option<u64>) {
        match (ask.from, first) {
            (ReplyTo::Here(number), Some(first)) => {
                self.respond(number, AnswerBody::Timestamps { first });
            }
            (ReplyTo::Here(number), None) => {
                let leader = self.consensus.leader();
                self.fail(number, Failure::NotLeader { leader });
            }
            (ReplyTo::There { node, boot, number }, first) => {
                let reply = TimestampReply {
                    boot,
                    number,
                    first: first.unwrap_or_default(),
                };
                self.outbox.send(node, Message::TimestampReply(reply));
            }
        }
    }

    /// Fails lost requests to the leader. Retrying is safe, since unused timestamps are harmless.
    pub(super) fn fail_timestamp_requests(&mut self, lost: impl Fn(&PendingTimestamps) -> bool) {
        let leader = self.consensus.leader();
        let given_up = self
            .clients
            .timestamps
            .extract_if(.., |_, pending| lost(pending));
        let asks = given_up.flat_map(|(_, pending)| pending.asks);
        let failed = asks.map(|(number, _)| (number, Err(Failure::NotLeader { leader })));
        self.output.answers.extend(failed);
    }
}

impl PendingTimestamps {
    pub(super) fn under(&self) -> (NodeId, Term) {
        self.under
    }

    pub(super) fn is_late(&self, now_us: u64) -> bool {
        self.deadline_us <= now_us
    }
}
