//! The choices of apply version 8, which are frozen; see [`super::balance`] for the current ones.
//!
//! Each member had its own share, and a penalized one neither got slots nor gave any up. Version 7
//! has the same givers, since it penalizes nobody.

use std::cmp::Reverse;

use bytes::Bytes;

use super::index::{Member, Pool};
use crate::contention::instances::{Known, is_penalized};

/// The members that have a share. If all are penalized, values with several members come last.
fn sharing<'a>(
    pool: &'a Pool,
    known: &'a Known,
) -> impl Iterator<Item = (&'a Bytes, &'a Member)> + Clone {
    let doubt = |it: &Member| {
        let is_penalized = is_penalized(known, it.instance);
        (
            is_penalized,
            is_penalized && pool.of_instances[&it.instance] > 1,
        )
    };
    let least = pool.staying(known).map(|(_, it)| doubt(it)).min();
    pool.staying(known)
        .filter(move |(_, it)| Some(doubt(it)) == least)
}

pub(super) fn receiver<'a, T: Ord>(
    pool: &'a Pool,
    known: &'a Known,
    owner: Option<&Bytes>,
    tie: impl Fn(&Member) -> T,
) -> Option<&'a Bytes> {
    let others = sharing(pool, known).filter(|(id, _)| Some(*id) != owner);
    let found = others.min_by_key(|(_, it)| (it.kept.len(), tie(it)));
    found.map(|(id, _)| id)
}

pub(super) fn giver<'a>(pool: &'a Pool, known: &'a Known) -> Option<&'a Bytes> {
    let sharing = sharing(pool, known);
    let (id, largest) = sharing
        .clone()
        .max_by_key(|(_, it)| (it.kept.len(), Reverse(it.joined)))?;
    // Slots that are blocked, or that penalized members keep, are not there to be shared.
    let kept = sharing.map(|(_, it)| it.kept.len());
    let count = kept.clone().sum::<usize>() + pool.stepping_down as usize;
    let members = kept.clone().count();
    let (share, remainder) = (count / members, count % members);
    let above = kept.filter(|kept| *kept > share).count();
    (largest.kept.len() > share + 1 || above > remainder).then_some(id)
}
