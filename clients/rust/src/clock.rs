//! The client's only clock: elapsed time that never jumps, and that continues while the machine is
//! suspended. So a laptop that wakes up knows that its sessions are gone.

use std::time::Duration;

use crate::session_state::Micros;

/// Microseconds since boot.
#[cfg(unix)]
pub(crate) fn now() -> Micros {
    use rustix::time::{ClockId, clock_gettime};

    #[cfg(any(target_os = "linux", target_os = "android"))]
    let time = clock_gettime(ClockId::Boottime);
    // On macOS this clock includes sleep, unlike the one behind `Instant`.
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let time = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(time.tv_sec).expect("the time since boot is not negative");
    let nanoseconds = u64::try_from(time.tv_nsec).expect("a part of a second is not negative");
    seconds * 1_000_000 + nanoseconds / 1_000
}

/// Microseconds since the first call. On Windows, `Instant` includes sleep and hibernation.
#[cfg(not(unix))]
pub(crate) fn now() -> Micros {
    use std::{sync::LazyLock, time::Instant};

    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_micros().try_into().unwrap_or(u64::MAX)
}

/// How often waiting tasks check this clock for the loss of a session. Tokio's timers are not
/// enough, since they stop while the machine is suspended.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
