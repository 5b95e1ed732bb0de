//! Makes a member whose disk hangs fall silent, and says why in the log.
//!
//! While a write of the log hangs, the event loop blocks on purpose, so that another member takes
//! over. Clients must move too, and etcd's learn that they should only from unanswered HTTP/2 pings.
//! Suppose that `etcdctl watch` is connected to such a member. If an I/O thread went on answering
//! its pings, it would wait there for as long as the disk hangs, and see no event.
//!
//! So once a write has lasted two to three seconds, the watchdog logs that, and the I/O threads
//! block too. They go on when the write ends, or when the server begins to shut down. The event loop
//! has been blocked since before that, so a wrong guess costs only what it does without I/O threads:
//! a delay, and the connections of clients that ping.

use std::{
    io,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak},
    thread,
    time::Duration,
};

use tokio::sync::watch;

/// How often the thread checks the writes in progress. Far above a healthy sync, so that only a hang
/// counts, and an idle member rarely wakes.
const STEP: Duration = Duration::from_secs(1);
/// A write hangs when this many steps have found it in progress. Steps are counted instead of time,
/// so that a pause of the whole process does not count.
const HANGS_AT_STEP: u32 = 3;

/// Watches the writes that block the event loop. Its thread ends once all clones are dropped.
#[derive(Clone, Debug)]
pub(crate) struct Watchdog(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    writes: Mutex<Writes>,
    /// Tells the I/O threads that a write hangs.
    hung: watch::Sender<()>,
    /// Wakes the I/O threads that have blocked.
    resumed: Condvar,
}

#[derive(Debug, Default)]
struct Writes {
    in_progress: u32,
    /// The steps that have found a write in progress since the last one ended.
    steps: u32,
    is_shutting_down: bool,
}

impl Writes {
    fn hang(&self) -> bool {
        self.steps >= HANGS_AT_STEP
    }
}

impl Watchdog {
    pub(crate) fn start() -> io::Result<Self> {
        let shared = Arc::default();
        let watched = Arc::downgrade(&shared);
        let thread = thread::Builder::new().name("conclave-watchdog".to_owned());
        thread.spawn(move || watch(&watched))?;
        Ok(Self(shared))
    }

    /// Runs a write.
    pub(crate) fn during<T>(&self, write: impl FnOnce() -> T) -> T {
        self.0.writes().in_progress += 1;
        let result = write();
        let mut writes = self.0.writes();
        if writes.hang() {
            self.0.resumed.notify_all();
        }
        writes.in_progress -= 1;
        writes.steps = 0;
        result
    }

    /// Blocks the thread that polls it whenever a write hangs, and never resolves. Other tasks on
    /// that thread are then at an `await`, and so hold no mutex.
    pub(crate) async fn block_during_hangs(self) {
        let mut hung = self.0.hung.subscribe();
        loop {
            self.0.block_while_hung();
            // Cannot fail, since `self` owns the sender.
            hung.changed().await.ok();
        }
    }

    /// Lets the I/O threads run from now on, so that they can close their connections and end.
    pub(crate) fn shut_down(&self) {
        self.0.writes().is_shutting_down = true;
        self.0.resumed.notify_all();
    }
}

impl Shared {
    fn writes(&self) -> MutexGuard<'_, Writes> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn block_while_hung(&self) {
        let must_block = |writes: &mut Writes| writes.hang() && !writes.is_shutting_down;
        drop(self.resumed.wait_while(self.writes(), must_block));
    }

    /// Returns whether this step has found that a write hangs.
    fn step(&self) -> bool {
        let mut writes = self.writes();
        writes.steps += u32::from(writes.in_progress > 0);
        writes.steps == HANGS_AT_STEP
    }
}

fn watch(shared: &Weak<Shared>) {
    loop {
        thread::sleep(STEP);
        let Some(shared) = shared.upgrade() else {
            return;
        };
        if shared.step() {
            // Announce the hang before logging the warning, which may go to the same disk.
            shared.hung.send_replace(());
            tracing::warn!("a write of the log hangs; this member serves nothing until it ends");
        }
    }
}
