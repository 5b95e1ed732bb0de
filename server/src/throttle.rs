//! Throttles checkpoint transfers to members and clients. A blocking thread reads at a limited rate
//! and aborts if the receiver stalls, since a transfer pins its checkpoint on disk and holds up
//! other receivers.

use std::{
    thread,
    time::{Duration, Instant},
};

use tokio::sync::mpsc::{self, error::TrySendError};

/// Maximum transfer rate. Leaves a third of one CPU, and of a typical disk, for lock clients.
const BYTES_PER_S: u64 = 48 << 20;
/// Polling interval while the queue is full.
const FULL_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long a receiver may stall before the transfer is aborted.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits the rate at which a blocking thread reads a checkpoint.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    read_bytes: u64,
    began: Instant,
}

impl RateLimiter {
    pub(crate) fn new() -> Self {
        Self {
            read_bytes: 0,
            began: Instant::now(),
        }
    }

    /// Blocks until this many more bytes may be sent.
    pub(crate) fn wait_for(&mut self, bytes: u64) {
        self.read_bytes += bytes;
        let due = Duration::from_micros(self.read_bytes * 1_000_000 / BYTES_PER_S);
        thread::sleep(due.saturating_sub(self.began.elapsed()));
    }
}

/// Why a transfer ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TransferError {
    /// The receiver disconnected.
    #[error("the receiver has disconnected")]
    Gone,
    /// The receiver is connected but stalled.
    #[error("the receiver has stalled")]
    Stalled,
}

/// Enqueues a message, blocking for at most `patience`. Needs no runtime, so a runtime shutdown
/// cannot block it forever.
pub(crate) fn put<T>(
    to: &mpsc::Sender<T>,
    mut message: T,
    patience: Duration,
) -> Result<(), TransferError> {
    let began = Instant::now();
    loop {
        message = match to.try_send(message) {
            Ok(()) => return Ok(()),
            Err(TrySendError::Closed(_)) => return Err(TransferError::Gone),
            Err(TrySendError::Full(_)) if began.elapsed() >= patience => {
                return Err(TransferError::Stalled);
            }
            Err(TrySendError::Full(back)) => back,
        };
        thread::sleep(FULL_POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_reader_receives_every_item() {
        let (to, mut receiver) = mpsc::channel(1);
        let puts = thread::spawn(move || (0..20).try_for_each(|n| put(&to, n, STALL_TIMEOUT)));
        let mut taken = Vec::new();
        while let Some(number) = receiver.blocking_recv() {
            taken.push(number);
            thread::sleep(2 * FULL_POLL_INTERVAL);
        }
        assert_eq!(puts.join().unwrap(), Ok(()));
        assert_eq!(taken, (0..20).collect::<Vec<_>>());
    }

    #[test]
    fn a_stalled_reader_is_distinguished_from_a_disconnected_one() {
        let (to, receiver) = mpsc::channel(1);
        let patience = 5 * FULL_POLL_INTERVAL;
        assert_eq!(put(&to, 1, patience), Ok(()));
        assert_eq!(put(&to, 2, patience), Err(TransferError::Stalled));
        drop(receiver);
        assert_eq!(put(&to, 3, STALL_TIMEOUT), Err(TransferError::Gone));
    }
}
