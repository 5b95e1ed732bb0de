//! Passes the node's output to the driver's [`Outlets`].

use std::{mem, sync::Arc};

use super::{Addressed, Outlet, Outlets, RosterOutlet};
use crate::{
    checkpoint::Sink,
    machine::Machine,
    replica::{Fatal, Fetch, Replica, SessionEvent},
    watch,
};

/// The outlets that only the node's thread calls. None is called with an empty list.
pub(super) struct Outputs<M: Machine> {
    answered: Box<dyn FnMut() + Send>,
    send: Outlet<Addressed, Vec<Addressed>>,
    publish: Outlet<SessionEvent<M::Event>>,
    missed: Box<dyn FnMut() + Send>,
    notify: Outlet<(watch::StreamId, watch::Notice)>,
    fetch: Box<dyn FnMut(Fetch, Sink) + Send>,
    roster: RosterOutlet,
    /// The version of the newest durable cluster configuration.
    persisted_membership_version: u64,
}

impl<M: Machine> Outputs<M> {
    /// Also returns [`Outlets::wake`], which is for the other threads.
    pub(super) fn new(
        outlets: Outlets<M>,
        persisted_membership_version: u64,
    ) -> (Self, Arc<dyn Fn() + Send + Sync>) {
        let outputs = Self {
            answered: outlets.answered,
            send: outlets.send,
            publish: outlets.publish,
            missed: outlets.missed,
            notify: outlets.notify,
            fetch: outlets.fetch,
            roster: outlets.roster,
            persisted_membership_version,
        };
        (outputs, outlets.wake.into())
    }

    /// See [`Outlets::answered`].
    pub(super) fn answered(&mut self) {
        (self.answered)();
    }

    /// Sends messages to peers, and gives those that will never be sent back to the replica.
    pub(super) fn send(&mut self, messages: Vec<Addressed>, replica: &mut Replica<M>) {
        if !messages.is_empty() {
            let unsent = (self.send)(messages);
            replica.unsent(unsent);
        }
    }

    pub(super) fn publish_events(&mut self, events: Vec<SessionEvent<M::Event>>) {
        if !events.is_empty() {
            (self.publish)(events);
        }
    }

    /// See [`Outlets::missed`].
    pub(super) fn missed(&mut self) {
        (self.missed)();
    }

    pub(super) fn notify(&mut self, notices: Vec<(watch::StreamId, watch::Notice)>) {
        if !notices.is_empty() {
            (self.notify)(notices);
        }
    }

    pub(super) fn fetch(&mut self, fetch: Fetch, sink: Sink) {
        (self.fetch)(fetch, sink);
    }

    /// Persists the replica's cluster configuration if it has changed. May block.
    pub(super) fn persist_new_membership(&mut self, replica: &Replica<M>) -> Result<(), Fatal> {
        let membership = replica.roster();
        if mem::replace(&mut self.persisted_membership_version, membership.version)
            == membership.version
        {
            return Ok(());
        }
        let kept = (self.roster)(membership);
        kept.map_err(|error| Fatal::Storage(format!("cannot write the member list: {error}")))
    }
}
