//! What a member must do before it serves, after a start or after falling behind.
//!
//! - `admission`: a new data directory makes itself known to the others;
//! - `replay`: a restarted member applies its log, and catches up with the leader;
//! - `install`: a member that lacks entries fetches a checkpoint.

mod admission;
mod install;
mod replay;

pub use self::install::Fetch;
use self::{admission::AdmissionProgress, install::Install, replay::CatchUp};
pub(super) use self::{
    admission::{claims_vacant_seat, receive_hello},
    replay::{Replay, delays_change_of_users},
};
use super::base::Base;
use crate::{log::Membership, machine::Machine};

#[derive(Debug)]
pub(super) struct Recovery {
    /// Set while this directory is new and may not vote yet.
    admission: Option<AdmissionProgress>,
    /// Set while the state may be older than before this process started.
    replay: Option<Replay>,
    /// Set until this process has first caught up with a leader.
    catch_up: Option<CatchUp>,
    install: Install,
}

impl Recovery {
    /// Decides what this member has to do after its start.
    pub(super) fn new<M: Machine>(base: &Base<M>, record: &Membership, replay: Replay) -> Self {
        let mut recovery = Self {
            admission: AdmissionProgress::unless_admitted(base.config.node, record),
            replay: Some(replay),
            catch_up: CatchUp::unless_alone(base),
            install: Install::default(),
        };
        if !base.consensus.has_state() {
            recovery.want_checkpoint(base, base.consensus.before_first());
        }
        recovery.check_replay(base);
        recovery
    }

    /// Whether this member has no state to serve from: it awaits a checkpoint, the end of its replay,
    /// the log up to its own addition, or the end of a restore.
    pub(super) fn is_behind<M: Machine>(&self, base: &Base<M>) -> bool {
        self.install.is_wanted()
            || self.is_replaying()
            || base.is_newcomer()
            || base.state.system().is_restoring
    }

    /// Whether this node may serve reads: it must be admitted and not behind.
    pub(super) fn may_read<M: Machine>(&self, base: &Base<M>) -> bool {
        !self.is_behind(base) && self.is_admitted()
    }

    /// Whether this node may also serve reads that no leader has confirmed.
    pub(super) fn may_read_locally<M: Machine>(&self, base: &Base<M>) -> bool {
        self.may_read(base) && !self.is_catching_up(base)
    }

    /// Whether this member may take calls: its apply version is served, and its users and roles are
    /// fit to authorize them. Those may still lag behind the leader's, like the rest of the state.
    pub(super) fn takes_calls<M: Machine>(&self, base: &Base<M>) -> bool {
        let removed = &base.state.system().roster().removed;
        let is_new = base.is_newcomer() && !removed.contains(&base.config.node);
        // An empty member has nothing to reveal yet, and operators ask it why it has no leader.
        let is_outdated = base.awaits_version() && base.state.applied() > 0;
        !self.is_replaying() && !is_new && !is_outdated && !self.is_catching_up(base)
    }
}
