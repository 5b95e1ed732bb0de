//! Ways to submit a request that are kept for programs written for earlier releases. The server
//! calls `Handle::ask_in_flow`.

use std::sync::Arc;

use super::{Handle, Responder, TimedResponder, inbox::Request, responders::Respond};
use crate::{auth::Caller, machine::Machine, replica::Failure};

impl<M: Machine> Handle<M> {
    /// Submits a request. `respond` is called exactly once, on the node's thread.
    ///
    /// # Errors
    ///
    /// Fails without calling `respond` if the queue is full or the node is stopping.
    pub fn ask(&self, request: Request<M>, respond: Responder<M>) -> Result<(), Failure> {
        self.ask_as(Caller::Nobody, request, respond)
    }

    /// Like [`Handle::ask`], on behalf of a caller.
    ///
    /// # Errors
    ///
    /// The same as `ask`. Authorization failures are reported in the response.
    pub fn ask_as(
        &self,
        caller: Caller,
        request: Request<M>,
        respond: Responder<M>,
    ) -> Result<(), Failure> {
        self.shared
            .request(request, None, caller, None, Respond::Plain(respond))
    }

    /// Like [`Handle::ask_as`], and reports where the request spent its time. A command takes the
    /// client's `address` into the log, for the history.
    ///
    /// # Errors
    ///
    /// The same as `ask`.
    pub fn ask_timed(
        &self,
        caller: Caller,
        address: Option<Arc<str>>,
        request: Request<M>,
        respond: TimedResponder<M>,
    ) -> Result<(), Failure> {
        self.ask_in_flow((caller, address), (request, None), respond)
    }
}
