//! Lists of slots and their members.

use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use conclave_core::{
    auth::{Denied, Permit},
    ids::SessionId,
    limits,
    machine::View,
    page,
};

use super::{index::Pool, member, record_key, slot_name};
use crate::{
    contention::{
        Bench, Contenders,
        instances::{Known, is_drained, is_penalized},
        listing::listed,
        rules::live,
    },
    name::owner_of,
    permissions::read_keys,
    primitive::Read,
};

/// How many blocked slots a response lists, and how many drained values without a member. That is
/// enough for a diagnosis, and keeps each list to about half a MiB.
const EXCEPTIONS_MAX: usize = 256;
/// A blocking key is truncated to this length, since an ordinary key can be as large as a request.
/// It leaves room for the longest name and as much again.
const BLOCKING_KEY_BYTES_MAX: usize = 2_048;

/// Asks for the slots of one name with their members, or for a page of names without them.
#[derive(Clone, Debug, Default)]
pub struct Query {
    /// Only this name.
    pub name: Option<String>,
    /// Without `name`: list the names after this one.
    pub after: String,
    /// Without `name`: the page size. 0 means the maximum, `limits::LIST_LOCKS_MAX`.
    pub limit: usize,
}

/// The response to a [`Query`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The slots that have members, sorted by name.
    pub slots: Vec<Summary>,
    /// For a query with a name: the members, in the order in which they joined.
    pub members: Vec<Member>,
    /// The `after` for the next page, if there may be one.
    pub next: Option<String>,
    /// How many names were examined and omitted.
    pub skipped: usize,
    /// For a query with a name: the first slots that no member can get.
    pub blocked: Vec<Blocked>,
    /// For a query with a name: the first drained values that have no member.
    pub drained_absent: Vec<Bytes>,
    /// For a query without a name: how many instances of all slots and elections are penalized.
    pub benched_instances: usize,
}

/// A slot whose election begins with another key than a member's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// The slot.
    pub index: u32,
    /// The start of that key.
    pub key: Bytes,
    /// The time left, if it is a lock-delay.
    pub delay_left_ms: Option<u64>,
}

/// The slots of one name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Their name.
    pub name: String,
    /// How many there are.
    pub count: u32,
    /// How many a member owns, including those that are stepping down.
    pub owned: u32,
    /// How many are stepping down.
    pub stepping_down: u32,
    /// The number of members.
    pub members: u32,
    /// How many of them are penalized.
    pub benched: u32,
}

/// A member in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its session.
    pub session: SessionId,
    /// The display name of that session.
    pub session_name: String,
    /// The owner inside the session.
    pub owner: String,
    /// The value that it joined with.
    pub value: Bytes,
    /// The indexes of its slots, ascending.
    pub slots: Vec<u32>,
    /// Those of them that it has been asked to give up.
    pub stepping_down: Vec<u32>,
    /// Whether it is about to leave.
    pub is_draining: bool,
    /// While it lasts, new slots go to others first.
    pub bench: Bench,
    /// Whether an operator has drained its value.
    pub is_drained: bool,
}

impl Read<Query> for Contenders {
    type Result = Page;

    fn permits_query(&self, permit: &Permit<'_>, _: View<'_>, query: &Query) -> Result<(), Denied> {
        // A list omits what the caller may not read.
        query.name.iter().try_for_each(|it| read_keys(permit, it))
    }

    fn query(&self, view: View<'_>, Query { name, after, limit }: Query) -> Page {
        let pools = &self.slots.pools;
        let summary = |(name, pool): (&Bytes, _)| summary(name, pool, self.instances.of(name));
        if let Some(name) = name {
            let known = self.instances.of(name.as_bytes());
            let found = pools.get_key_value(name.as_bytes());
            return found.map_or_else(Page::default, |(name, pool)| Page {
                slots: vec![summary((name, pool))],
                members: members(view, name, pool, known),
                blocked: blocked(self, view, name, pool),
                drained_absent: drained_absent(pool, known),
                ..Page::default()
            });
        }
        let limit = match limit {
            0 => limits::LIST_LOCKS_MAX,
            limit => limit.min(limits::LIST_LOCKS_MAX),
        };
        let later = pools.range((Excluded(Bytes::from(after)), Unbounded));
        let page = page::Page::read(later, limit, |(name, _)| {
            read_keys(&view.reader, &String::from_utf8_lossy(name)).is_ok()
        });
        Page {
            slots: page.shown.into_iter().map(summary).collect(),
            next: page.next.map(|last| summary(last).name),
            skipped: page.skipped,
            benched_instances: self.instances.penalized,
            ..Page::default()
        }
    }

    fn work(page: &Page) -> usize {
        let indexes: usize = page.members.iter().map(|it| it.slots.len()).sum();
        (page.slots.len() + page.members.len() + page.blocked.len()) * limits::READ_STEPS_LISTED
            + indexes / 4
            + page.skipped
    }
}

fn blocked(contenders: &Contenders, view: View<'_>, name: &[u8], pool: &Pool) -> Vec<Blocked> {
    let is_blocked = |index: &u32| !pool.owners.contains_key(index) && !pool.free.contains(index);
    let blocked = (0..pool.count).filter(is_blocked).filter_map(|index| {
        let first = listed(
            contenders,
            view,
            contenders.first(&slot_name(name, index))?,
            0,
        );
        Some(Blocked {
            index,
            key: first
                .key
                .slice(..first.key.len().min(BLOCKING_KEY_BYTES_MAX)),
            delay_left_ms: first.delay_left_ms,
        })
    });
    blocked.take(EXCEPTIONS_MAX).collect()
}

fn drained_absent(pool: &Pool, known: &Known) -> Vec<Bytes> {
    let drained = known.iter().filter(|(_, it)| !it.drained.is_empty());
    let absent = drained.filter(|(id, _)| pool.of_instance(**id).next().is_none());
    Vec::from_iter(
        absent
            .take(EXCEPTIONS_MAX)
            .map(|(_, it)| it.drained.clone()),
    )
}

fn summary(name: &[u8], pool: &Pool, known: &Known) -> Summary {
    // Most names have no records, and then their members need no visit.
    let members = pool.members.values().take_while(|_| !known.is_empty());
    Summary {
        benched: members
            .filter(|it| is_penalized(known, it.instance))
            .count() as u32,
        name: String::from_utf8_lossy(name).into_owned(),
        count: pool.count,
        owned: pool.owners.len() as u32,
        stepping_down: pool.stepping_down,
        members: pool.members.len() as u32,
    }
}

fn members(view: View<'_>, name: &[u8], pool: &Pool, known: &Known) -> Vec<Member> {
    let mut members = Vec::from_iter(&pool.members);
    members.sort_by_key(|(_, it)| it.joined);
    let members = members.into_iter().map(|(id, indexed)| {
        let record = live(view.records.get(&record_key(name, id)));
        let session = indexed.session;
        let session_name = view.sessions.get(session).map(|it| it.name.clone());
        let mut slots = Vec::from_iter(indexed.owned());
        slots.sort_unstable();
        Member {
            session,
            session_name: session_name.unwrap_or_default(),
            owner: owner_of(id),
            value: member(record).value,
            slots,
            stepping_down: indexed.stepping_down.iter().copied().collect(),
            is_draining: indexed.is_draining,
            bench: Bench::of(known, indexed.instance, view.now),
            is_drained: is_drained(known, indexed.instance),
        }
    });
    members.collect()
}
