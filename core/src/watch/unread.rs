//! Accounts for the events that a stream's reader has not consumed yet.

use std::collections::VecDeque;

use crate::{ids::Revision, keyspace::Event, limits};

/// An event's memory without its keys and values, in the node and then in its message.
const EVENT_HANDLES_BYTES: u64 = 2 * size_of::<Event>() as u64;

/// A stream's unread events. They share their keys and values with the keyspace, so those cost
/// memory only once the keyspace has let go of them.
#[derive(Debug, Default)]
pub(super) struct Unread {
    /// Oldest first.
    batches: VecDeque<Batch>,
    bytes: u64,
    owned_bytes: u64,
}

/// Consecutive events.
#[derive(Debug)]
struct Batch {
    first: Revision,
    bytes: u64,
    /// The part of `bytes` that only these events keep alive.
    owned_bytes: u64,
}

impl Unread {
    /// Their size, by [`Event::bytes`].
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The memory that they take from the buffer that all streams share.
    pub(super) fn shared_bytes(&self) -> u64 {
        self.owned_bytes.saturating_sub(limits::WATCH_OWN_BYTES)
    }

    /// Adds events whose size is `bytes`. The keyspace has let go of revisions up to `released`.
    pub(super) fn add(&mut self, events: &[Event], bytes: u64, released: Revision) {
        let first = events.first().map_or(0, |event| event.revision);
        let owned_bytes = if first <= released {
            bytes
        } else {
            bytes.min(events.len() as u64 * EVENT_HANDLES_BYTES)
        };
        self.bytes += bytes;
        self.owned_bytes += owned_bytes;
        match self.batches.back_mut() {
            // Merge small batches, to keep the queue short.
            Some(last) if last.bytes + bytes <= limits::WATCH_CONSUMED_BYTES_MAX => {
                last.first = last.first.min(first);
                last.bytes += bytes;
                last.owned_bytes += owned_bytes;
            }
            _ => self.batches.push_back(Batch {
                first,
                bytes,
                owned_bytes,
            }),
        }
    }

    /// Removes the oldest events, of this size together.
    pub(super) fn consume(&mut self, mut bytes: u64) {
        while let Some(oldest) = self.batches.front_mut() {
            let consumed = bytes.min(oldest.bytes);
            oldest.bytes -= consumed;
            let freed = oldest.owned_bytes.saturating_sub(oldest.bytes);
            oldest.owned_bytes -= freed;
            self.bytes -= consumed;
            self.owned_bytes -= freed;
            bytes -= consumed;
            if oldest.bytes > 0 {
                return;
            }
            self.batches.pop_front();
        }
    }

    /// Notes that the keyspace has let go of the revisions up to this one.
    pub(super) fn release(&mut self, released: Revision) {
        for batch in self.batches.iter_mut().filter(|it| it.first <= released) {
            self.owned_bytes += batch.bytes - batch.owned_bytes;
            batch.owned_bytes = batch.bytes;
        }
    }
}
