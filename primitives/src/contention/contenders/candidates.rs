//! The index of the candidates that have a companion key.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ops::Bound::{Excluded, Unbounded},
};

use bytes::Bytes;
use conclave_core::{
    ids::{LogTime, Revision, SessionId},
    keyspace::Record,
    limits,
    machine::WaiterId,
};
use conclave_proto::internal::Campaign;

use crate::{
    contention::{instances::InstanceId, ticket::Ticket, value},
    name,
};

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Candidates {
    /// By token, which is much faster to compare than a ticket. No revision creates two candidates.
    campaigns: BTreeMap<Revision, Campaign>,
    elections: BTreeMap<Bytes, Counts>,
    /// Those that belong to an instance. A queue may have any number of other keys.
    of_instances: BTreeSet<(InstanceId, Ticket)>,
    /// The sum of [`Counts::ranked`].
    ranked: usize,
}

/// The candidates of one election.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Counts {
    all: usize,
    /// See [`is_movable`].
    pub(crate) movable: usize,
    pub(crate) with_priority: usize,
    /// Those that have a priority, or that a transfer has chosen or will force out.
    pub(crate) ranked: usize,
}

impl Counts {
    fn of(campaign: &Campaign) -> Self {
        let has_priority = campaign.priority != 0;
        Self {
            all: 1,
            movable: is_movable(campaign).into(),
            with_priority: has_priority.into(),
            ranked: (has_priority || campaign.chosen || campaign.force_out_ms != 0).into(),
        }
    }

    fn combine(&mut self, other: Self, with: impl Fn(usize, usize) -> usize) {
        self.all = with(self.all, other.all);
        self.movable = with(self.movable, other.movable);
        self.with_priority = with(self.with_priority, other.with_priority);
        self.ranked = with(self.ranked, other.ranked);
    }
}

impl Candidates {
    #[inline]
    pub(crate) fn get(&self, ticket: &Ticket) -> Option<&Campaign> {
        self.with_token(ticket.waiter.revision)
    }

    #[inline]
    pub(crate) fn with_token(&self, token: Revision) -> Option<&Campaign> {
        self.campaigns.get(&token)
    }

    /// `None` if the name has no such candidate.
    pub(crate) fn counts(&self, name: &[u8]) -> Option<Counts> {
        self.elections.get(name).copied()
    }

    /// The sessions with which an instance campaigns.
    pub(crate) fn sessions_of(
        &self,
        name: &Bytes,
        id: InstanceId,
    ) -> impl Iterator<Item = SessionId> {
        let all = (id, Ticket::new(name.clone(), name, 0))..(id, Ticket::behind(name));
        self.of_instances
            .range(all)
            .filter_map(|(_, it)| name::session_of(&it.waiter.key))
    }

    /// Whether any election has a priority or a transfer.
    pub(crate) fn has_ranked(&self) -> bool {
        self.ranked != 0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.elections.is_empty()
    }

    /// The elections after this name, sorted by name.
    pub(crate) fn elections_after(&self, name: Bytes) -> impl Iterator<Item = &Bytes> {
        let later = self.elections.range((Excluded(name), Unbounded));
        later.map(|(name, _)| name)
    }

    /// Identifies a contender's wait, which keeps its ID when the contender moves.
    #[inline]
    pub(crate) fn wait_of(&self, ticket: Ticket) -> WaiterId {
        match self.get(&ticket) {
            Some(campaign) => wait_of(ticket, campaign),
            None => ticket.waiter,
        }
    }

    pub(super) fn insert(&mut self, ticket: &Ticket, campaign: Campaign) {
        let added = Counts::of(&campaign);
        let counts = self.elections.entry(ticket.lock()).or_default();
        counts.combine(added, |sum, added| sum + added);
        self.ranked += added.ranked;
        if campaign.instance != 0 {
            self.of_instances
                .insert((campaign.instance, ticket.clone()));
        }
        self.campaigns.insert(ticket.waiter.revision, campaign);
    }

    /// The campaign must be the inserted one.
    pub(super) fn remove(&mut self, ticket: &Ticket, campaign: &Campaign) {
        let removed = Counts::of(campaign);
        match self.elections.entry(ticket.lock()) {
            Entry::Occupied(counts) if counts.get().all == 1 => drop(counts.remove()),
            Entry::Occupied(counts) => counts.into_mut().combine(removed, |sum, it| sum - it),
            Entry::Vacant(_) => unreachable!("counted on insertion"),
        }
        self.ranked -= removed.ranked;
        if campaign.instance != 0 {
            self.of_instances
                .remove(&(campaign.instance, ticket.clone()));
        }
        self.campaigns.remove(&ticket.waiter.revision);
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
pub(crate) fn of_companion(record: &Record) -> Option<(Ticket, Campaign)> {
    let key = name::candidate_of(&record.key)?;
    let lock = name::lock_of(&key)?;
    let ticket = Ticket::new(key, &lock, record.create_revision);
    Some((ticket, value::campaign(record)?))
}
