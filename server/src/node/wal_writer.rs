//! The thread that writes the log while the event loop continues.

use std::{
    io,
    sync::{
        Arc,
        mpsc::{self, Receiver, Sender, TryRecvError},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use conclave_core::{
    disk::FileDisk,
    limits,
    node::{Save, Saved},
};
use tokio::sync::Notify;

use crate::{
    metrics::Metrics,
    node::{pauses::Pauses, watchdog::Watchdog},
};

const SAVE_OVERLAP_MAX: Duration = Duration::from_micros(limits::TURNS_DURING_SAVE_US);
/// A sync that takes this long may count towards a slow disk.
const SLOW_SYNC: Duration = Duration::from_micros(limits::SLOW_SYNC_US);

const LIVES: &str = "the log writer thread outlives its sender";

/// A handle to the writer thread. Dropping it waits for the save in progress.
#[derive(Debug)]
pub(crate) struct WalWriter {
    /// `None` tells the thread to exit.
    to: Option<Sender<Save<FileDisk>>>,
    from: Receiver<Saved<FileDisk>>,
    /// When the save in progress began.
    since: Option<Instant>,
    thread: Option<JoinHandle<()>>,
}

impl WalWriter {
    /// Starts the thread. It notifies `done` after each save.
    pub(crate) fn start(done: Arc<Notify>, timer: SyncTimer) -> io::Result<Self> {
        let (to, saves) = mpsc::channel::<Save<FileDisk>>();
        let (saved, from) = mpsc::channel();
        let save_all = move || {
            for save in saves {
                // An error means that the `WalWriter` was dropped.
                saved.send(timer.run(save)).ok();
                done.notify_one();
            }
        };
        let thread = thread::Builder::new().name("conclave-log".to_owned());
        Ok(Self {
            to: Some(to),
            from,
            since: None,
            thread: Some(thread.spawn(save_all)?),
        })
    }

    /// Starts a save. No other save may be in progress.
    pub(crate) fn save(&mut self, save: Save<FileDisk>) {
        self.since = Some(Instant::now());
        let to = self.to.as_ref().expect("the log writer is not stopping");
        assert!(to.send(save).is_ok(), "{LIVES}");
    }

    /// Returns the result of a finished save. Blocks once the save has exceeded [`SAVE_OVERLAP_MAX`].
    pub(crate) fn saved(&mut self) -> Option<Saved<FileDisk>> {
        let is_late = self.since?.elapsed() > SAVE_OVERLAP_MAX;
        let saved = if is_late {
            Some(self.from.recv().expect(LIVES))
        } else {
            match self.from.try_recv() {
                Err(TryRecvError::Disconnected) => panic!("{LIVES}"),
                saved => saved.ok(),
            }
        };
        self.since = self.since.filter(|_| saved.is_none());
        saved
    }
}

/// Measures the time that the disk takes for saves. Each thread that runs saves has a clone.
#[derive(Clone, Debug)]
pub(crate) struct SyncTimer {
    metrics: Arc<Metrics>,
    pauses: Pauses,
    watchdog: Watchdog,
}

impl SyncTimer {
    pub(crate) fn new(metrics: Arc<Metrics>, watchdog: Watchdog) -> Self {
        Self {
            metrics,
            pauses: Pauses::default(),
            watchdog,
        }
    }

    /// Runs a save on this thread and records its duration, without the pauses of the process.
    pub(crate) fn run(&self, save: Save<FileDisk>) -> Saved<FileDisk> {
        if save.is_empty() {
            return self.watchdog.during(|| save.run());
        }
        let began = Instant::now();
        let before = self.pauses.total();
        let saved = self.watchdog.during(|| save.run());
        let paused = self.pauses.total().saturating_sub(before);
        let took = began.elapsed();
        self.metrics.syncs.observe(took.saturating_sub(paused));
        if took >= SLOW_SYNC {
            self.pauses.measure();
        }
        if paused >= SLOW_SYNC {
            self.pauses.warn(paused);
        }
        saved.without(paused)
    }
}

impl Drop for WalWriter {
    fn drop(&mut self) {
        self.to = None;
        if let Some(thread) = self.thread.take() {
            // The thread panics only if the log does, which has already been reported.
            thread.join().ok();
        }
    }
}
