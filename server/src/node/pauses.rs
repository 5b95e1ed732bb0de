//! Measures for how long the whole process does not run, as under a CPU limit. A sync that spans
//! such a pause looks slow, although the disk is not.
//!
//! A thread sleeps in short steps and adds up how much it oversleeps. It runs only after a slow sync,
//! so a healthy member pays nothing.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    thread,
    time::{Duration, Instant},
};

/// The thread's step. Oversleeping by up to one step is ignored, so at most two steps of a pause
/// are missed. That is a fifth of `limits::SLOW_SYNC_US`.
const STEP: Duration = Duration::from_millis(5);
/// How long the thread runs after a slow sync. It must exceed the minute for which the replica
/// remembers one.
const MEASURE_FOR: Duration = Duration::from_secs(90);
/// How often the warning is repeated. A throttled process is paused many times per second.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The pauses of this process. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pauses(Arc<Mutex<Ledger>>);

#[derive(Debug, Default)]
struct Ledger {
    /// The pauses before the thread's current step.
    total: Duration,
    /// When that step began, and when the thread exits; `None` if it does not run.
    running: Option<(Instant, Instant)>,
    warned_at: Option<Instant>,
}

impl Ledger {
    /// Includes a pause that has just ended, since the thread may be the last to resume.
    fn total_at(&self, now: Instant) -> Duration {
        let late = |(began, _): (Instant, Instant)| now.saturating_duration_since(began + STEP);
        let pause = self.running.map(late).filter(|late| *late > STEP);
        self.total + pause.unwrap_or_default()
    }
}

impl Pauses {
    /// The sum of all pauses that were measured.
    pub(crate) fn total(&self) -> Duration {
        locked(&self.0).total_at(Instant::now())
    }

    /// Tells the operator of a long pause, unless that was done recently.
    pub(crate) fn warn(&self, paused: Duration) {
        let mut ledger = locked(&self.0);
        if ledger.warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            ledger.warned_at = Some(Instant::now());
            drop(ledger);
            let paused_ms = paused.as_millis();
            tracing::warn!(
                paused_ms,
                "this process gets too little CPU time; check its CPU limit"
            );
        }
    }

    /// Measures pauses from now on, for a while.
    pub(crate) fn measure(&self) {
        let mut ledger = locked(&self.0);
        let now = Instant::now();
        if let Some((_, until)) = &mut ledger.running {
            *until = now + MEASURE_FOR;
            return;
        }
        let shared = Arc::downgrade(&self.0);
        let thread = thread::Builder::new().name("conclave-pauses".to_owned());
        // If the thread cannot start, pauses count as the disk's time.
        if thread.spawn(move || while step(&shared) {}).is_ok() {
            ledger.running = Some((now, now + MEASURE_FOR));
        }
    }
}

/// Returns whether to go on.
fn step(ledger: &Weak<Mutex<Ledger>>) -> bool {
    thread::sleep(STEP);
    let Some(ledger) = ledger.upgrade() else {
        return false;
    };
    let mut ledger = locked(&ledger);
    let now = Instant::now();
    ledger.total = ledger.total_at(now);
    let until = ledger
        .running
        .map(|(_, until)| until)
        .filter(|it| now < *it);
    ledger.running = until.map(|until| (now, until));
    until.is_some()
}

fn locked(ledger: &Mutex<Ledger>) -> MutexGuard<'_, Ledger> {
    // Ignore poisoning: nothing panics in the middle of an update.
    ledger.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_before_the_thread_has_resumed_but_jitter_does_not() {
        let began = Instant::now();
        let ledger = Ledger {
            total: 100 * STEP,
            running: Some((began, began + MEASURE_FOR)),
            warned_at: None,
        };
        assert_eq!(ledger.total_at(began + 2 * STEP), 100 * STEP);
        assert_eq!(ledger.total_at(began + 18 * STEP), 117 * STEP);
    }
}
