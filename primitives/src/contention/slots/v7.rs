//! The choices of apply version 7, which are frozen; see [`super::balance`] for the current ones.

use bytes::Bytes;

use super::index::{Group, Member};

pub(super) fn next_owner(group: &Group) -> Option<&Bytes> {
    let staying = group.members.iter().filter(|(_, it)| !it.is_draining);
    let found = staying.min_by_key(|(_, it)| (it.kept.len(), it.joined));
    found.map(|(id, _)| id)
}

pub(super) fn next_to_give_up(member: &Member) -> Option<u32> {
    member.kept.values().max().copied()
}
