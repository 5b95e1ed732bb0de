//! Decides when a silent client is sent an HTTP/2 ping, and when its connection is closed.
//!
//! hyper sends the pings, but its own timeout does not fit. It ignores window updates and bytes
//! that still wait in a socket, so it would close the connection of a client that reads slowly.
//! Here every byte that arrives is a sign of life, as in etcd.

use std::{io, pin::Pin, task::Context, time::Duration};

use tokio::time::{self, Instant, Sleep};

use crate::config::keepalive::Keepalive;

impl Keepalive {
    /// How long a client may be silent before it is sent a ping.
    pub(crate) fn ping_after(self) -> Option<Duration> {
        let is_on = !self.interval.is_zero() && !self.timeout.is_zero();
        is_on.then_some(self.interval)
    }

    /// The watchdog for one connection; `None` if keepalive is off.
    pub(crate) fn watch(self) -> Option<Silence> {
        let ping_after = self.ping_after()?;
        Some(Silence::new(ping_after.saturating_add(self.timeout)))
    }
}

/// How often a connection is checked within the longest silence that is allowed.
const LOOKS: u32 = 4;

/// Measures how long nothing has arrived on a connection. A silent connection is closed up to a
/// quarter of the limit late. In return, a request only sets a flag and does not read the clock.
#[derive(Debug)]
pub(crate) struct Silence {
    look_every: Duration,
    timer: Pin<Box<Sleep>>,
    /// Whether the timer will wake the connection's task.
    is_set: bool,
    /// Whether something has arrived since the last check.
    is_broken: bool,
    /// How many checks in a row found that nothing had arrived.
    looks: u32,
}

impl Silence {
    fn new(limit: Duration) -> Self {
        let look_every = limit / LOOKS;
        Self {
            look_every,
            timer: Box::pin(time::sleep(look_every)),
            is_set: false,
            is_broken: false,
            looks: 0,
        }
    }

    /// Notes that something has arrived.
    pub(crate) fn broken(&mut self) {
        self.is_broken = true;
    }

    /// Notes that there is nothing to read now. Fails if the silence has lasted too long.
    pub(crate) fn goes_on(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.is_set && !self.timer.is_elapsed() {
            return Ok(());
        }
        while self.timer.as_mut().poll(context).is_ready() {
            self.looks = match std::mem::take(&mut self.is_broken) {
                true => 0,
                false => self.looks + 1,
            };
            if self.looks == LOOKS {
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
