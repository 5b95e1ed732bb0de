//! Starts tests only while the CPUs have time for them.
//!
//! Most tests with servers wait, so many can run at once. But a few keep every core busy, and with a
//! fixed number of threads those sometimes coincide, and starve each other until timeouts expire.

use std::{
    cell::OnceCell,
    fs,
    num::NonZero,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

const SAMPLES: usize = 8;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
/// Below this, a core would often be idle.
const RUNNABLE_PER_CORE_MAX: usize = 2;

/// The admitted tests that are still running.
static RUNNING: AtomicUsize = AtomicUsize::new(0);

/// Counts as running until the test's thread ends.
struct Admitted;

impl Drop for Admitted {
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Blocks the first time that a test calls it, until the machine has room. One test per core always
/// runs, however busy other programs keep the machine.
pub(crate) fn admit() {
    thread_local!(static ADMITTED: OnceCell<Admitted> = const { OnceCell::new() });
    // A test's thread is named by its path. The threads that it starts must not wait.
    if thread::current().name().is_some_and(|it| it.contains("::")) {
        ADMITTED.with(|admitted| {
            admitted.get_or_init(wait_for_room);
        });
    }
}

fn wait_for_room() -> Admitted {
    // One at a time, so that each test sees the load of the one before it.
    static ENTRANCE: Mutex<()> = Mutex::new(());
    let _first = ENTRANCE.lock().unwrap_or_else(PoisonError::into_inner);
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    while RUNNING.load(Ordering::Relaxed) >= cores && is_busy(cores) {}
    RUNNING.fetch_add(1, Ordering::Relaxed);
    Admitted
}

fn is_busy(cores: usize) -> bool {
    let limit = cores * RUNNABLE_PER_CORE_MAX;
    let sample = |_| {
        thread::sleep(SAMPLE_INTERVAL);
        other_runnable_threads().unwrap_or(limit)
    };
    (0..SAMPLES).map(sample).sum::<usize>() >= SAMPLES * limit
}

/// The fourth field of `/proc/loadavg` is `RUNNABLE/ALL`, at this moment.
fn other_runnable_threads() -> Option<usize> {
    let load = fs::read_to_string("/proc/loadavg").ok()?;
    let (runnable, _) = load.split(' ').nth(3)?.split_once('/')?;
    runnable.parse::<usize>().ok()?.checked_sub(1)
}
