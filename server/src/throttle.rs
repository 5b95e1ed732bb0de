//! Sends checkpoints to members and clients. A blocking thread reads them at a limited rate, and
//! gives up if the receiver takes nothing for too long. The checkpoint stays on disk meanwhile, and
//! further receivers wait for their turn.

use std::{
    thread,
    time::{Duration, Instant},
};

use tokio::sync::mpsc::{self, error::TrySendError};

/// The most bytes of a checkpoint that are sent in a second. This leaves a third of one processor,
/// and of a usual disk, to clients that wait for locks.
const BYTES_PER_S: u64 = 48 << 20;
/// How often a full queue is checked for room.
const ROOM_AFTER: Duration = Duration::from_millis(2);
/// How long a receiver may take nothing before the sender gives up.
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

/// Why sending ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Untaken {
    /// The receiver or its connection has gone.
    #[error("nobody receives it any more")]
    Gone,
    /// The receiver is connected but took nothing for too long.
    #[error("it is not received any more")]
    Stalled,
}

/// Puts a message into a queue. Blocks while the queue is full, but no longer than `patience`. This
/// works without a running runtime, so a runtime that shuts down cannot block it for ever.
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
