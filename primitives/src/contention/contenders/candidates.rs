//! The index of the candidates that have a companion key.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::Bound::{Excluded, Unbounded},
};

use bytes::Bytes;
use conclave_core::{ids::LogTime, keyspace::Record, limits, machine::WaiterId};
use conclave_proto::internal::Campaign;

use crate::{
    contention::{ticket::Ticket, value},
    name,
};

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Candidates {
    campaigns: BTreeMap<Ticket, Campaign>,
    elections: BTreeMap<Bytes, Counts>,
}

/// The candidates of one election.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Counts {
    all: usize,
    /// See [`is_movable`].
    pub(crate) movable: usize,
    pub(crate) with_priority: usize,
    /// Those that a transfer has chosen, or will force out.
    pub(crate) in_transfer: usize,
}

impl Counts {
    fn of<'a>(&'a mut self, campaign: &Campaign) -> impl Iterator<Item = &'a mut usize> {
        let in_transfer = campaign.chosen || campaign.force_out_ms != 0;
        let counts = [
            (&mut self.all, true),
            (&mut self.movable, is_movable(campaign)),
            (&mut self.with_priority, campaign.priority != 0),
            (&mut self.in_transfer, in_transfer),
        ];
        counts.into_iter().filter(|it| it.1).map(|it| it.0)
    }
}

impl Candidates {
    pub(crate) fn get(&self, ticket: &Ticket) -> Option<&Campaign> {
        self.campaigns.get(ticket)
    }

    /// `None` if the name has no such candidate.
    pub(crate) fn counts(&self, name: &[u8]) -> Option<Counts> {
        self.elections.get(name).copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.elections.is_empty()
    }

    /// The elections after this name, sorted by name.
    pub(crate) fn elections_after(&self, name: Bytes) -> impl Iterator<Item = &Bytes> {
        let later = self.elections.range((Excluded(name), Unbounded));
        later.map(|(name, _)| name)
    }

    /// The wait deadlines.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = (LogTime, &Ticket)> {
        let campaigns = self.campaigns.iter();
        campaigns.filter_map(|(ticket, campaign)| Some((deadline(campaign)?, ticket)))
    }

    /// Identifies a contender's wait, which keeps its ID when the contender moves.
    pub(crate) fn wait_of(&self, ticket: Ticket) -> WaiterId {
        match self.get(&ticket) {
            Some(campaign) => wait_of(ticket, campaign),
            None => ticket.waiter,
        }
    }

    pub(super) fn insert(&mut self, ticket: Ticket, campaign: Campaign) {
        let counts = self.elections.entry(ticket.lock()).or_default();
        counts.of(&campaign).for_each(|count| *count += 1);
        self.campaigns.insert(ticket, campaign);
    }

    pub(super) fn remove(&mut self, ticket: &Ticket) {
        if let Some(campaign) = self.campaigns.remove(ticket)
            && let Entry::Occupied(mut counts) = self.elections.entry(ticket.lock())
        {
            counts.get_mut().of(&campaign).for_each(|count| *count -= 1);
            if counts.get().all == 0 {
                counts.remove();
            }
        }
    }
}

/// Whether it certainly comes from a native client. An etcd client would not notice that its key
/// has moved, and would lead at its old turn.
pub(crate) fn is_movable(campaign: &Campaign) -> bool {
    campaign.priority != 0 || (1..=limits::REQUEST_NUMBER_MAX).contains(&campaign.request)
}

/// See [`Candidates::wait_of`].
pub(crate) fn wait_of(ticket: Ticket, campaign: &Campaign) -> WaiterId {
    match campaign.original_revision {
        0 => ticket.waiter,
        revision => WaiterId {
            revision,
            ..ticket.waiter
        },
    }
}

pub(super) fn deadline(campaign: &Campaign) -> Option<LogTime> {
    Some(campaign.wait_until_ms).filter(|end| *end != 0)
}

/// The candidate with this companion key.
pub(super) fn of_companion(record: &Record) -> Option<(Ticket, Campaign)> {
    let key = name::candidate_of(&record.key)?;
    let lock = name::lock_of(&key)?;
    let ticket = Ticket::new(key, &lock, record.create_revision);
    Some((ticket, value::campaign(record)?))
}
