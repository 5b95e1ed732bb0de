//! Items of earlier releases that have a successor, kept for programs that use them.

use crate::{
    auth::{Denied, Permit},
    ids::{Index, NodeId},
    machine::Machine,
    node::{Handle, Sent},
    session::Session,
};

impl<M: Machine> Handle<M> {
    /// Retains the log after the checkpoint at `at` until the guard is dropped.
    #[deprecated(since = "0.1.3", note = "use `keep_log_for`")]
    pub fn keep_log_behind(&self, at: Index) -> Sent {
        self.keep_log_for(NodeId::UNKNOWN, at)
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
