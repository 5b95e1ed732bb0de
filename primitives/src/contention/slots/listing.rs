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

use super::{index::Group, member, record_key};
use crate::{
    contention::{Contenders, rules::live},
    name::owner_of,
    permissions::read_keys,
    primitive::Read,
};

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
#[non_exhaustive]
pub struct Page {
    /// The slots that have members, sorted by name.
    pub slots: Vec<Summary>,
    /// For a query with a name: the members, in the order in which they joined.
    pub members: Vec<Member>,
    /// The `after` for the next page, if there may be one.
    pub next: Option<String>,
    /// How many names were examined and omitted.
    pub skipped: usize,
}

/// The slots of one name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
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
}

/// A member in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
}

impl Read<Query> for Contenders {
    type Result = Page;

    fn permits_query(&self, permit: &Permit<'_>, _: View<'_>, query: &Query) -> Result<(), Denied> {
        // A list omits what the caller may not read.
        query.name.iter().try_for_each(|it| read_keys(permit, it))
    }

    fn query(&self, view: View<'_>, Query { name, after, limit }: Query) -> Page {
        let groups = &self.slots.groups;
        if let Some(name) = name {
            let found = groups.get_key_value(name.as_bytes());
            return found.map_or_else(Page::default, |(name, group)| Page {
                slots: vec![summary((name, group))],
                members: members(view, name, group),
                ..Page::default()
            });
        }
        let limit = match limit {
            0 => limits::LIST_LOCKS_MAX,
            limit => limit.min(limits::LIST_LOCKS_MAX),
        };
        let later = groups.range((Excluded(Bytes::from(after)), Unbounded));
        let page = page::Page::read(later, limit, |(name, _)| {
            read_keys(&view.reader, &String::from_utf8_lossy(name)).is_ok()
        });
        Page {
            slots: page.shown.into_iter().map(summary).collect(),
            members: Vec::new(),
            next: page.next.map(|last| summary(last).name),
            skipped: page.skipped,
        }
    }

    fn work(page: &Page) -> usize {
        let indexes: usize = page.members.iter().map(|it| it.slots.len()).sum();
        (page.slots.len() + page.members.len()) * limits::READ_STEPS_LISTED
            + indexes / 4
            + page.skipped
    }
}

fn summary((name, group): (&Bytes, &Group)) -> Summary {
    Summary {
        name: String::from_utf8_lossy(name).into_owned(),
        count: group.count,
        owned: group.owners.len() as u32,
        stepping_down: group.stepping_down,
        members: group.members.len() as u32,
    }
}

fn members(view: View<'_>, name: &[u8], group: &Group) -> Vec<Member> {
    let mut members = Vec::from_iter(&group.members);
    members.sort_by_key(|(_, it)| it.joined);
    let members = members.into_iter().map(|(id, indexed)| {
        let record = live(view.records.get(&record_key(name, id)));
        let session = record.lease.unwrap_or(SessionId::NONE);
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
        }
    });
    members.collect()
}
