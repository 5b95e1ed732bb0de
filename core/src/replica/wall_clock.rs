//! Stamps entries with the wall-clock time; see [`crate::wall_clock`].

use std::sync::Arc;

use conclave_proto::internal::{ClockReading, Command, command::Body, peer_message::Message};

use super::{Replica, leadership::Leadership, status::is_wrong};
use crate::{apply_version::WALL_CLOCK_SINCE, ids::NodeId, machine::Machine};

impl<M: Machine> Replica<M> {
    /// The wall-clock time for the leader's next entry; 0 if the apply version is too old.
    pub(super) fn wall_ms(&mut self) -> u64 {
        if !self.has_wall_clock() {
            // Until then, entries carry the time of a single clock, which may be wrong.
            self.wall_clock.follow(0, self.now);
            return 0;
        }
        self.wall_clock
            .read(self.now, self.roster().voters().count())
    }

    /// Whether records without history use more than half of the quota.
    pub(super) fn lacks_room(&self) -> bool {
        // Older versions do not know this flag.
        self.has_wall_clock() && self.state.records().bytes() > self.config.quota_bytes / 2
    }

    /// Whether a new leader knows only the time before its restart. It waits for the others' clocks,
    /// but not for long: a slow link may never deliver a usable reading.
    pub(super) fn awaits_clocks(&self, leadership: &Leadership) -> bool {
        self.wall_clock.is_resumed()
            && self.has_wall_clock()
            && self.now.boot_us < leadership.since_us + self.election_us()
            && !(self.wall_clock).has_majority(self.now, self.roster().voters().count())
    }

    fn has_wall_clock(&self) -> bool {
        self.state.system().apply_version() >= WALL_CLOCK_SINCE
    }

    /// When the next wall-clock timer is due, by CLOCK_BOOTTIME.
    pub(super) fn next_wall_timer_us(&self) -> Option<u64> {
        let leadership = self.leadership.as_ref().filter(|_| self.may_propose())?;
        let wait_ms = self
            .state
            .next_date()?
            .saturating_sub(self.wall_clock.newest_ms());
        let under_way = leadership.timers_entry > self.state.applied();
        let wait_us = wait_ms.saturating_mul(1_000).max(super::TIMER_RETRY_US);
        (!under_way).then(|| self.now.boot_us.saturating_add(wait_us))
    }

    /// On the leader, periodically polls the other members' clocks.
    pub(super) fn poll_clocks(&mut self) {
        if self.leadership.is_none() || !self.has_wall_clock() {
            return;
        }
        let Some(question) = self.wall_clock.ask(self.now) else {
            return;
        };
        let others = self.consensus.membership().voters();
        for peer in others.filter(|peer| *peer != self.config.node) {
            self.outbox.send(peer, Message::Clock(question));
        }
        self.note_clocks();
    }

    pub(super) fn receive_clock(&mut self, from: NodeId, reading: ClockReading) {
        if let Some(response) = self.wall_clock.receive(from, reading, self.now) {
            self.outbox.send(from, Message::Clock(response));
        } else {
            self.note_clocks();
        }
    }

    /// Fills in the time in `AcceptClocks` commands, which reset the cluster's time to the clocks.
    pub(super) fn accept_clocks(&mut self, commands: &mut [Command]) {
        for command in commands {
            if let Some(Body::AcceptClocks(accept)) = &mut command.body {
                let members = self.roster().voters().count();
                accept.date_ms = self.wall_clock.accept(self.now, members);
                self.note_clocks();
            }
        }
    }

    /// On a leader that knows the cluster's time, reports each clock's offset from it to operators.
    fn note_clocks(&mut self) {
        if !self.may_propose() {
            return;
        }
        // Update the time first: it may be about to catch up with the clocks.
        self.wall_ms();
        let clocks = self.wall_clock.clocks(self.config.node, self.now);
        for (member, ahead_ms) in clocks.iter().filter(|(_, ahead_ms)| is_wrong(*ahead_ms)) {
            let mut before = self.status.clocks.iter();
            if !before.any(|(id, ahead_ms)| id == member && is_wrong(*ahead_ms)) {
                tracing::warn!(%member, ahead_ms, "a member's clock differs from cluster time");
            }
        }
        if *self.status.clocks != clocks {
            self.status.clocks = Arc::new(clocks);
        }
    }
}
