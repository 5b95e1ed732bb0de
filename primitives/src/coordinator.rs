//! The machine that the server runs. This is the one place to register a primitive or a query.

mod combine;
mod wire;

use bytes::Bytes;
use conclave_core::{
    auth::{Denied, Permit},
    flow::Flow,
    history::{self, Recorder},
    ids::{LogTime, SessionId},
    keyspace::{Keyspace, Overlay, Record},
    machine::{Cause, Changes, Context, Executed, Machine, NamedSessions, Settled, View, WaiterId},
    records::Records,
    session::EndReason,
    space::{Footprint, Forecast},
};
use conclave_proto::internal::{self, Guard, Request};
pub use wire::command;

pub use crate::contention::history::GrantScope;
use crate::{
    barrier, contention, counter,
    described::Described,
    permissions::{read_keys, see_grants},
    primitive::{Primitive, Read, earlier},
    queue, safe_point, sequence,
};

combine::combine! {
    primitives {
        Contention(contenders: contention::Contenders),
        Counter(counters: counter::Counters),
        Queue(queues: queue::Queues),
        Sequence(sequences: sequence::Sequences),
        Barrier(barriers: barrier::Barriers),
        SafePoint(safe_points: safe_point::SafePoints),
    }
    queries {
        Contention(contention::Query) in contenders: contention::Contenders,
        Counter(counter::Query) in counters: counter::Counters,
        Queue(queue::Query) in queues: queue::Queues,
        Barrier(barrier::Query) in barriers: barrier::Barriers,
        Batch(queue::BatchQuery) in queues: queue::Queues,
        Search(queue::SearchStep) in queues: queue::Queues,
        Detailed(contention::Detailed) in contenders: contention::Contenders,
        Slots(contention::slots::Query) in contenders: contention::Contenders,
        SafePoint(safe_point::Query) in safe_points: safe_point::SafePoints,
        Groups(queue::GroupQuery) in queues: queue::Queues,
    }
}
wire::schema! {
    Counter: counter::Counters,
    Queue: queue::Queues,
    Sequence: sequence::Sequences,
    Barrier: barrier::Barriers,
    SafePoint: safe_point::SafePoints,
}

impl Coordinator {
    /// An ordinary key that blocks this lock or election, if the reader may see it. Bounded work.
    pub fn blocking_key(&self, view: View<'_>, name: &str) -> Option<Bytes> {
        read_keys(&view.reader, name).ok()?;
        let lock = Bytes::copy_from_slice(name.as_bytes());
        self.contenders.blocking_key(view, &lock)
    }

    /// Up to `limit` current grants of a lock or election, as events without a number or an end.
    /// It is no query, so that it can be read together with the history. It checks permissions.
    pub fn held(
        &self,
        view: View<'_>,
        name: &str,
        limit: usize,
    ) -> Result<Vec<history::Event>, Denied> {
        read_keys(&view.reader, name)?;
        let scope = GrantScope::Lock(Bytes::copy_from_slice(name.as_bytes()));
        Ok(self.grants(view, &scope).flatten().take(limit).collect())
    }

    /// The same for a scope, without checking permissions. Each item takes bounded work; it is
    /// `None` for a key that is no grant.
    pub fn grants<'a>(
        &'a self,
        view: View<'a>,
        scope: &GrantScope,
    ) -> Box<dyn Iterator<Item = Option<history::Event>> + 'a> {
        self.contenders.grants(view, scope)
    }

    /// Adds a bounded number of the names after `after` to `census`, without checking permissions.
    /// Returns where to continue, if there may be more.
    pub fn count_held(&self, census: &mut contention::Census, after: Bytes) -> Option<Bytes> {
        self.contenders.count_held(census, after)
    }

    /// The queue of a job that still exists. It does not check permissions.
    pub fn queue_of(&self, job: queue::JobNumber) -> Option<&str> {
        self.queues.queue_of(job)
    }

    fn trimmed(&self, state: View<'_>, command: &Bytes, forecast: &Forecast) -> Option<Bytes> {
        let mut whole = wire::decode(command.clone())?;
        let has_changed = match &mut whole.command {
            Command::Queue(command) => self.queues.trim(command, forecast),
            Command::Sequence(command) => sequence::trim(state, command, forecast),
            _ => false,
        };
        has_changed.then(|| wire::encode(whole))
    }
}

/// Like `extend`, but an empty list takes over the memory of the items' vector if they fit.
fn append<T>(list: &mut Vec<T>, items: impl Iterator<Item = T>) {
    if list.is_empty() {
        *list = items.collect();
    } else {
        list.extend(items);
    }
}

/// A command with an optional guard.
#[derive(Debug, PartialEq)]
pub struct Guarded {
    /// The command does nothing unless this grant is held.
    pub guard: Option<Guard>,
    /// The command itself.
    pub command: Command,
}

impl<C: Into<Command>> From<C> for Guarded {
    fn from(command: C) -> Self {
        Self {
            guard: None,
            command: command.into(),
        }
    }
}
