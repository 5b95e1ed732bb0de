//! The choices of apply version 8, which are frozen; see [`super::balance`] for the current ones.
//!
//! Each member had its own share, and a benched one neither got slots nor gave any up. Version 7 has
//! the same givers, since it benches nobody.

use std::cmp::Reverse;

use bytes::Bytes;

use super::index::{Group, Member};
use crate::contention::instances::{Known, is_benched};

/// The members that have a share. If all are benched, values with several members come last.
fn sharing<'a>(
    group: &'a Group,
    known: &'a Known,
) -> impl Iterator<Item = (&'a Bytes, &'a Member)> + Clone {
    let doubt = |it: &Member| {
        let is_benched = is_benched(known, it.instance);
        (
            is_benched,
            is_benched && group.of_instances[&it.instance] > 1,
        )
    };
    let least = group.staying(known).map(|(_, it)| doubt(it)).min();
    (group.staying(known)).filter(move |(_, it)| Some(doubt(it)) == least)
}

pub(super) fn receiver<'a, T: Ord>(
    group: &'a Group,
    known: &'a Known,
    owner: Option<&Bytes>,
    tie: impl Fn(&Member) -> T,
) -> Option<&'a Bytes> {
    let others = sharing(group, known).filter(|(id, _)| Some(*id) != owner);
    let found = others.min_by_key(|(_, it)| (it.kept.len(), tie(it)));
    found.map(|(id, _)| id)
}

pub(super) fn giver<'a>(group: &'a Group, known: &'a Known) -> Option<&'a Bytes> {
    let sharing = sharing(group, known);
    let (id, largest) = sharing
        .clone()
        .max_by_key(|(_, it)| (it.kept.len(), Reverse(it.joined)))?;
    // Slots that are blocked, or that benched members keep, are not there to be shared.
    let kept = sharing.map(|(_, it)| it.kept.len());
    let count = kept.clone().sum::<usize>() + group.stepping_down as usize;
    let members = kept.clone().count();
    let (share, remainder) = (count / members, count % members);
    let above = kept.filter(|kept| *kept > share).count();
    (largest.kept.len() > share + 1 || above > remainder).then_some(id)
}
