//! What the fuzz targets share: caps on time and memory, and seeds from the project's tests.

pub mod checkpoints;
pub mod seeds;

use std::{
    alloc::System,
    sync::{Mutex, Once},
    thread,
    time::Duration,
};

use cap::Cap;
use rustix::time::{ClockId, clock_gettime};

#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);
/// The CPU time of the process by which the current input must have ended.
static DEADLINE: Mutex<Duration> = Mutex::new(Duration::MAX);

/// Separates the parts of an input, such as its files. With a length before each part, a mutation
/// that inserts a byte would destroy all later parts.
const SEPARATOR: &[u8] = b"\xf7~|~";

/// What one input may cost, including the target's own checks.
#[derive(Clone, Copy, Debug)]
pub struct Caps {
    /// CPU time, which a busy machine does not stretch. An input that waits for ever is left to
    /// libFuzzer's `-timeout`.
    pub time: Duration,
    /// The growth of the heap.
    pub bytes: usize,
}

impl Caps {
    /// Far above what an input of 128 KiB needs, if the work is proportional to its size.
    /// Instrumented code is 20 to 100 times slower than that of a release.
    pub const DEFAULT: Self = Self {
        time: Duration::from_secs(5),
        bytes: 64 << 20,
    };

    /// Runs `work`, and ends the process if it exceeds a cap.
    pub fn enforce(self, work: impl FnOnce()) {
        static WATCHDOG: Once = Once::new();
        WATCHDOG.call_once(|| drop(thread::spawn(watch_deadline)));
        *DEADLINE.lock().unwrap() = cpu_time() + self.time;
        ALLOCATOR
            .set_limit(ALLOCATOR.allocated() + self.bytes)
            .unwrap();
        work();
        *DEADLINE.lock().unwrap() = Duration::MAX;
    }
}

fn watch_deadline() {
    loop {
        thread::sleep(Duration::from_millis(500));
        assert!(
            cpu_time() <= *DEADLINE.lock().unwrap(),
            "the input has exceeded its CPU time"
        );
    }
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).expect("it is not negative")
}

/// Defines a target from a function that returns its seeds, one that checks an input, and
/// optionally its [`Caps`].
#[macro_export]
macro_rules! target {
    ($seeds:expr, $check:expr) => {
        $crate::target!($seeds, $check, $crate::Caps::DEFAULT);
    };
    ($seeds:expr, $check:expr, $caps:expr) => {
        libfuzzer_sys::fuzz_target!(init: $crate::seeds::write($seeds), |input: &[u8]| {
            $caps.enforce(|| $check(input));
        });
    };
}

/// Makes one input of several parts.
pub fn join(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    Vec::from_iter(parts.into_iter().map(|it| it.as_ref().to_vec())).join(SEPARATOR)
}

/// The parts of an input, of which there is at least one.
pub fn split(input: &[u8]) -> Vec<&[u8]> {
    let (mut parts, mut start) = (Vec::new(), 0);
    for at in memchr::memmem::find_iter(input, SEPARATOR) {
        parts.push(&input[start..at]);
        start = at + SEPARATOR.len();
    }
    parts.push(&input[start..]);
    parts
}

/// Replaces a little-endian checksum with the right one. One that begins with two zero bytes stays,
/// so that the fuzzer can still produce damage.
pub fn repair(stored: &mut [u8], checksum: u64) {
    if stored[..2] != [0, 0] {
        stored[..8].copy_from_slice(&checksum.to_le_bytes());
    }
}
