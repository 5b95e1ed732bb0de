//! The waiting requests of counters and barriers.
//!
//! A wait is a record that is bound to the waiting session. Its key is the primitive's prefix, the
//! name, a zero byte, and the revision at which the wait began. It has a target: the value of a
//! counter, or the number of parties at a barrier.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use conclave_core::{
    ids::{LogTime, Revision, SessionId},
    keyspace::{Change, KeyRange, Record},
    limits,
    machine::{Context, WaiterId},
    records::Records,
};
use conclave_proto::internal::CounterWaiter;
use prost::Message as _;

/// Separates the name from the revision.
const END_OF_NAME: u8 = 0;

/// The waits on one name, by target and then in arrival order.
pub(crate) type Waiters = BTreeSet<(i64, WaiterId)>;

/// The index of one primitive's waits.
#[derive(Debug, PartialEq)]
pub(crate) struct Waits {
    prefix: &'static [u8],
    by_name: BTreeMap<Bytes, Waiters>,
    /// The keys of the waits that have a party, by name and party.
    parties: BTreeMap<(Bytes, String), Bytes>,
    /// The waits that have a timeout.
    timers: BTreeSet<(LogTime, Bytes)>,
}

/// A request to wait.
pub(crate) struct Wait<'a> {
    pub(crate) name: &'a str,
    pub(crate) session: SessionId,
    /// The request ID.
    pub(crate) request: u64,
    pub(crate) target: i64,
    pub(crate) wait_ms: Option<u64>,
    /// Unique among the waits on a name, unless it is empty.
    pub(crate) party: &'a str,
}

/// How a wait changed. Each variant starts with the awaited name.
pub(crate) enum WaitChange {
    Began(Bytes),
    Ended(Bytes, WaiterId),
}

impl Waits {
    pub(crate) fn rebuild(prefix: &'static [u8], records: &Records) -> Self {
        let mut waits = Self {
            prefix,
            by_name: BTreeMap::new(),
            parties: BTreeMap::new(),
            timers: BTreeSet::new(),
        };
        for record in records.range(&KeyRange::prefix(prefix)) {
            waits.insert(record);
        }
        waits
    }

    /// All names that have waiters.
    pub(crate) fn by_name(&self) -> &BTreeMap<Bytes, Waiters> {
        &self.by_name
    }

    pub(crate) fn count(&self, name: &[u8]) -> usize {
        self.by_name.get(name).map_or(0, BTreeSet::len)
    }

    /// The key of a party's wait.
    pub(crate) fn of_party(&self, name: &str, party: &str) -> Option<&Bytes> {
        let named = (!party.is_empty()).then(|| (name.to_owned().into(), party.to_owned()))?;
        self.parties.get(&named)
    }

    /// The lowest target among the waits on a name.
    pub(crate) fn lowest_target(&self, name: &[u8]) -> Option<i64> {
        self.by_name.get(name)?.first().map(|(target, _)| *target)
    }

    /// The awaited name, if this is the key of a wait. Shares the key's memory.
    pub(crate) fn name_of(&self, key: &Bytes) -> Option<Bytes> {
        let name_end = || key.len() - size_of::<Revision>() - 1;
        key.starts_with(self.prefix)
            .then(|| key.slice(self.prefix.len()..name_end()))
    }

    pub(crate) fn next_due(&self) -> Option<LogTime> {
        self.timers.first().map(|(end, _)| *end)
    }

    pub(crate) fn begin(&self, context: &mut Context<'_>, wait: &Wait<'_>) -> WaiterId {
        let revision = context.records.revision();
        let name = wait.name.as_bytes();
        let key = [self.prefix, name, &[END_OF_NAME], &revision.to_be_bytes()];
        let key = Bytes::from(key.concat());
        let now = context.now();
        let waiter = CounterWaiter {
            at_least: wait.target,
            request: wait.request,
            wait_until_ms: wait
                .wait_ms
                .map_or(0, |ms| now.saturating_add(ms).saturating_add(1)),
            party: wait.party.to_owned(),
        };
        let value = waiter.encode_to_vec().into();
        context.records.put(key.clone(), value, Some(wait.session));
        WaiterId { revision, key }
    }

    /// Ends the next few waits on a name whose targets are at most `reached`.
    pub(crate) fn end_reached(&self, context: &mut Context<'_>, name: &Bytes, reached: i64) {
        let waiters = self.by_name.get(name).into_iter().flatten();
        let waiters = waiters.take_while(|(target, _)| *target <= reached);
        for (_, waiter) in waiters.take(limits::COUNTER_WAITS_ENDED_MAX) {
            context.records.delete(&waiter.key);
        }
    }

    /// Ends the wait that times out first.
    pub(crate) fn time_out(&self, context: &mut Context<'_>) {
        let (_, key) = self.timers.first().expect("fired only when a timer is due");
        context.records.delete(key);
    }

    /// Ends the waits of a session's requests whose IDs `ends` selects.
    pub(crate) fn withdraw(
        &self,
        context: &mut Context<'_>,
        session: SessionId,
        ends: &dyn Fn(u64) -> bool,
    ) {
        let bound = context.view().records.of_session(session);
        for record in bound.filter(|record| record.key.starts_with(self.prefix)) {
            if ends(waiter(record).request) {
                context.records.delete(&record.key);
            }
        }
    }

    /// Ends one wait, if it is one of these.
    pub(crate) fn end(&self, context: &mut Context<'_>, place: &WaiterId) {
        if place.key.starts_with(self.prefix) {
            context.records.delete(&place.key);
        }
    }

    /// Updates the index if the change begins or ends a wait.
    pub(crate) fn update(&mut self, change: &Change) -> Option<WaitChange> {
        let name = self.name_of(&change.key)?;
        match (&change.before, &change.after) {
            (None, Some(record)) => {
                self.insert(record);
                Some(WaitChange::Began(name))
            }
            (Some(record), None) => {
                self.remove(record, &name);
                Some(WaitChange::Ended(name, WaiterId::of(record)))
            }
            _ => None,
        }
    }

    fn insert(&mut self, record: &Record) {
        let name = self.name_of(&record.key).expect("it has the prefix");
        let wait = waiter(record);
        if !wait.party.is_empty() {
            let named = (name.clone(), wait.party);
            self.parties.insert(named, record.key.clone());
        }
        let waiters = self.by_name.entry(name).or_default();
        waiters.insert((wait.at_least, WaiterId::of(record)));
        if wait.wait_until_ms != 0 {
            self.timers.insert((wait.wait_until_ms, record.key.clone()));
        }
    }

    fn remove(&mut self, record: &Record, name: &Bytes) {
        let wait = waiter(record);
        self.timers
            .remove(&(wait.wait_until_ms, record.key.clone()));
        self.parties.remove(&(name.clone(), wait.party));
        if let Some(waiters) = self.by_name.get_mut(name) {
            waiters.remove(&(wait.at_least, WaiterId::of(record)));
            if waiters.is_empty() {
                self.by_name.remove(name);
            }
        }
    }
}

fn waiter(record: &Record) -> CounterWaiter {
    CounterWaiter::decode(record.value.clone()).expect("written by this module")
}

/// The target of a well-formed wait with this prefix; `None` for any other record.
pub(crate) fn target_of(prefix: &[u8], record: &Record) -> Option<i64> {
    let rest = record.key.strip_prefix(prefix)?;
    rest.strip_suffix(&record.create_revision.to_be_bytes())?
        .strip_suffix(&[END_OF_NAME])?;
    let waiter = CounterWaiter::decode(&*record.value).ok()?;
    Some(waiter.at_least)
}
