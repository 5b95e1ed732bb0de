//! Finishes a restore: the cluster serves only after its first leader logs an entry for that. See
//! `state/restored.rs` for the entry's effects.

use conclave_proto::internal::{FinishRestore, command::Body};

use super::{Replica, commands::own};
use crate::machine::Machine;

impl<M: Machine> Replica<M> {
    /// Proposes the entry once this leader knows a majority of the clocks.
    pub(super) fn finish_restore(&mut self) {
        let voters = self.roster().voters().count();
        if self.wall_clock.has_majority(self.now, voters) {
            let login_key = self.config.login_key.clone();
            let command = own(Some(Body::FinishRestore(FinishRestore { login_key })));
            self.propose_once(vec![command], |leadership| &mut leadership.restore_entry);
        }
    }
}
