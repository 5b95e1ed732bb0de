//! The events of calls that delete keys. What counts is the effect: a transaction or a revocation
//! that removes several keys is recorded like the delete of a range.

use bytes::Bytes;
use conclave_proto::internal::{
    DeleteRange, Txn, command::Body, guarded_write::Write, operation::Operation,
};

use super::{State, recorded::describe_range};
use crate::{
    apply_version::HISTORY_GAPS_SINCE,
    history::{Category, Event, Subject, event, top_directory},
    ids::SessionId,
    keyspace::{Change, DeletedRange, RESERVED_PREFIX},
    limits,
    machine::Machine,
};

/// The fewest single keys whose deletion by one call is recorded. Programs delete one key at a time
/// routinely, which would flood the history. Changing it needs a new apply version.
const SEVERAL: usize = 2;
/// Deleted keys in more top directories than this get a single event, so that one call cannot evict
/// much of the history. Changing it needs a new apply version.
const DIRECTORIES_MAX: usize = 16;

impl<M: Machine> State<M> {
    /// Records the ranges that a client's write deleted, and the keys that it deleted one by one.
    pub(super) fn record_deletes(&mut self, deleted: &[DeletedRange]) {
        for range in deleted.iter().filter(|it| !it.end.is_empty()) {
            self.record(Category::Deletes, range_deleted(range));
        }
        if deleted.len() >= SEVERAL {
            let single = deleted.iter().filter(|it| it.end.is_empty());
            self.record_several(single.map(|it| &it.key).collect(), "in one transaction");
        }
    }

    /// Records the keys that were deleted with a revoked session. Its locks have their own events.
    pub(super) fn record_revoked_keys(&mut self, id: SessionId, changes: &[Change]) {
        let hex = format!("{:x}", id.0);
        let is_plain = |key: &&Bytes| {
            let last = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
            let is_lock = matches!(last.strip_prefix(hex.as_bytes()), Some([] | [b':', ..]));
            !is_lock && !key.starts_with(RESERVED_PREFIX)
        };
        let deleted = changes.iter().filter(|change| change.after.is_none());
        let keys = deleted.map(|change| &change.key).filter(is_plain);
        self.record_several(keys.collect(), &format!("by revoking the lease {hex}"));
    }

    /// Records one event for each top directory, so that it spans few keys that were not deleted.
    fn record_several(&mut self, mut keys: Vec<&Bytes>, how: &str) {
        if keys.len() < SEVERAL || self.system.apply_version < HISTORY_GAPS_SINCE {
            return;
        }
        keys.sort_unstable();
        let directories = keys.chunk_by(|a, b| top_directory(a) == top_directory(b));
        let mut groups = Vec::from_iter(directories.take(DIRECTORIES_MAX + 1));
        if groups.len() > DIRECTORIES_MAX {
            groups = vec![&keys];
        }
        for group in groups {
            let range = DeletedRange {
                key: group[0].clone(),
                end: [group[group.len() - 1], &b"\0"[..]].concat().into(),
                count: group.len(),
            };
            let deleted = Event {
                detail: how.to_owned(),
                ..range_deleted(&range)
            };
            self.record(Category::Deletes, deleted);
        }
    }
}

fn range_deleted(DeletedRange { key, end, count }: &DeletedRange) -> Event {
    // Readers need permission for the recorded range, so a cut one must contain the real one.
    let is_cut = key.len().max(end.len()) > limits::HISTORY_TEXT_BYTES_MAX;
    Event {
        end: Bytes::copy_from_slice(if is_cut { b"\0" } else { &end[..] }),
        count: *count as u64,
        ..event(Subject::Keys, &key[..], "deleted")
    }
}

/// Which keys an event deleted, as ASCII text.
pub fn describe_deleted(event: &Event) -> String {
    let first = event.name.escape_ascii();
    match &event.end[..] {
        end if event.detail.is_empty() => describe_range(&event.name, end),
        _ if event.count == 1 => format!("the key {first}"),
        [last @ .., _] if !last.is_empty() => {
            format!("among the keys from {first} to {}", last.escape_ascii())
        }
        _ => format!("among the keys from {first}"),
    }
}

/// Whether a command may delete keys, which the history may record with the client's address.
pub fn deletes_keys(body: &Body) -> bool {
    has_delete(body, &|_| true)
}

pub(super) fn has_delete(body: &Body, is_meant: &impl Fn(&DeleteRange) -> bool) -> bool {
    match body {
        Body::DeleteRange(delete) => is_meant(delete),
        Body::Txn(txn) => txn_has_delete(txn, is_meant),
        Body::GuardedWrite(guarded) => match &guarded.write {
            Some(Write::DeleteRange(delete)) => is_meant(delete),
            Some(Write::Txn(txn)) => txn_has_delete(txn, is_meant),
            Some(Write::Put(_)) | None => false,
        },
        _ => false,
    }
}

fn txn_has_delete(txn: &Txn, is_meant: &impl Fn(&DeleteRange) -> bool) -> bool {
    let mut operations = txn.success.iter().chain(&txn.failure);
    operations.any(|it| match &it.operation {
        Some(Operation::DeleteRange(delete)) => is_meant(delete),
        Some(Operation::Txn(txn)) => txn_has_delete(txn, is_meant),
        _ => false,
    })
}
