//! The index of slots: their members and owners, and the next step towards an even spread.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use bytes::Bytes;
use conclave_core::{
    ids::{LogTime, Revision, SessionId},
    keyspace::{KeyRange, Record},
    machine::Changes,
    records::Records,
};
use memchr::memrchr;

use super::{MEMBERS, member, member_of, slot_bytes, slot_name, steps::Step};
use crate::{
    contention::{
        Contenders,
        counts::decrement,
        instances::{INSTANCES, InstanceId, Role, instance_of},
        ticket::Ticket,
        timer_queue::TimerQueue,
    },
    primitive::writes_under,
};

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Slots {
    pub(super) pools: BTreeMap<Bytes, Pool>,
    pub(crate) steps: TimerQueue<Step>,
    /// The sum of the counts of each session's members.
    of_sessions: BTreeMap<SessionId, usize>,
    /// What granting all free slots may add to the state.
    pub(super) ungranted_bytes: u64,
}

/// The slots of one name, and the members that share them. A slot that is neither free nor owned
/// has some other contender.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Pool {
    pub(super) count: u32,
    /// By ID; never empty.
    pub(super) members: BTreeMap<Bytes, Member>,
    /// How many of them each instance has.
    pub(super) of_instances: BTreeMap<InstanceId, usize>,
    /// The member's ID and the token of each owned slot.
    pub(super) owners: BTreeMap<u32, (Bytes, Revision)>,
    /// How many of the owned slots are stepping down, so that a list need not visit the members.
    pub(super) stepping_down: u32,
    pub(super) free: BTreeSet<u32>,
    /// Its part of [`Slots::ungranted_bytes`].
    ungranted_bytes: u64,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Member {
    pub(crate) session: SessionId,
    pub(crate) instance: InstanceId,
    pub(super) joined: Revision,
    pub(crate) is_draining: bool,
    pub(super) stepping_down: BTreeSet<u32>,
    /// Its other slots, by token.
    pub(super) kept: BTreeMap<Revision, u32>,
    pub(super) promised: Vec<u32>,
    pub(super) gather_until_ms: LogTime,
    pub(super) shares_by_instance: bool,
    slot_bytes: u64,
}

/// A slot that a member owns.
#[derive(Clone, Copy)]
pub(crate) struct Slot<'a> {
    pub(crate) name: &'a Bytes,
    pub(crate) index: u32,
    pub(super) pool: &'a Pool,
    pub(super) owner: &'a Bytes,
}

impl Slot<'_> {
    pub(crate) fn member(&self) -> &Member {
        &self.pool.members[self.owner]
    }
}

impl Contenders {
    /// Whether this head of a queue is the owner of a slot.
    pub(crate) fn is_owned_slot(&self, head: &Ticket) -> bool {
        self.candidates.get(head).is_some_and(|it| it.slot)
    }

    /// Applies the changes to members, and to the elections of these slots. The queues and the
    /// instances must be up to date.
    #[inline]
    pub(crate) fn update_slots(&mut self, changes: &Changes, elections: &[Bytes]) {
        if !elections.is_empty() || writes_under(changes, [MEMBERS, INSTANCES]) {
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
        for (name, pool) in &mut slots.pools {
            pool.refresh_all(name, contenders);
        }
        for name in Vec::from_iter(slots.pools.keys().cloned()) {
            slots.plan(&name, contenders);
        }
        slots
    }

    pub(super) fn pool(&self, name: &[u8]) -> Option<&Pool> {
        self.pools.get(name)
    }

    /// How many slots a session's members could own.
    pub(super) fn count_of(&self, session: SessionId) -> usize {
        self.of_sessions.get(&session).copied().unwrap_or(0)
    }

    /// The sessions of an instance's members that are not about to leave.
    pub(crate) fn sessions_of(
        &self,
        name: &[u8],
        id: InstanceId,
    ) -> impl Iterator<Item = SessionId> {
        let members = self
            .pool(name)
            .into_iter()
            .flat_map(move |it| it.of_instance(id));
        members.filter(|it| !it.is_draining).map(|it| it.session)
    }

    /// Whether this election is a slot.
    #[inline]
    pub(crate) fn contains(&self, election: &Bytes) -> bool {
        !self.pools.is_empty() && self.locate(election).is_some()
    }

    /// The slot that this election is, if it has an owner.
    pub(crate) fn owned(&self, election: &Bytes) -> Option<Slot<'_>> {
        let (name, index) = self.locate(election)?;
        let (name, pool) = self.pools.get_key_value(&name)?;
        let (owner, _) = pool.owners.get(&index)?;
        Some(Slot {
            name,
            index,
            pool,
            owner,
        })
    }

    fn locate(&self, election: &Bytes) -> Option<(Bytes, u32)> {
        let slash = memrchr(b'/', election)?;
        let (name, pool) = self.pools.get_key_value(&election[..slash])?;
        let index = str::from_utf8(&election[slash + 1..]).ok()?.parse().ok()?;
        // Each index has one spelling.
        (index < pool.count && slot_name(name, index) == election).then(|| (name.clone(), index))
    }

    #[cold]
    fn updated(mut self, changes: &Changes, elections: &[Bytes], contenders: &Contenders) -> Self {
        let mut changed = BTreeSet::new();
        for change in &changes.records {
            let Some((name, _)) = member_of(&change.key) else {
                changed.extend(instance_of(&change.key).map(|(name, _)| name));
                continue;
            };
            let is_first = !self.pools.contains_key(&name);
            match (&change.before, &change.after) {
                (before, Some(record)) => self.put_member(record, before.is_none()),
                (Some(record), None) => self.remove_member(record),
                (None, None) => {}
            }
            if let Some(pool) = self.pools.get_mut(&name).filter(|_| is_first) {
                pool.refresh_all(&name, contenders);
            }
            changed.insert(name);
        }
        for election in elections {
            if let Some((name, index)) = self.locate(election)
                && let Some(pool) = self.pools.get_mut(&name)
            {
                pool.refresh(index, election, contenders);
                changed.insert(name);
            }
        }
        for name in changed {
            self.plan(&name, contenders);
        }
        self
    }

    fn plan(&mut self, name: &Bytes, contenders: &Contenders) {
        let next = self.pools.get_mut(name).and_then(|pool| {
            let bytes = pool.free.len() as u64 * pool.slot_bytes();
            self.ungranted_bytes -= mem::replace(&mut pool.ungranted_bytes, bytes);
            self.ungranted_bytes += bytes;
            pool.next_step(contenders.instances.of(name))
        });
        self.steps.set(name, next);
    }

    fn put_member(&mut self, record: &Record, is_new: bool) {
        let (name, id) = member_of(&record.key).expect("it is well-formed");
        let stored = member(record);
        let pool = self.pools.entry(name).or_default();
        pool.count = stored.count;
        let member = pool.members.entry(id).or_insert_with(|| Member {
            session: record.lease.unwrap_or(SessionId::NONE),
            instance: Role::Member.instance(&stored.value),
            joined: record.create_revision,
            is_draining: false,
            stepping_down: BTreeSet::new(),
            kept: BTreeMap::new(),
            promised: Vec::new(),
            gather_until_ms: stored.gather_until_ms,
            shares_by_instance: false,
            slot_bytes: slot_bytes(&record.key, &stored.value),
        });
        (member.is_draining, member.promised) = (stored.draining, stored.promised);
        member.shares_by_instance = stored.shares_by_instance;
        if let Some(session) = record.lease.filter(|_| is_new) {
            *pool.of_instances.entry(member.instance).or_default() += 1;
            *self.of_sessions.entry(session).or_default() += stored.count as usize;
        }
    }

    fn remove_member(&mut self, record: &Record) {
        let (name, id) = member_of(&record.key).expect("it is well-formed");
        let pool = self.pools.get_mut(&name).expect("it has a member");
        for index in Vec::from_iter(pool.members[&id].owned()) {
            pool.disown(index);
        }
        decrement(&mut pool.of_instances, pool.members[&id].instance);
        pool.members.remove(&id);
        if pool.members.is_empty() {
            self.ungranted_bytes -= pool.ungranted_bytes;
            self.pools.remove(&name);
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
        self.kept.values().chain(&self.stepping_down).copied()
    }
}

impl Pool {
    /// When the first and the last gathering of its members' joins end.
    pub(super) fn gathering(&self) -> (LogTime, LogTime) {
        let ends = self.members.values().map(|it| it.gather_until_ms);
        ends.fold((LogTime::MAX, 0), |(first, last), end| {
            (first.min(end), last.max(end))
        })
    }

    pub(super) fn of_instance(&self, id: InstanceId) -> impl Iterator<Item = &Member> {
        self.members.values().filter(move |it| it.instance == id)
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
                None => drop(member.kept.insert(head.waiter.revision, index)),
            }
            self.owners.insert(index, (id, head.waiter.revision));
        }
    }

    fn disown(&mut self, index: u32) {
        if let Some((id, token)) = self.owners.remove(&index)
            && let Some(member) = self.members.get_mut(&id)
        {
            member.kept.remove(&token);
            self.stepping_down -= u32::from(member.stepping_down.remove(&index));
        }
    }
}
