//! The client's only clock. It is monotonic and keeps running during suspend, so a laptop that
//! wakes up knows that its sessions have expired.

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
    let nanoseconds = u64::try_from(time.tv_nsec).expect("the nanoseconds are not negative");
    seconds * 1_000_000 + nanoseconds / 1_000
}

/// Microseconds since the first call. On Windows, `Instant` includes sleep and hibernation.
#[cfg(not(unix))]
pub(crate) fn now() -> Micros {
    use std::{sync::LazyLock, time::Instant};

    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_micros().try_into().unwrap_or(u64::MAX)
}

/// How often waiters check this clock for a lost session. Tokio's timers stop during suspend.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
