//! The ordered index of the contenders for all locks and elections.
//!
//! The queue of a name is its live keys by (create revision, key). The first one holds it, unless
//! it is the lock-delay of a former holder. [`holders`] extends this rule to shared locks and sets.
//!
//! The index is derived from keys and records. Every change, whatever its source, passes through
//! [`Contenders::update`], and [`Contenders::rebuild`] builds the same index from the state alone.
//! An operation costs O(log n) in the total number of contenders.

pub(super) mod candidates;
mod changed_locks;
mod holders;
mod lines;
mod ordinary;
mod tails;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use conclave_core::{
    ids::{LogTime, SessionId},
    keyspace::{Change, KeyRange, Keyspace, Record},
    machine::Changes,
    planted,
    records::Records,
};
use conclave_proto::internal::Campaign;
use smallvec::SmallVec;

use self::{candidates::Candidates, changed_locks::ChangedLocks, lines::Lines};
use super::{
    counts::decrement,
    instances::{INSTANCES, Instances},
    sets::{self, Sets, Standing},
    slots::index::Slots,
    succession::Steps,
    ticket::Ticket,
    value::{self, ContenderKind},
};
use crate::{invariant, name, primitive::writes_under};

/// The index of all contenders.
#[derive(Debug, Default, PartialEq)]
pub struct Contenders {
    /// Every contender, and every lock-delay.
    lines: Lines,
    /// The requests that are shared or for several locks.
    pub(super) sets: Sets,
    /// The admitted shared contenders, with their permits.
    sharing: BTreeMap<Ticket, u32>,
    /// The sum of those permits per lock.
    permits: BTreeMap<Bytes, u64>,
    pub(super) candidates: Candidates,
    /// The pending moves, preemptions and deadlines of transfers.
    pub(super) steps: Steps,
    pub(super) slots: Slots,
    pub(super) instances: Instances,
    /// The number of plain contenders per lock that had to wait and so have a companion key.
    plain_waits: BTreeMap<Bytes, usize>,
    /// The number of locks and elections that each session contends for.
    of_sessions: BTreeMap<SessionId, usize>,
    /// Wait deadlines and lock-delay expirations. A holder has no timer.
    timers: BTreeSet<(LogTime, Ticket)>,
}

type Granted = SmallVec<[Ticket; 1]>;

/// How a command changed the queues.
#[derive(Debug, Default)]
pub(crate) struct QueueChanges {
    /// Pre-existing contenders in order of removal, including those that left a lock-delay.
    pub(crate) gone: SmallVec<[RemovedContender; 1]>,
    /// New holders, sorted by name. A set is represented by its first ticket.
    pub(crate) granted: Granted,
    /// The keys of removed candidates.
    pub(crate) campaigns_over: BTreeSet<Bytes>,
    /// `None` for most commands, which then pay nothing for it.
    pub(crate) succession: Option<Box<SuccessionChanges>>,
}

/// What a command changed of priorities, transfers and slots.
#[derive(Debug, Default)]
pub(crate) struct SuccessionChanges {
    /// The removed candidates that had moved, were in a transfer or owned a slot, by key.
    pub(crate) removed: BTreeMap<Bytes, RemovedCampaign>,
    /// The grants of slots and the requests to step down, in order.
    pub(crate) announcements: Vec<Announcement>,
    /// Whether the command moved a candidate, and so did nothing else.
    is_move: bool,
}

impl QueueChanges {
    /// The campaign of a removed candidate, if it is in [`SuccessionChanges::removed`].
    pub(crate) fn removed_campaign(&self, key: &Bytes) -> Option<&Campaign> {
        Some(&self.succession.as_ref()?.removed.get(key)?.campaign)
    }

    fn succession(&mut self) -> &mut SuccessionChanges {
        self.succession.get_or_insert_default()
    }
}

#[derive(Debug)]
pub(crate) struct RemovedCampaign {
    pub(crate) ticket: Ticket,
    pub(crate) campaign: Campaign,
    /// Whether it was the leader rather than a waiter.
    pub(crate) held: bool,
}

/// A leader that has been asked to step down, or else the new owner of a slot.
#[derive(Debug)]
pub(crate) struct Announcement {
    pub(crate) session: SessionId,
    pub(crate) ticket: Ticket,
    pub(crate) campaign: Campaign,
}

#[derive(Debug)]
pub(crate) struct RemovedContender {
    pub(crate) ticket: Ticket,
    /// Whether it was the holder rather than a waiter.
    pub(crate) held: bool,
    /// The session that its key was bound to.
    pub(crate) session: Option<SessionId>,
    /// Whether its key was named after that session.
    pub(crate) is_of_session: bool,
    /// Whether the native lock API created it.
    pub(crate) is_native: bool,
}

impl Contenders {
    pub(crate) fn rebuild(keyspace: &Keyspace, records: &Records) -> Self {
        let keys = KeyRange::prefix(b"");
        let mut tickets = Vec::new();
        let mut deadlines = Vec::new();
        let mut contenders = Self {
            sets: Sets::rebuild(records),
            instances: Instances::rebuild(records),
            ..Self::default()
        };
        for record in keyspace.range(&keys, None) {
            if let Some((ticket, campaign)) = candidates::of_companion(record) {
                contenders.candidates.insert(&ticket, campaign);
                deadlines.extend(candidates::deadline(&campaign).map(|end| (end, ticket)));
            }
            contenders.insert_plain_wait(&record.key);
            if let Some(lock) = name::lock_of(&record.key) {
                let kind = ContenderKind::of(record);
                contenders.count(record, kind);
                tickets.push((Ticket::of(record, &lock), kind));
            }
        }
        contenders.lines = tickets.into();
        contenders.rebuild_holders();
        let ends = contenders.lines.of_locks();
        let ends = ends.filter_map(|(ticket, kind)| Some((kind.end()?, ticket)));
        let mut timers = Vec::new();
        for (end, ticket) in ends.chain(deadlines.iter().map(|(end, ticket)| (*end, ticket))) {
            if contenders.is_delay(ticket) || contenders.standing(ticket) == Standing::Waits {
                timers.push((end, ticket.clone()));
            }
        }
        contenders.timers = timers.into_iter().collect();
        let elections = contenders.candidates.elections_after(Bytes::new());
        for name in Vec::from_iter(elections.cloned()) {
            contenders.plan_succession(&name);
        }
        contenders.slots = Slots::rebuild(records, &contenders);
        contenders
    }

    /// Applies the changes of one command. Holders are determined only at the end, so a contender
    /// that was first only in the middle of the command never held the lock.
    pub(crate) fn update(&mut self, changes: &Changes) -> QueueChanges {
        let mut shift = QueueChanges::default();
        let mut changed_locks = ChangedLocks::default();
        for lock in self.update_sets(&changes.records) {
            changed_locks.note(&lock, self);
        }
        // Contenders that replaced a lock-delay in this command, and so count as new.
        let mut over_delays = BTreeSet::new();
        for change in &changes.keys {
            if is_same_contender(change) {
                continue;
            }
            self.update_plain_waits(change);
            let candidate = name::candidate_of(&change.key);
            let Some(lock) = name::lock_of(candidate.as_ref().unwrap_or(&change.key)) else {
                continue;
            };
            let front = changed_locks.note(&lock, self);
            if let Some(candidate) = candidate {
                self.update_companion(change, &candidate, &lock, front, &mut shift);
                if change.after.is_none() {
                    shift.campaigns_over.insert(candidate);
                }
                continue;
            }
            let (before, after) = (change.before.as_ref(), change.after.as_ref());
            let removed = before.and_then(|record| self.remove(record, &lock));
            let inserted = after.and_then(|record| self.insert(record, &lock));
            if let Some(record) = before.filter(|record| self.set_of(record).is_some()) {
                if let Some((ticket, _)) = removed.filter(|it| inserted.as_ref() != Some(&it.0)) {
                    self.break_set(ticket, &mut shift);
                }
                if after.is_none() {
                    self.stop_sharing(&Ticket::of(record, &lock));
                    self.end_set_if_empty(record.create_revision);
                }
                continue;
            }
            let was_before = |ticket: &Ticket| ticket.waiter.revision < change.revision;
            if removed.is_none() {
                over_delays.extend(inserted.clone().filter(was_before));
            }
            if let Some((ticket, kind)) = removed
                && inserted.as_ref() != Some(&ticket)
                && was_before(&ticket)
                && !over_delays.contains(&ticket)
            {
                let session = before.and_then(|record| record.lease);
                shift.gone.push(RemovedContender {
                    held: front == Some(&ticket),
                    is_of_session: kind.is_lock_key(),
                    ticket,
                    session,
                    is_native: before.is_some_and(|it| value::ends_with_mark(&it.value)),
                });
            }
        }
        if !(changed_locks.is_empty() && changes.records.is_empty()) {
            self.conclude(changed_locks, changes, &mut shift);
        }
        shift
    }

    /// Determines the new holders, and what is due next in the changed elections and slots.
    #[inline]
    fn conclude(
        &mut self,
        changed_locks: ChangedLocks,
        changes: &Changes,
        shift: &mut QueueChanges,
    ) {
        if writes_under(changes, [INSTANCES]) {
            for name in self.instances.update(changes) {
                self.plan_succession(&name);
            }
        }
        let mut slots = Vec::new();
        changed_locks.in_order(|lock, before| {
            self.grant(lock, before, &mut shift.granted);
            self.plan_succession(lock);
            if self.slots.contains(lock) {
                slots.push(lock.clone());
            }
        });
        self.update_slots(changes, &slots);
        if shift.succession.as_ref().is_some_and(|it| it.is_move) {
            *shift = QueueChanges::default();
        }
    }

    /// Completes [`Contenders::update`]. Until then, the sets of removed contenders are known.
    pub(crate) fn remove_deleted_sets(&mut self, changes: &Changes) {
        let deleted = changes.records.iter().filter(|it| it.after.is_none());
        for token in deleted.filter_map(|change| sets::token_of(&change.key)) {
            self.sets.remove(token);
        }
    }

    /// Finds the new holders of a lock. `before` was at its front before the command.
    fn grant(&mut self, lock: &Bytes, before: Option<&Ticket>, granted: &mut Granted) {
        let Some((first, kind)) = self.lines.first(lock) else {
            return;
        };
        let first = first.clone();
        let waiter = &first.waiter;
        if self.sets.of(&waiter.key, waiter.revision).is_some() {
            return self.advance(lock, granted);
        }
        if kind.is_delay() {
            return;
        }
        let is_in_order = before.is_none_or(|before| *before <= first);
        invariant::check(is_in_order, "tokens increase", first.waiter.revision);
        self.check_alone(&first);
        self.stop_wait(&first, kind.end());
        let second = planted!(GrantSecond, self.queue(lock).nth(1).cloned(), None);
        let holder = second.unwrap_or(first);
        if before != Some(&holder) {
            granted.push(holder);
        }
        if planted!(ShareWithAWriter) {
            self.advance(lock, granted);
        }
    }

    /// The first contender; `None` during a lock-delay. Unless it is part of a set, it is the only
    /// holder or the leader.
    pub(crate) fn front(&self, lock: &Bytes) -> Option<&Ticket> {
        let (first, kind) = self.lines.first(lock)?;
        (!kind.is_delay()).then_some(first)
    }

    /// The head of the queue: a contender, or the lock-delay of a former holder.
    pub(crate) fn first(&self, lock: &Bytes) -> Option<&Ticket> {
        self.lines.first(lock).map(|(first, _)| first)
    }

    /// Whether this is the lock-delay of a former holder.
    pub(crate) fn is_delay(&self, ticket: &Ticket) -> bool {
        self.lines.kind(ticket).is_some_and(ContenderKind::is_delay)
    }

    /// All contenders for this name, in queue order.
    pub(crate) fn queue<'a>(&'a self, lock: &Bytes) -> impl Iterator<Item = &'a Ticket> + use<'a> {
        self.lines.of(lock)
    }

    /// The length of [`Self::queue`], without iterating over it.
    pub(crate) fn queue_len(&self, lock: &Bytes) -> usize {
        self.lines.len_of(lock)
    }

    /// The head of the queue of every later lock or election, sorted by name.
    pub(crate) fn firsts_after(&self, lock: Bytes) -> impl Iterator<Item = &Ticket> {
        self.lines.firsts_after(lock)
    }

    /// The contenders behind the head, last first.
    pub(crate) fn waiters_backwards(&self, lock: &Bytes) -> impl Iterator<Item = &Ticket> {
        self.lines.backwards(lock)
    }

    /// Whether a contender's key may have a companion. Saves lookups for most names.
    pub(crate) fn may_have_companions(&self, key: &Bytes) -> bool {
        let has_some = |lock: Bytes| {
            self.candidates.counts(&lock).is_some() || self.plain_waits.contains_key(&lock)
        };
        !(self.candidates.is_empty() && self.plain_waits.is_empty())
            && name::lock_of(key).is_some_and(has_some)
    }

    /// How many locks and elections a session holds or waits for, counting each owner separately.
    pub(crate) fn contends_for(&self, session: SessionId) -> usize {
        self.of_sessions.get(&session).copied().unwrap_or(0)
    }

    /// The sessions that contend for more than one lock or election.
    pub(crate) fn busy_sessions(&self) -> impl Iterator<Item = SessionId> {
        let busy = self.of_sessions.iter().filter(|(_, count)| **count > 1);
        busy.map(|(session, _)| *session)
    }

    /// The next wait deadline or lock-delay expiration, with its ticket.
    pub(crate) fn first_timer(&self) -> Option<&(LogTime, Ticket)> {
        self.timers.first()
    }

    /// The lock-delays, and the waiters that have a deadline.
    pub(super) fn with_timers(&self) -> impl Iterator<Item = &Ticket> {
        self.timers.iter().map(|(_, ticket)| ticket)
    }

    /// Applies a change to a candidate's companion key. `front` led before the command.
    fn update_companion(
        &mut self,
        change: &Change,
        key: &Bytes,
        lock: &Bytes,
        front: Option<&Ticket>,
        shift: &mut QueueChanges,
    ) {
        let ticket = |record: &Record| Ticket::new(key.clone(), lock, record.create_revision);
        let mut replaced = None;
        if let Some(before) = &change.before
            && let Some(campaign) = value::campaign(before)
        {
            replaced = Some(campaign);
            let is_gone = change.after.is_none();
            self.remove_campaign(ticket(before), campaign, is_gone, front, shift);
        }
        if let Some(after) = &change.after
            && let Some(campaign) = value::campaign(after)
        {
            self.insert_campaign(ticket(after), campaign, replaced, after.lease, shift);
        }
    }

    /// Removes a campaign from the index. Unless it `is_gone`, a new version of it follows.
    fn remove_campaign(
        &mut self,
        ticket: Ticket,
        campaign: Campaign,
        is_gone: bool,
        front: Option<&Ticket>,
        shift: &mut QueueChanges,
    ) {
        if let Some(end) = candidates::deadline(&campaign) {
            self.timers.remove(&(end, ticket.clone()));
        }
        self.candidates.remove(&ticket, &campaign);
        let is_of_note =
            campaign.slot || campaign.original_revision != 0 || campaign.force_out_ms != 0;
        if is_of_note && is_gone {
            let key = ticket.waiter.key.clone();
            let held = front == Some(&ticket);
            let removed = RemovedCampaign {
                ticket,
                campaign,
                held,
            };
            shift.succession().removed.insert(key, removed);
        }
    }

    /// Adds a campaign to the index, and tells its session if it is a new slot or is asked to step down.
    fn insert_campaign(
        &mut self,
        ticket: Ticket,
        campaign: Campaign,
        replaced: Option<Campaign>,
        session: Option<SessionId>,
        shift: &mut QueueChanges,
    ) {
        if let Some(end) = candidates::deadline(&campaign) {
            self.timers.insert((end, ticket.clone()));
        }
        self.candidates.insert(&ticket, campaign);
        if replaced.is_none() && campaign.original_revision != 0 {
            shift.succession().is_move = true;
        }
        let asked = |it: Campaign| (it.step_down_ms, it.force_out_ms);
        let is_news = replaced.map_or(campaign.slot, |it| asked(it) != asked(campaign));
        if let Some(session) = session.filter(|_| is_news) {
            shift.succession().announcements.push(Announcement {
                session,
                ticket,
                campaign,
            });
        }
    }

    fn update_plain_waits(&mut self, change: &Change) {
        match (&change.before, &change.after) {
            (None, Some(_)) => self.insert_plain_wait(&change.key),
            (Some(_), None) => {
                if let Some(lock) = name::plain_wait_of(&change.key) {
                    decrement(&mut self.plain_waits, lock);
                }
            }
            _ => {}
        }
    }

    fn insert_plain_wait(&mut self, key: &Bytes) {
        if let Some(lock) = name::plain_wait_of(key) {
            *self.plain_waits.entry(lock).or_default() += 1;
        }
    }

    /// Returns the ticket, unless it is a lock-delay.
    fn insert(&mut self, record: &Record, lock: &Bytes) -> Option<Ticket> {
        let ticket = Ticket::of(record, lock);
        let kind = ContenderKind::of(record);
        if let Some(end) = kind.end() {
            self.timers.insert((end, ticket.clone()));
        }
        self.count(record, kind);
        self.lines.insert(ticket.clone(), kind);
        (!kind.is_delay()).then_some(ticket)
    }

    /// Returns the ticket and its kind, unless it was a lock-delay.
    fn remove(&mut self, record: &Record, lock: &Bytes) -> Option<(Ticket, ContenderKind)> {
        let ticket = Ticket::of(record, lock);
        let kind = self.lines.remove(&ticket)?;
        if let Some(session) = kind.session(record) {
            decrement(&mut self.of_sessions, session);
        }
        if let Some(end) = kind.end() {
            self.timers.remove(&(end, ticket.clone()));
        }
        (!kind.is_delay()).then_some((ticket, kind))
    }

    fn count(&mut self, record: &Record, kind: ContenderKind) {
        if let Some(session) = kind.session(record) {
            *self.of_sessions.entry(session).or_default() += 1;
        }
    }

    fn stop_wait(&mut self, ticket: &Ticket, wait: Option<LogTime>) {
        let of_candidate = self.candidates.get(ticket).and_then(candidates::deadline);
        for end in wait.into_iter().chain(of_candidate) {
            self.timers.remove(&(end, ticket.clone()));
        }
    }
}

/// Whether the change keeps the same contender, like a write to a plain key or a proclamation.
fn is_same_contender(change: &Change) -> bool {
    let (Some(before), Some(after)) = (&change.before, &change.after) else {
        return false;
    };
    (before.create_revision, before.lease) == (after.create_revision, after.lease)
        && name::candidate_of(&change.key).is_none()
        && ContenderKind::of(before) == ContenderKind::of(after)
}

/// Whether this is a contender (native or etcd) or lock-delay, not just a key that contains a `/`.
pub(crate) fn is_lock_key(record: &Record) -> bool {
    ContenderKind::of(record).is_lock_key()
}

/// The session that the key is both bound to and named after. Any other key may be a plain key.
pub(crate) fn contends_as(record: &Record) -> Option<SessionId> {
    record
        .lease
        .filter(|session| name::is_of(&record.key, *session))
}
