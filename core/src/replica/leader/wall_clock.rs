//! Keeps the wall-clock time for entries, and compares the members' clocks; see [`crate::wall_clock`].

use std::sync::Arc;

use conclave_proto::internal::{Command, command::Body, peer_message::Message};

use super::{Leader, Leadership};
use crate::{
    apply_version::WALL_CLOCK_SINCE,
    machine::Machine,
    replica::{base::Base, status::is_wrong},
};

/// The wall-clock time for the leader's next entry; 0 if the apply version is too old.
pub(super) fn wall_ms<M: Machine>(base: &mut Base<M>) -> u64 {
    if base.apply_version() < WALL_CLOCK_SINCE {
        // Do not follow the time of entries before that version: they carry the time of a single clock,
        // which may be wrong.
        base.wall_clock.follow(0, base.now);
        return 0;
    }
    let voters = base.roster().voters().count();
    base.wall_clock.read(base.now, voters)
}

impl Leadership {
    /// Whether a new leader knows only the time before its restart. It waits for the others' clocks,
    /// but not for long: a slow link may never deliver a usable reading.
    pub(super) fn awaits_clocks<M: Machine>(&self, base: &Base<M>) -> bool {
        base.wall_clock.is_resumed()
            && base.apply_version() >= WALL_CLOCK_SINCE
            && base.now.boot_us < self.since_us + base.election_us()
            && !base
                .wall_clock
                .has_majority(base.now, base.roster().voters().count())
    }

    /// Periodically polls the other members' clocks.
    pub(crate) fn poll_clocks<M: Machine>(&self, base: &mut Base<M>) {
        if base.apply_version() >= WALL_CLOCK_SINCE
            && let Some(question) = base.wall_clock.ask(base.now)
        {
            base.send_to_voters(&Message::Clock(question));
            self.note_clocks(base);
        }
    }

    /// If this leader knows the cluster's time, reports each clock's offset from it to operators.
    pub(crate) fn note_clocks<M: Machine>(&self, base: &mut Base<M>) {
        if !self.may_propose(base) {
            return;
        }
        // Update the time first: it may be about to catch up with the clocks.
        wall_ms(base);
        let clocks = base.wall_clock.clocks(base.config.node, base.now);
        for (member, ahead_ms) in clocks.iter().filter(|(_, ahead_ms)| is_wrong(*ahead_ms)) {
            let mut before = base.status.clocks.iter();
            if !before.any(|(id, ahead_ms)| id == member && is_wrong(*ahead_ms)) {
                tracing::warn!(%member, ahead_ms, "a member's clock differs from cluster time");
            }
        }
        if *base.status.clocks != clocks {
            base.status.clocks = Arc::new(clocks);
        }
    }
}

impl<M: Machine> Leader<'_, M> {
    /// Fills in the time in `AcceptClocks` commands, which reset the cluster's time to the clocks.
    pub(super) fn accept_clocks(&mut self, commands: &mut [Command]) {
        for command in commands {
            if let Some(Body::AcceptClocks(accept)) = &mut command.body {
                let voters = self.base.roster().voters().count();
                accept.date_ms = self.base.wall_clock.accept(self.base.now, voters);
                self.own.note_clocks(self.base);
            }
        }
    }
}
