//! The choices of apply version 7, which are frozen; see [`super::balance`] for the current ones.

use bytes::Bytes;

use super::index::{Member, Pool};

pub(super) fn next_owner(pool: &Pool) -> Option<&Bytes> {
    let staying = pool.members.iter().filter(|(_, it)| !it.is_draining);
    let found = staying.min_by_key(|(_, it)| (it.kept.len(), it.joined));
    found.map(|(id, _)| id)
}

pub(super) fn next_to_give_up(member: &Member) -> Option<u32> {
    member.kept.values().max().copied()
}
