//! Rate limits, priority and backpressure for the blocking threads that produce snapshots and
//! checkpoint transfers. They abort if the receiver stalls, since they hold up other receivers.

use std::{
    io, panic, thread,
    time::{Duration, Instant},
};

use tokio::sync::mpsc::{self, error::TrySendError};

/// Against busy threads, background work gets about a tenth of a CPU: it yields, but still ends.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 10;
/// Polling interval while the queue is full. Short, since the transfer idles once the queue has
/// drained.
const FULL_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long a receiver may stall before the transfer is aborted. Starting over is expensive, so it
/// tolerates a long pause, but other receivers wait meanwhile.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits the rate at which a blocking thread sends data.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    /// 0 for no limit.
    bytes_per_second: u64,
    /// When the bytes sent so far are paid for.
    due: Instant,
}

impl RateLimiter {
    /// Time spent elsewhere permits a burst, up to this long at the limit. That makes up for reads
    /// and oversleeping, without saturating the link after a long pause.
    const BURST: Duration = Duration::from_millis(100);
    /// A longer pause, for a huge record, would make the receiver time out. Later calls make up for it.
    const PAUSE_MAX: Duration = Duration::from_secs(3);

    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second,
            due: Instant::now(),
        }
    }

    /// Blocks until this many more bytes may be sent.
    pub(crate) fn wait_for(&mut self, bytes: usize) {
        let Some(nanos) = (bytes as u64 * 1_000_000_000).checked_div(self.bytes_per_second) else {
            return;
        };
        let now = Instant::now();
        let earliest = now.checked_sub(Self::BURST).unwrap_or(now);
        self.due = self.due.max(earliest) + Duration::from_nanos(nanos);
        thread::sleep(self.due.saturating_duration_since(now).min(Self::PAUSE_MAX));
    }
}

/// Runs `work` at a low CPU priority, and waits for it. It gets a thread of its own, since a
/// priority cannot be raised again. Only Linux has priorities per thread.
pub(crate) fn at_low_priority<T: Send>(
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let lowered = || {
        // Ignore a failure: if a sandbox forbids lowering the priority, the work is still worth doing.
        #[cfg(target_os = "linux")]
        rustix::process::nice(NICENESS).ok();
        work()
    };
    thread::scope(|scope| {
        let builder = thread::Builder::new().name("conclave-export".to_owned());
        let result = builder.spawn_scoped(scope, lowered)?.join();
        result.unwrap_or_else(|panic| panic::resume_unwind(panic))
    })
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

/// Enqueues a message, blocking for at most `timeout`. Needs no runtime, so a runtime shutdown
/// cannot block it forever.
pub(crate) fn put<T>(
    to: &mpsc::Sender<T>,
    mut message: T,
    timeout: Duration,
) -> Result<(), TransferError> {
    let began = Instant::now();
    loop {
        message = match to.try_send(message) {
            Ok(()) => return Ok(()),
            Err(TrySendError::Closed(_)) => return Err(TransferError::Gone),
            Err(TrySendError::Full(_)) if began.elapsed() >= timeout => {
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
    #[cfg(target_os = "linux")]
    fn only_the_background_work_loses_priority() {
        let niceness = || rustix::process::getpriority_process(None).map_err(io::Error::from);
        let before = niceness().unwrap();
        assert_eq!(
            at_low_priority(niceness).unwrap(),
            (before + NICENESS).min(19)
        );
        assert_eq!(niceness().unwrap(), before);
    }

    #[test]
    fn a_stalled_reader_is_distinguished_from_a_disconnected_one() {
        let (to, receiver) = mpsc::channel(1);
        let timeout = 5 * FULL_POLL_INTERVAL;
        assert_eq!(put(&to, 1, timeout), Ok(()));
        assert_eq!(put(&to, 2, timeout), Err(TransferError::Stalled));
        drop(receiver);
        assert_eq!(put(&to, 3, STALL_TIMEOUT), Err(TransferError::Gone));
    }
}
