//! Limits the calls that may wait for long, and have a stream or connection of their own.
//!
//! Such a call takes far more memory in this member than its waiter counts towards the quota.
//! Calls on a channel are much smaller, and are not counted.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use conclave_core::{allowance::Allowance, replica::Failure};

use crate::methods::{Method, Waiter};

/// An upper bound on the memory of a call.
const CALL_BYTES: u64 = 16 << 10;
/// Further calls that each connection allows. The memory formula's term for a connection covers
/// them.
const PER_CONNECTION: u64 = 8;
/// Each kind of call gets 1/n of the limit, even if the others have taken all of it. A crowd that
/// waits for results thus cannot shut out the workers that produce them.
const FLOOR_DIVISOR: u64 = 16;

#[derive(Debug)]
pub(crate) struct WaitingCalls {
    limit: u64,
    contenders: Count,
    workers: Count,
    producers: Count,
    connections: Count,
    rejections: AtomicU64,
    /// Whether a rejection has been logged since there was last plenty of room.
    is_logged: AtomicBool,
}

#[derive(Debug, Default)]
struct Count(Arc<AtomicU64>);

/// Keeps a call or connection counted until the guard is dropped.
#[derive(Debug)]
pub(crate) struct CountGuard(Arc<AtomicU64>);

impl WaitingCalls {
    pub(crate) fn new(allowance: Allowance) -> Self {
        Self {
            limit: allowance.waiting_calls_bytes() / CALL_BYTES,
            contenders: Count::default(),
            workers: Count::default(),
            producers: Count::default(),
            connections: Count::default(),
            rejections: AtomicU64::new(0),
            is_logged: AtomicBool::new(false),
        }
    }

    /// Raises the limit while a connection is open.
    pub(crate) fn count_connection(&self) -> CountGuard {
        self.connections.add()
    }

    /// The calls that have been rejected since the start.
    pub(crate) fn rejections(&self) -> u64 {
        self.rejections.load(Ordering::Relaxed)
    }

    /// Counts a call if it may wait. Fails if there are too many, which each thread may exceed by one.
    pub(crate) fn admit(&self, method: Method) -> Result<Option<CountGuard>, Failure> {
        let kind = match method.waiter() {
            None => return Ok(None),
            Some(Waiter::Contender) => &self.contenders,
            Some(Waiter::Worker) => &self.workers,
            Some(Waiter::Producer) => &self.producers,
        };
        let open = self.contenders.get() + self.workers.get() + self.producers.get();
        let limit = self.limit + PER_CONNECTION * self.connections.get();
        if open < limit / 2 {
            self.is_logged.store(false, Ordering::Relaxed);
        }
        if open < limit || kind.get() < self.limit / FLOOR_DIVISOR {
            return Ok(Some(kind.add()));
        }
        self.rejections.fetch_add(1, Ordering::Relaxed);
        if !self.is_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                method = method.label(),
                limit,
                "rejecting calls because too many are waiting: spread the clients over the members, or raise the quota"
            );
        }
        Err(Failure::Overloaded)
    }
}

impl Count {
    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn add(&self) -> CountGuard {
        self.0.fetch_add(1, Ordering::Relaxed);
        CountGuard(Arc::clone(&self.0))
    }
}

impl Drop for CountGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use conclave_core::limits;

    use super::*;

    fn admit_all(calls: &WaitingCalls, method: Method) -> Vec<CountGuard> {
        iter::from_fn(|| calls.admit(method).ok()?).collect()
    }

    #[test]
    fn workers_and_locks_keep_their_floor_after_connections_have_closed() {
        let calls = WaitingCalls::new(Allowance::new(64 << 20, 0));
        let connections = Vec::from_iter((0..1_000).map(|_| calls.count_connection()));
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
        let calls = WaitingCalls::new(Allowance::default());
        assert!(admit_all(&calls, Method::V3Lock).len() >= limits::PENDING_COMMANDS_MAX);
    }
}
