//! Items of earlier releases that have a successor, kept for programs that use them.

#[doc(hidden)]
#[deprecated(since = "0.1.6", note = "the server no longer follows these rules")]
pub mod formation;

use crate::{
    auth::{Denied, Permit},
    ids::{Index, NodeId},
    machine::{Context, Machine},
    node::{Handle, Sent},
    replica::Replica,
    session::Session,
    space::{Rules, Shares, Space},
};

impl<M: Machine> Handle<M> {
    /// Retains the log after the checkpoint at `at` until the guard is dropped.
    #[deprecated(since = "0.1.3", note = "use `keep_log_for`")]
    pub fn keep_log_behind(&self, at: Index) -> Sent {
        self.keep_log_for(NodeId::UNKNOWN, at)
    }
}

impl<M: Machine> Replica<M> {
    /// Reports how long the driver took to write and sync some batches.
    pub fn sync_took(&mut self, took_us: u64) {
        self.save_took(took_us, u64::MAX);
    }
}

impl Permit<'_> {
    /// Rejects a session that belongs to another user. Unlike the server, it does not check the
    /// permissions for what the session holds.
    #[deprecated(since = "0.1.3", note = "see `owns`")]
    pub fn use_session(&self, session: &Session) -> Result<(), Denied> {
        self.check_owner(session)
    }
}

impl Context<'_> {
    /// The limits for space; `None` if the entry was stamped before apply version 8.
    #[doc(hidden)]
    #[deprecated(since = "0.1.6", note = "use `rules`")]
    pub fn shares(&self) -> Option<Shares<'_>> {
        match self.rules() {
            Rules::Current(shares) => Some(shares),
            Rules::V7(_) | Rules::V6 => None,
        }
    }

    /// The use of the quota by the rules of apply version 7; `None` if the entry predates that.
    #[doc(hidden)]
    #[deprecated(since = "0.1.6", note = "use `rules`")]
    pub fn space(&self) -> Option<Space> {
        let has_ceiling = !matches!(self.rules(), Rules::V6);
        has_ceiling.then(|| Space::of_entry(&self.view(), &self.footprint))
    }
}
