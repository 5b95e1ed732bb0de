//! Reports a node's activity to the lease checker.

use conclave_core::{ids::Index, replica::AnswerBody};
use conclave_primitives::Coordinator;

use super::{Caller, Running, id};
use crate::sim::{
    context::{CallInfo, SimContext},
    tally::Operation,
};

impl Running {
    /// The node has applied its log up to an index.
    pub(super) fn committed(&self, node: usize, upto: Index, context: &mut SimContext) {
        let (at, led) = (context.moment(), context.led_us);
        let before = context.checks.leases_expired();
        context.checks.committed(node, upto, at, &led);
        if context.checks.leases_expired() > before {
            context.did(Operation::LeaseExpired);
        }
    }

    /// The node responds to a call, which may concern a lease.
    pub(super) fn lease_responded(
        &self,
        node: usize,
        number: u64,
        caller: &Caller,
        body: &AnswerBody<Coordinator>,
        context: &mut SimContext,
    ) {
        match caller.about {
            CallInfo::Lease(call) => {
                let times = (caller.sent, context.moment());
                let leader = context.leader;
                context.checks.lease_responded(call, times, leader, body);
            }
            CallInfo::Grant => {
                let times = (caller.sent, context.moment());
                let origin = (id(node).0, self.process, number);
                context.checks.grant_responded(origin, times, body);
            }
            _ => {}
        }
    }
}
