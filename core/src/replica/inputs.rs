//! Passes each input to the part that handles it. A request that had to wait for a confirmation of
//! the leader is passed on from here too, when that has arrived or its time is up.

use bytes::Bytes;
use conclave_proto::internal::{ClockReading, PeerMessage, peer_message::Message};

use super::{
    Fatal, Input, Replica, gossip,
    reads::Unconfirmed,
    recovery,
    requests::{Read, Submission},
};
use crate::{
    ids::NodeId,
    machine::Machine,
    planted,
    watch::{self, Notice},
};

impl<M: Machine> Replica<M> {
    pub(super) fn take(&mut self, input: Input<M>) -> Result<(), Fatal> {
        let base = &mut self.base;
        let recovery = &self.recovery;
        let arrivals = &mut self.arrivals;
        let leadership = self.leading.current();
        let priorities = &mut self.handover.priorities;
        match input {
            Input::Peer { from, message } => return self.receive(from, message),
            Input::PeerLost { peer } => self.lose_peer(peer),
            Input::PeerDied { peer } => {
                let election_us = base.election_us();
                base.consensus
                    .peer_died(peer, base.now.boot_us, election_us);
            }
            Input::Fetched(state) => {
                self.recovery.fetch_ended(base);
                if let Some(state) = state {
                    self.install(*state);
                }
            }
            Input::Command {
                number,
                body,
                renews,
                caller,
            } => {
                let command = Submission {
                    number,
                    body,
                    renews,
                    caller,
                    address: arrivals.take_address(number),
                };
                arrivals.command(base, recovery, &mut self.reads, command);
            }
            Input::Read { number, .. }
            | Input::LocalRead { number, .. }
            | Input::Hash { number, .. }
                if !recovery.may_read(base) =>
            {
                base.redirect(number);
            }
            Input::Read {
                number,
                query,
                caller,
            } => self.read(Read::new(number, query, caller)),
            Input::LocalRead {
                number,
                query,
                caller,
            } => self.read_locally(Read::new(number, query, caller)),
            Input::Hash { number, revision } => self.hash_requests.enqueue(base, number, revision),
            Input::Watch(request) => self.watch(request),
            Input::Renew { number, of, caller } => {
                arrivals.renewal(base, recovery, number, of, &caller);
            }
            Input::TimeLeft { number, session } => arrivals.time_left(number, session),
            Input::Timestamps { number, count } => {
                arrivals.timestamps(base, recovery, number, count);
            }
            Input::HandOver(to) => priorities.leave_to(base, leadership.is_some(), to),
            Input::Resign => priorities.resign(base, leadership),
        }
        Ok(())
    }

    /// Serves a read once this member has everything that was committed at its arrival.
    fn read(&mut self, read: Read<M>) {
        if planted!(SerializableAsLinearizable) {
            self.queries.enqueue(&mut self.base, read);
        } else {
            self.reads.add(&self.base, Unconfirmed::Read(read));
        }
    }

    /// Serves a read from the applied state. While this member catches up, it waits for that.
    fn read_locally(&mut self, read: Read<M>) {
        if self.recovery.may_read_locally(&self.base) {
            self.queries.enqueue(&mut self.base, read);
        } else if self.base.consensus.leader().is_some() {
            self.reads.add(&self.base, Unconfirmed::Read(read));
        } else {
            self.base.redirect(read.number);
        }
    }

    fn watch(&mut self, request: watch::Request) {
        let may_read = self.recovery.may_read_locally(&self.base);
        let state = &self.base.state;
        let notices = &mut self.base.output.notices;
        match request {
            // Refuse a new watcher while local reads are not allowed, since this node's state may be
            // older than what the client has seen on another node.
            watch::Request::Create {
                stream, watcher, ..
            } if !may_read => notices.push((stream, Notice::Refused { watcher })),
            watch::Request::Create {
                stream,
                watcher,
                ref of,
                ref caller,
                ..
            } => match watch::permits(state.system().auth(), caller, &of.range) {
                Ok(()) => self.watchers.take(request, state.keyspace(), notices),
                Err(why) => notices.push((stream, Notice::Denied { watcher, why })),
            },
            request => self.watchers.take(request, state.keyspace(), notices),
        }
    }

    /// Handles a peer's message. Messages may be lost, duplicated, delayed or reordered.
    fn receive(&mut self, from: NodeId, message: PeerMessage) -> Result<(), Fatal> {
        // An unknown message is from a newer but compatible (per the handshake) version: drop it.
        let Some(message) = message.message else {
            return Ok(());
        };
        let base = &mut self.base;
        let handover = &mut self.handover;
        let now_us = base.now.boot_us;
        let leads = self.leading.current().is_some();
        // An unknown sender may be a new member whose vote or entries are needed.
        let is_removed = base.roster().removed.contains(&from) && !planted!(CountARemovedVoter);
        match message {
            Message::Roster(it) => gossip::receive_membership(base, &self.recovery, from, it)?,
            _ if is_removed => {}
            Message::Hello(it) if recovery::claims_vacant_seat(base.roster(), from, &it) => {
                self.if_leading(|leader| leader.assign_vacant_member(from, &it));
            }
            Message::Hello(it) => recovery::receive_hello(base, &mut self.saving, from, &it),
            Message::HelloReply(it) => self.recovery.receive_hello_reply(base, from, &it)?,
            _ if !self.recovery.is_admitted() => {}
            Message::Raft(bytes) => self.receive_raft(from, &bytes),
            Message::Forward(forward) => {
                base.consensus.serves(from, now_us);
                self.arrivals.forwarded_commands(from, forward);
            }
            Message::ForwardRefused(it) => self.clients.receive_rejection(base, &it),
            Message::Renewals(renewals) => {
                base.consensus.serves(from, now_us);
                self.arrivals.forwarded_renewals(from, renewals);
            }
            Message::RenewalReplies(it) => self.clients.receive_renewal_replies(base, it),
            Message::TimestampRequest(it) => self.arrivals.forwarded_timestamps(from, it),
            Message::TimestampReply(it) => self.clients.receive_timestamps(base, &it),
            Message::Clock(reading) => self.receive_clock(from, reading),
            Message::SyncTime(report) => handover.sync_times.receive(from, report),
            Message::DiskReport(report) => self.payloads.receive_report(from, report, now_us),
            Message::Fitness(report) => handover.priorities.receive(base, leads, from, report),
            Message::FitnessAck(_) => handover.priorities.acknowledged(from, now_us),
            // The server handles these.
            Message::LoadRequest(_) | Message::LoadResponse(_) => {}
            Message::StateDigest(digest) => self.gossip.digests.receive(base, from, digest)?,
            Message::Held(held) => self.gossip.receive_min_matched(base, held.index),
        }
        Ok(())
    }

    fn receive_raft(&mut self, from: NodeId, bytes: &Bytes) {
        self.if_leading(|leader| leader.heard_from(from));
        let base = &mut self.base;
        match base.consensus.step(from, bytes, base.now.boot_us) {
            Ok(None) => {}
            Ok(Some(offered)) => self.recovery.want_checkpoint(base, offered),
            Err(why) => {
                base.status.dropped_message = Some(why);
                tracing::warn!(peer = %from, why, "dropped a malformed message");
            }
        }
    }

    fn receive_clock(&mut self, from: NodeId, reading: ClockReading) {
        let base = &mut self.base;
        if let Some(response) = base.wall_clock.receive(from, reading, base.now) {
            base.outbox.send(from, Message::Clock(response));
        } else if let Some(leadership) = self.leading.current() {
            leadership.note_clocks(base);
        }
    }

    /// Handles a broken connection: requests to the peer and its responses may be lost.
    fn lose_peer(&mut self, peer: NodeId) {
        self.base.consensus.unreachable(peer);
        self.handover.priorities.lost(peer);
        self.if_leading(|leader| leader.lost(peer));
        self.clients
            .fail_forwarded(&mut self.base, |under| under.0 == peer);
    }

    /// Passes on the requests that are confirmed, and whose index is applied.
    pub(super) fn take_confirmed(&mut self) {
        for ready in self.reads.take_ready(self.base.state.applied()) {
            let base = &mut self.base;
            match ready.body {
                Unconfirmed::Read(read) => self.queries.enqueue(base, read),
                Unconfirmed::Command(command) => {
                    self.arrivals
                        .reconsider(base, &self.recovery, &mut self.reads, command);
                }
                Unconfirmed::CatchUp => self.recovery.end_catch_up(),
                Unconfirmed::Renewal(renewal) => match self.leader() {
                    Some(mut leader) => leader.renew(renewal),
                    None => renewal.request.from.reject_renewal(&mut self.base),
                },
                Unconfirmed::Timestamps(demand) => match self.leader() {
                    Some(mut leader) => leader.queue_timestamps(demand),
                    None => demand.from.reply_timestamps(&mut self.base, None),
                },
            }
        }
    }

    /// Fails the requests whose deadline has passed, wherever they wait.
    pub(super) fn fail_timed_out(&mut self) {
        self.hash_requests.fail_timed_out(&mut self.base);
        for late in self.reads.take_late(self.base.now.boot_us) {
            match late.body {
                Unconfirmed::Read(Read { number, .. })
                | Unconfirmed::Command(Submission { number, .. }) => self.base.redirect(number),
                Unconfirmed::CatchUp => {}
                Unconfirmed::Renewal(renewal) => {
                    self.if_leading(|leader| leader.abandon_renewal(renewal.request));
                    renewal.request.from.reject_renewal(&mut self.base);
                }
                Unconfirmed::Timestamps(it) => it.from.reply_timestamps(&mut self.base, None),
            }
        }
        self.clients.fail_timed_out_timestamps(&mut self.base);
        self.queries.fail_timed_out(&mut self.base);
        self.clients.fail_timed_out(&mut self.base);
    }
}
