//! Logs a write of the log that hangs. The event loop then blocks on purpose, so that another member
//! takes over, and cannot say why itself.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

/// How often the thread checks the write in progress. Far above a healthy sync, so that only a hang
/// is logged, and an idle member rarely wakes.
const STEP: Duration = Duration::from_secs(1);
/// Steps are counted instead of time, so that a pause of the whole process does not count.
const HANGS_AFTER_STEPS: u32 = 2;

/// Watches one write at a time. Its thread ends once all clones are dropped.
#[derive(Clone, Debug)]
pub(crate) struct Watchdog {
    /// Counts the beginnings and ends of writes, so it is odd during one.
    edges: Arc<AtomicU64>,
}

impl Watchdog {
    pub(crate) fn start() -> Self {
        let edges = Arc::default();
        let watched = Arc::downgrade(&edges);
        let thread = thread::Builder::new().name("conclave-watchdog".to_owned());
        // Without the thread, only the log line is missing.
        thread.spawn(move || watch(&watched)).ok();
        Self { edges }
    }

    pub(crate) fn during<T>(&self, write: impl FnOnce() -> T) -> T {
        self.edges.fetch_add(1, Ordering::Relaxed);
        let result = write();
        self.edges.fetch_add(1, Ordering::Relaxed);
        result
    }
}

fn watch(edges: &Weak<AtomicU64>) {
    let (mut before, mut steps) = (0, 0);
    while let Some(now) = edges.upgrade().map(|it| it.load(Ordering::Relaxed)) {
        steps = if now == before && now % 2 == 1 {
            steps + 1
        } else {
            0
        };
        if steps == HANGS_AFTER_STEPS {
            tracing::warn!("a write of the log hangs; this member serves nothing until it ends");
        }
        before = now;
        thread::sleep(STEP);
    }
}
