//! Checks that keys stop at their mark, and only there, by the projected size before and after an entry.

use conclave_proto::internal::{Command, Entry, command::Body};

use crate::checkers::{Verdict, isolation};

/// More than any command of a client of keys adds.
const ADDED_BYTES_MAX: u64 = 16 << 10;

/// Within the entry, one command may free what another has added.
pub(super) fn may_stop_keys(entry: &Entry, [before, after]: [u64; 2]) -> bool {
    let between = ADDED_BYTES_MAX * entry.commands.len().saturating_sub(1) as u64;
    mark_of(entry).is_some_and(|mark| before.max(after) + between > mark)
}

/// Judges only entries with one large put, whose growth no timer explains.
pub(super) fn check_keys(entry: &Entry, [before, after]: [u64; 2]) -> Verdict {
    let [
        Command {
            body: Some(Body::Put(put)),
            ..
        },
    ] = &entry.commands[..]
    else {
        return Ok(());
    };
    let bytes = put.value.len() as u64;
    let has_grown = bytes > ADDED_BYTES_MAX / 4 && after >= before + bytes;
    if has_grown && mark_of(entry).is_some_and(|mark| after > mark + ADDED_BYTES_MAX) {
        isolation::keys_beyond_their_mark(after)
    } else {
        Ok(())
    }
}

fn mark_of(entry: &Entry) -> Option<u64> {
    let stamp = entry.stamp?;
    Some(match stamp.marks?.keys_bytes {
        0 => stamp.quota_bytes,
        lowered => lowered,
    })
}
