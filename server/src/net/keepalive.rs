//! Decides when to send an idle client an HTTP/2 ping, and when to close its connection.
//!
//! hyper sends the pings, but its timeout ignores window updates and unread socket data, so it
//! would disconnect slow readers. Here, as in etcd, any received byte counts as activity.

use std::{io, pin::Pin, task::Context, time::Duration};

use tokio::time::{self, Instant, Sleep};

use crate::config::keepalive::Keepalive;

impl Keepalive {
    /// Idle time before a client is pinged.
    pub(crate) fn ping_after(self) -> Option<Duration> {
        let is_on = !self.interval.is_zero() && !self.timeout.is_zero();
        is_on.then_some(self.interval)
    }

    /// The watchdog for one connection; `None` if keepalive is off.
    pub(crate) fn watch(self) -> Option<IdleTimer> {
        let ping_after = self.ping_after()?;
        Some(IdleTimer::new(ping_after.saturating_add(self.timeout)))
    }
}

/// Checks per idle timeout. Checking periodically avoids resetting a timer on every read, and
/// closes a connection at most 1/n of the timeout late.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// A connection's idle timer. It may fire up to a quarter of the timeout late, so that a request
/// only needs to set a flag instead of reading the clock.
#[derive(Debug)]
pub(crate) struct IdleTimer {
    look_every: Duration,
    timer: Pin<Box<Sleep>>,
    /// Whether the timer will wake the connection's task.
    is_set: bool,
    /// Whether data has arrived since the last check.
    is_broken: bool,
    /// Consecutive checks without activity.
    looks: u32,
}

impl IdleTimer {
    fn new(limit: Duration) -> Self {
        let look_every = limit / CHECKS_PER_TIMEOUT;
        Self {
            look_every,
            timer: Box::pin(time::sleep(look_every)),
            is_set: false,
            is_broken: false,
            looks: 0,
        }
    }

    /// Records activity.
    pub(crate) fn broken(&mut self) {
        self.is_broken = true;
    }

    /// Called when there is nothing to read. Fails if the idle timeout has expired.
    pub(crate) fn check_timeout(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.is_set && !self.timer.is_elapsed() {
            return Ok(());
        }
        while self.timer.as_mut().poll(context).is_ready() {
            self.looks = if std::mem::take(&mut self.is_broken) {
                0
            } else {
                self.looks + 1
            };
            if self.looks == CHECKS_PER_TIMEOUT {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let next = Instant::now() + self.look_every;
            self.timer.as_mut().reset(next);
        }
        self.is_set = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keepalive_interval_or_timeout_of_zero_disables_pings() {
        let never = Duration::ZERO;
        let all = Keepalive::default();
        assert!(all.ping_after().is_some());
        assert_eq!(
            Keepalive {
                interval: never,
                ..all
            }
            .ping_after(),
            None
        );
        assert_eq!(
            Keepalive {
                timeout: never,
                ..all
            }
            .ping_after(),
            None
        );
    }
}
