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
const ROOM_AFTER: Duration = Duration::from_millis(2);
/// How long a receiver may stall before the transfer is aborted.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(30);

/// Limits the rate at which a blocking thread reads a checkpoint.
#[derive(Debug)]
pub(crate) struct Pace {
    read_bytes: u64,
    began: Instant,
}

impl Pace {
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
pub(crate) enum Untaken {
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
) -> Result<(), Untaken> {
    let began = Instant::now();
    loop {
        message = match to.try_send(message) {
            Ok(()) => return Ok(()),
            Err(TrySendError::Closed(_)) => return Err(Untaken::Gone),
            Err(TrySendError::Full(_)) if began.elapsed() >= patience => {
                return Err(Untaken::Stalled);
            }
            Err(TrySendError::Full(back)) => back,
        };
        thread::sleep(ROOM_AFTER);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_reader_receives_every_item() {
        let (to, mut receiver) = mpsc::channel(1);
        let puts = thread::spawn(move || (0..20).try_for_each(|n| put(&to, n, STALLED_AFTER)));
        let mut taken = Vec::new();
        while let Some(number) = receiver.blocking_recv() {
            taken.push(number);
            thread::sleep(2 * ROOM_AFTER);
        }
        assert_eq!(puts.join().unwrap(), Ok(()));
        assert_eq!(taken, (0..20).collect::<Vec<_>>());
    }

    #[test]
    fn a_stalled_reader_is_distinguished_from_a_disconnected_one() {
        let (to, receiver) = mpsc::channel(1);
        let patience = 5 * ROOM_AFTER;
        assert_eq!(put(&to, 1, patience), Ok(()));
        assert_eq!(put(&to, 2, patience), Err(Untaken::Stalled));
        drop(receiver);
        assert_eq!(put(&to, 3, STALLED_AFTER), Err(Untaken::Gone));
    }
}
