//! The delay between retries.

use std::time::Duration;

use tokio::time::sleep;

/// How many times a call may fail over to another server without a backoff.
const IMMEDIATE_MAX: u32 = 2;
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The backoff stays short at first, so that the client recovers quickly after a leader election.
const PAUSE_EARLY_MAX: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);
const EARLY_PAUSES: u32 = 60;

/// The backoff between the attempts of one call.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    immediate: u32,
    pauses: u32,
}

impl Backoff {
    /// Waits before the next attempt. The first few failovers are immediate.
    pub(crate) async fn pause(&mut self, moved: bool) {
        if moved && self.immediate < IMMEDIATE_MAX {
            self.immediate += 1;
            return;
        }
        // Jitter keeps the clients of a failed server from retrying in step.
        let jitter = getrandom::u32().unwrap_or(0) % 256;
        sleep(self.next_pause() * (1024 - jitter) / 1024).await;
    }

    fn next_pause(&mut self) -> Duration {
        let max = if self.pauses < EARLY_PAUSES {
            PAUSE_EARLY_MAX
        } else {
            PAUSE_MAX
        };
        let pause = PAUSE_MIN * 2_u32.pow(self.pauses.min(5));
        self.pauses += 1;
        pause.min(max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_stays_short_during_an_election_and_then_grows() {
        let mut backoff = Backoff::default();
        let early: Vec<Duration> = (0..EARLY_PAUSES).map(|_| backoff.next_pause()).collect();
        assert_eq!(early[0], PAUSE_MIN);
        assert!(early.iter().all(|pause| *pause <= PAUSE_EARLY_MAX));
        assert_eq!(backoff.next_pause(), PAUSE_MAX);
    }
}
