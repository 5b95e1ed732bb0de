//! Items of earlier releases that have a successor, kept for programs that use them.

use crate::{
    ids::{Index, NodeId},
    machine::Machine,
    node::{Handle, Sent},
};

/// Stands for a receiver that the caller did not name. No member has this ID.
pub(crate) const UNKNOWN_RECEIVER: NodeId = NodeId(0);

impl<M: Machine> Handle<M> {
    /// Retains the log after the checkpoint at `at` until the guard is dropped.
    #[deprecated(since = "0.1.3", note = "use `keep_log_for`")]
    pub fn keep_log_behind(&self, at: Index) -> Sent {
        self.keep_log_for(UNKNOWN_RECEIVER, at)
    }
}
