//! Admits and numbers the clients' requests.

use super::{Node, Timing, backlog::Decision, inbox::Queued, window};
use crate::{disk::Disk, machine::Machine, replica::Input};

impl<M: Machine + Send + 'static, D: Disk> Node<M, D> {
    /// Starts a request, unless it has to wait or is rejected.
    pub(super) fn admit(&mut self, mut request: Queued<M>) -> Option<Input<M>> {
        let machine = self.replica.state().machine();
        request.flow = request.flow.map(|flow| machine.resolve_flow(flow));
        window::trim(&self.replica, &mut request);
        let decision = match self.scans.admit(request, self.replica.state().keyspace()) {
            Decision::Start(request) => window::admit(&mut self.window, request, self.iteration_us),
            decision => decision,
        };
        self.carry_out(decision)
    }

    pub(super) fn carry_out(&mut self, decision: Decision<M>) -> Option<Input<M>> {
        match decision {
            Decision::Start(request) => return Some(self.start(request)),
            Decision::Queued => {}
            Decision::Rejected(mut request) => {
                let Some(response) = window::reject(&self.replica, &mut request) else {
                    return Some(self.start(request));
                };
                request.respond.call(response, Timing::default());
                self.outputs.responded();
            }
        }
        None
    }

    /// Numbers a request. The leader runs this member's commands only in the order of their numbers.
    pub(super) fn start(&mut self, queued: Queued<M>) -> Input<M> {
        self.last_number += 1;
        if queued.flow.is_some() {
            self.window
                .start(self.last_number, queued.bytes as u64, self.iteration_us);
        }
        self.responders
            .start(self.last_number, queued.respond, self.iteration_us);
        if let Some(address) = queued.address {
            self.replica.attribute(self.last_number, address);
        }
        queued.request.into_input(self.last_number, queued.caller)
    }
}
