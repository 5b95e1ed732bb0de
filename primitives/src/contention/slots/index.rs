//! The index of slots: their members and owners, and the next step towards an even spread.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    mem,
};

use bytes::Bytes;
use conclave_core::{
    ids::{LogTime, Revision, SessionId},
    keyspace::{KeyRange, Record},
    machine::Changes,
    planted,
    records::Records,
};
use memchr::memrchr;

use super::{MEMBERS, member, member_of, slot_bytes, slot_name};
use crate::{
    contention::{Contenders, ticket::Ticket, timetable::Timetable},
    primitive::writes_under,
};

/// A time that has passed. A timer at 0 would run all steps at once, however many there are.
const OVERDUE: LogTime = 1;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Slots {
    pub(super) groups: BTreeMap<Bytes, Group>,
    pub(crate) steps: Timetable<Step>,
    /// The sum of the counts of each session's members.
    of_sessions: BTreeMap<SessionId, usize>,
    /// What granting all free slots may add to the state.
    pub(super) ungranted_bytes: u64,
}

/// The slots of one name. A slot that is neither free nor owned has some other contender.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Group {
    pub(super) count: u32,
    /// By ID; never empty.
    pub(super) members: BTreeMap<Bytes, Member>,
    pub(super) owners: BTreeMap<u32, Bytes>,
    /// How many of the owned slots are stepping down, so that a list need not visit the members.
    pub(super) stepping_down: u32,
    free: BTreeSet<u32>,
    /// Its part of [`Slots::ungranted_bytes`].
    ungranted_bytes: u64,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Member {
    pub(super) joined: Revision,
    pub(super) is_draining: bool,
    pub(super) stepping_down: BTreeSet<u32>,
    kept: BTreeSet<u32>,
    gather_until_ms: LogTime,
    slot_bytes: u64,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    /// Grant this slot to the member with this ID.
    Grant(u32, Bytes),
    /// Ask the owner of this slot to give it up.
    StepDown(u32),
}

impl Contenders {
    /// Whether this head of a queue is the owner of a slot.
    pub(crate) fn is_owned_slot(&self, head: &Ticket) -> bool {
        self.candidates.get(head).is_some_and(|it| it.slot)
    }

    /// Applies the changes to members, and to the elections of these slots. The queues must be
    /// up to date.
    #[inline]
    pub(crate) fn update_slots(&mut self, changes: &Changes, elections: &[Bytes]) {
        if !elections.is_empty() || writes_under(changes, [MEMBERS]) {
            self.slots = mem::take(&mut self.slots).updated(changes, elections, self);
        }
    }
}

impl Slots {
    pub(crate) fn rebuild(records: &Records, contenders: &Contenders) -> Self {
        let mut slots = Self::default();
        for record in records.range(&KeyRange::prefix(MEMBERS)) {
            slots.put_member(record, true);
        }
        for (name, group) in &mut slots.groups {
            group.refresh_all(name, contenders);
        }
        for name in Vec::from_iter(slots.groups.keys().cloned()) {
            slots.plan(&name);
        }
        slots
    }

    pub(super) fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name)
    }

    /// How many slots a session's members could own.
    pub(super) fn count_of(&self, session: SessionId) -> usize {
        self.of_sessions.get(&session).copied().unwrap_or(0)
    }

    /// Whether this election is a slot.
    #[inline]
    pub(crate) fn contains(&self, election: &Bytes) -> bool {
        !self.groups.is_empty() && self.locate(election).is_some()
    }

    fn locate(&self, election: &Bytes) -> Option<(Bytes, u32)> {
        let slash = memrchr(b'/', election)?;
        let (name, group) = self.groups.get_key_value(&election[..slash])?;
        let index = str::from_utf8(&election[slash + 1..]).ok()?.parse().ok()?;
        // Each index has one spelling.
        (index < group.count && slot_name(name, index) == election).then(|| (name.clone(), index))
    }

    #[cold]
    fn updated(mut self, changes: &Changes, elections: &[Bytes], contenders: &Contenders) -> Self {
        let mut changed = BTreeSet::new();
        for change in &changes.records {
            let Some((name, _)) = member_of(&change.key) else {
                continue;
            };
            let is_first = !self.groups.contains_key(&name);
            match (&change.before, &change.after) {
                (before, Some(record)) => self.put_member(record, before.is_none()),
                (Some(record), None) => self.remove_member(record),
                (None, None) => {}
            }
            if let Some(group) = self.groups.get_mut(&name).filter(|_| is_first) {
                group.refresh_all(&name, contenders);
            }
            changed.insert(name);
        }
        for election in elections {
            if let Some((name, index)) = self.locate(election)
                && let Some(group) = self.groups.get_mut(&name)
            {
                group.refresh(index, election, contenders);
                changed.insert(name);
            }
        }
        for name in changed {
            self.plan(&name);
        }
        self
    }

    fn plan(&mut self, name: &Bytes) {
        let next = self.groups.get_mut(name).and_then(|group| {
            let bytes = group.free.len() as u64 * group.slot_bytes();
            self.ungranted_bytes -= mem::replace(&mut group.ungranted_bytes, bytes);
            self.ungranted_bytes += bytes;
            group.next_step()
        });
        self.steps.set(name, next);
    }

    fn put_member(&mut self, record: &Record, is_new: bool) {
        let (name, id) = member_of(&record.key).expect("it is well-formed");
        let stored = member(record);
        let group = self.groups.entry(name).or_default();
        group.count = stored.count;
        let member = group.members.entry(id).or_default();
        member.joined = record.create_revision;
        member.is_draining = stored.draining;
        member.gather_until_ms = stored.gather_until_ms;
        member.slot_bytes = slot_bytes(&record.key, &stored.value);
        if let Some(session) = record.lease.filter(|_| is_new) {
            *self.of_sessions.entry(session).or_default() += stored.count as usize;
        }
    }

    fn remove_member(&mut self, record: &Record) {
        let (name, id) = member_of(&record.key).expect("it is well-formed");
        let group = self.groups.get_mut(&name).expect("it has a member");
        for index in Vec::from_iter(group.members[&id].owned()) {
            group.disown(index);
        }
        group.members.remove(&id);
        if group.members.is_empty() {
            self.ungranted_bytes -= group.ungranted_bytes;
            self.groups.remove(&name);
        }
        if let Some(session) = record.lease {
            match self.count_of(session) - member(record).count as usize {
                0 => self.of_sessions.remove(&session),
                left => self.of_sessions.insert(session, left),
            };
        }
    }
}

impl Member {
    /// The indexes of its slots, in no particular order.
    pub(super) fn owned(&self) -> impl Iterator<Item = u32> {
        self.kept.iter().chain(&self.stepping_down).copied()
    }
}

impl Group {
    /// When the first and the last gathering of its members' joins end.
    pub(super) fn gathering(&self) -> (LogTime, LogTime) {
        let ends = self.members.values().map(|it| it.gather_until_ms);
        ends.fold((LogTime::MAX, 0), |(first, last), end| {
            (first.min(end), last.max(end))
        })
    }

    /// The most that one of its slots can take.
    pub(super) fn slot_bytes(&self) -> u64 {
        let sizes = self.members.values().map(|it| it.slot_bytes);
        sizes.max().unwrap_or(0)
    }

    fn refresh_all(&mut self, name: &[u8], contenders: &Contenders) {
        for index in 0..self.count {
            self.refresh(index, &slot_name(name, index), contenders);
        }
    }

    /// Reads who is at the head of a slot's election.
    fn refresh(&mut self, index: u32, election: &Bytes, contenders: &Contenders) {
        self.disown(index);
        let Some(head) = contenders.first(election) else {
            self.free.insert(index);
            return;
        };
        self.free.remove(&index);
        let id = head.waiter.key.slice(election.len() + 1..);
        if let Some(campaign) = contenders.candidates.get(head).filter(|it| it.slot)
            && let Some(member) = self.members.get_mut(&id)
        {
            match campaign.step_down_ms {
                Some(_) => self.stepping_down += u32::from(member.stepping_down.insert(index)),
                None => drop(member.kept.insert(index)),
            }
            self.owners.insert(index, id);
        }
    }

    fn disown(&mut self, index: u32) {
        let owner = self.owners.remove(&index);
        if let Some(member) = owner.and_then(|id| self.members.get_mut(&id)) {
            member.kept.remove(&index);
            self.stepping_down -= u32::from(member.stepping_down.remove(&index));
        }
    }

    fn next_step(&self) -> Option<(LogTime, Step)> {
        let mut draining = self.members.values().filter(|it| it.is_draining);
        if let Some(index) = draining.find_map(|it| it.kept.last()) {
            return Some((OVERDUE, Step::StepDown(*index)));
        }
        let (first_gathered, last_gathered) = self.gathering();
        let active = || self.members.iter().filter(|(_, it)| !it.is_draining);
        if let Some(index) = self.free.first() {
            let (id, _) = active().min_by_key(|(_, it)| (it.kept.len(), it.joined))?;
            return Some((first_gathered, Step::Grant(*index, id.clone())));
        }
        let (_, largest) = active().max_by_key(|(_, it)| (it.kept.len(), Reverse(it.joined)))?;
        // No slot is free, but other contenders may block some.
        let (count, members) = (self.owners.len(), active().count());
        let (share, remainder) = (count / members, count % members);
        let above = || active().filter(|(_, it)| it.kept.len() > share).count();
        let has_excess =
            largest.kept.len() > share + 1 || !planted!(IgnoreTheRemainder) && above() > remainder;
        let index = largest.kept.last().filter(|_| has_excess)?;
        Some((last_gathered, Step::StepDown(*index)))
    }
}
