//! Takes a client's request from the inbox to the replica, and the response back to the client.
//!
//! The leader runs a member's commands only in the order of their numbers, but they do not start in
//! the order in which they arrive. For example, a put of 1 MB waits for room in the [`window`], and a
//! lock request that arrives later starts at once. Had the put been numbered on arrival, it would
//! reach the leader out of order.
//!
//! **So a request gets its number only when it starts.** Until then it may wait among the [`Scans`]
//! or in the window, and either may reject it. From then on, its responder waits in [`Responders`].

use super::{
    Timing, backlog::Decision, inbox::Queued, outputs::Outputs, responders::Responders,
    scans::Scans, window,
};
use crate::{
    allowance::Allowance,
    flow::Window,
    ids::{NodeId, RequestNumber},
    machine::Machine,
    replica::{Answer, Failure, Input, Replica},
};

/// The requests that have left the inbox and have no response yet.
pub(super) struct Requests<M: Machine> {
    window: Window<Queued<M>>,
    scans: Scans<M>,
    responders: Responders<M>,
    last_number: RequestNumber,
}

impl<M: Machine> Requests<M> {
    pub(super) fn new(allowance: Allowance) -> Self {
        Self {
            window: Window::new(allowance),
            scans: Scans::new(allowance.in_flight_bytes()),
            responders: Responders::new(),
            last_number: 0,
        }
    }

    /// Whether the next iteration can make progress with a waiting request.
    pub(super) fn can_start(&self) -> bool {
        self.window.can_start() || self.scans.has_work(self.window.has_room())
    }

    /// Whether any request waits to start.
    pub(super) fn is_waiting(&self) -> bool {
        self.window.is_waiting() || self.scans.is_waiting()
    }

    pub(super) fn peer_lost(&mut self, peer: NodeId) {
        self.window.peer_lost(peer);
    }

    /// Adds the waiting requests whose turn has come to `inputs`.
    pub(super) fn start_waiting(
        &mut self,
        inputs: &mut Vec<Input<M>>,
        replica: &mut Replica<M>,
        outputs: &mut Outputs<M>,
        now_us: u64,
    ) {
        // A waiting scan starts before the waiting commands, or large commands would always have taken
        // the room in the window.
        if let Some(scan) = self.scans.next(self.window.has_room()) {
            inputs.push(self.start(scan, replica, now_us));
            self.scans.start(self.last_number);
        }
        while let Some(mut decision) = self.window.pop(now_us) {
            // Trim the request now, since a disk may have filled while it waited.
            if let Decision::Start(request) = &mut decision {
                window::trim(replica, request);
            }
            inputs.extend(self.carry_out(decision, replica, outputs, now_us));
        }
        while let Some(request) = self.scans.next_uncounted() {
            inputs.extend(self.admit(request, replica, outputs, now_us));
        }
    }

    /// Starts a request, unless it has to wait or is rejected.
    pub(super) fn admit(
        &mut self,
        mut request: Queued<M>,
        replica: &mut Replica<M>,
        outputs: &mut Outputs<M>,
        now_us: u64,
    ) -> Option<Input<M>> {
        let machine = replica.state().machine();
        request.flow = request.flow.map(|flow| machine.resolve_flow(flow));
        window::trim(replica, &mut request);
        let decision = match self.scans.admit(request, replica.state().keyspace()) {
            Decision::Start(request) => window::admit(&mut self.window, request, now_us),
            decision => decision,
        };
        self.carry_out(decision, replica, outputs, now_us)
    }

    fn carry_out(
        &mut self,
        decision: Decision<M>,
        replica: &mut Replica<M>,
        outputs: &mut Outputs<M>,
        now_us: u64,
    ) -> Option<Input<M>> {
        match decision {
            Decision::Start(request) => return Some(self.start(request, replica, now_us)),
            Decision::Queued => {}
            Decision::Rejected(mut request) => {
                let Some(response) = window::reject(replica, &mut request) else {
                    return Some(self.start(request, replica, now_us));
                };
                (request.respond)(response, Timing::default());
                outputs.answered();
            }
        }
        None
    }

    /// Numbers a request, and converts it into the replica's input.
    fn start(&mut self, queued: Queued<M>, replica: &mut Replica<M>, now_us: u64) -> Input<M> {
        self.last_number += 1;
        if queued.flow.is_some() {
            self.window
                .start(self.last_number, queued.bytes as u64, now_us);
        }
        self.responders
            .start(self.last_number, queued.respond, now_us);
        if let Some(address) = queued.address {
            replica.attribute(self.last_number, address);
        }
        queued.request.into_input(self.last_number, queued.caller)
    }

    /// Delivers the responses of the iteration that applied from `from_us` to `to_us`.
    pub(super) fn respond(
        &mut self,
        responses: Vec<(RequestNumber, Result<Answer<M>, Failure>)>,
        from_us: u64,
        to_us: u64,
        replica: &Replica<M>,
        outputs: &mut Outputs<M>,
    ) {
        let has_responses = !responses.is_empty();
        for (number, response) in responses {
            if matches!(response, Err(Failure::OutcomeUnknown)) {
                self.window.timed_out(number, replica.request_deadline_us());
            }
            self.responders.respond(number, response, from_us, to_us);
        }
        for number in replica.newly_queued() {
            self.responders.block(*number);
        }
        if has_responses {
            outputs.answered();
        }
    }

    /// Ends an iteration. Frees the room of the commands that have been applied or have failed.
    pub(super) fn release(&mut self, replica: &Replica<M>, now_us: u64) {
        let is_pending = |number| replica.is_pending(number);
        self.window.allow_for_syncs(replica.sync_latency_us());
        self.window.set_rates(replica.bulk_rates());
        self.window.release(now_us, is_pending);
        self.scans.release(is_pending);
        self.window.follow(replica.status().leader);
    }

    /// Fails all requests, and the `arrived` ones that were still in the inbox.
    pub(super) fn fail_all(&mut self, arrived: impl Iterator<Item = Queued<M>>) {
        let queued = self.window.close().chain(arrived);
        for respond in queued.map(|it| it.respond).chain(self.scans.close()) {
            respond(Err(Failure::ShuttingDown), Timing::default());
        }
        // The replica has accepted these requests, so they may still be applied.
        self.responders.fail_all(Failure::OutcomeUnknown);
    }
}
