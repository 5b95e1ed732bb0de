//! Limits the calls that may wait for long, and have a stream or connection of their own.
//!
//! Such a call takes far more memory in this member than its waiter counts towards the quota.
//! Calls on a channel are much smaller, and are not counted.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use crate::methods::Method;

/// An upper bound on the memory of a call.
const CALL_BYTES: u64 = 16 << 10;
/// The calls may take this and one quota.
const BASE_BYTES: u64 = 64 << 20;
/// The memory formula's term for a connection covers this many more.
const PER_CONNECTION: u64 = 8;
/// Each kind of call gets 1/n of the limit, even if the others have taken all of it.
const PARTS_FLOOR: u64 = 16;

#[derive(Debug)]
pub(crate) struct WaitingCalls {
    limit: u64,
    /// Waits for results, which only the workers can end.
    producers: Count,
    workers: Count,
    others: Count,
    connections: Count,
    /// Whether a rejection has been logged since there was last plenty of room.
    is_logged: AtomicBool,
}

#[derive(Debug, Default)]
struct Count(Arc<AtomicU64>);

/// A call or connection, which counts until this is dropped.
#[derive(Debug)]
pub(crate) struct Counted(Arc<AtomicU64>);

impl WaitingCalls {
    pub(crate) fn new(quota_bytes: u64) -> Self {
        Self {
            limit: BASE_BYTES.saturating_add(quota_bytes) / CALL_BYTES,
            producers: Count::default(),
            workers: Count::default(),
            others: Count::default(),
            connections: Count::default(),
            is_logged: AtomicBool::new(false),
        }
    }

    /// Raises the limit while a connection is open.
    pub(crate) fn connect(&self) -> Counted {
        self.connections.add()
    }

    /// Admits a call that may wait, unless there are too many. Each thread may exceed that by one.
    pub(crate) fn admit(&self, method: Method) -> Option<Counted> {
        let kind = match method {
            Method::QueueWait => &self.producers,
            Method::QueueTake | Method::QueueWaitClaim | Method::QueueWaitClaims => &self.workers,
            _ => &self.others,
        };
        let open = self.producers.get() + self.workers.get() + self.others.get();
        let limit = self.limit + PER_CONNECTION * self.connections.get();
        if open < limit / 2 {
            self.is_logged.store(false, Ordering::Relaxed);
        }
        if open < limit || kind.get() < self.limit / PARTS_FLOOR {
            return Some(kind.add());
        }
        if !self.is_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                method = method.label(),
                limit,
                "rejecting calls because too many are waiting: spread the clients over the members, or raise the quota"
            );
        }
        None
    }
}

impl Count {
    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn add(&self) -> Counted {
        self.0.fetch_add(1, Ordering::Relaxed);
        Counted(Arc::clone(&self.0))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use conclave_core::limits;

    use super::*;

    fn admit_all(calls: &WaitingCalls, method: Method) -> Vec<Counted> {
        iter::from_fn(|| calls.admit(method)).collect()
    }

    #[test]
    fn workers_and_locks_keep_their_floor_after_connections_have_closed() {
        let calls = WaitingCalls::new(64 << 20);
        let connections = Vec::from_iter((0..1_000).map(|_| calls.connect()));
        let waits = admit_all(&calls, Method::QueueWait);
        assert_eq!(waits.len(), 8_192 + 8_000);
        drop(connections);
        let takes = admit_all(&calls, Method::QueueTake);
        assert_eq!(takes.len(), 512);
        assert_eq!(admit_all(&calls, Method::V3Lock).len(), 512);
        drop((waits, takes));
        assert_eq!(admit_all(&calls, Method::LockAcquire).len(), 8_192);
    }

    #[test]
    fn the_default_quota_admits_as_many_calls_as_the_replica() {
        let calls = WaitingCalls::new(limits::QUOTA_BYTES_DEFAULT);
        assert!(admit_all(&calls, Method::V3Lock).len() >= limits::PENDING_COMMANDS_MAX);
    }
}
