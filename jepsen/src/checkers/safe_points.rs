//! Checks that a safe point never goes back, never passes a pin, a hold or an open transaction,
//! and needs no space to advance.

use std::collections::BTreeMap;

use conclave_proto::internal::safe_point_command::Command;

use super::{Verdict, broken};

const NAME: &str = "safe_points";

/// One name, as its commands' responses describe it, in log order.
#[derive(Debug, Default)]
pub(crate) struct SafePoint {
    /// `None` until the name exists.
    at: Option<u64>,
    pins: BTreeMap<i64, u64>,
    /// Each hold's timestamp, and the log time until which it lasts.
    holds: BTreeMap<String, (u64, u64)>,
}

impl SafePoint {
    /// Forgets what no longer binds at this log time.
    pub(crate) fn retain(&mut self, now_ms: u64, is_alive: impl Fn(i64) -> bool) {
        self.pins.retain(|session, _| is_alive(*session));
        self.holds.retain(|_, (_, until_ms)| *until_ms >= now_ms);
    }

    pub(crate) fn released(&mut self, id: &str) {
        self.holds.remove(id);
    }

    /// A command has responded with a timestamp.
    pub(crate) fn placed(
        &mut self,
        session: i64,
        command: &Command,
        at: u64,
        now_ms: u64,
    ) -> Verdict {
        let safe = self.at.get_or_insert(0);
        match command {
            Command::Advance(_) if at < *safe => {
                return broken(
                    NAME,
                    format!("the safe point went back from {safe} to {at}"),
                );
            }
            Command::Advance(_) => *safe = at,
            Command::Hold(hold) => {
                _ = self
                    .holds
                    .insert(hold.id.clone(), (hold.at, now_ms + hold.ttl_ms))
            }
            _ => _ = self.pins.insert(session, at),
        }
        let holds = self.holds.values().map(|(at, _)| at);
        match self.pins.values().chain(holds).min() {
            Some(oldest) => self.covers(*oldest),
            None => Ok(()),
        }
    }

    /// A command was rejected for lack of space.
    pub(crate) fn lacked_space(&self, session: i64, command: &Command) -> Verdict {
        let is_new = match command {
            Command::Advance(_) => self.at.is_none(),
            Command::Hold(hold) => !self.holds.contains_key(&hold.id),
            Command::Release(_) => false,
            Command::StartPin(_) | Command::MovePin(_) => !self.pins.contains_key(&session),
        };
        if is_new {
            Ok(())
        } else {
            broken(NAME, format!("{command:?} adds nothing, but got NO_SPACE"))
        }
    }

    /// A transaction of this session reads at `start`, which is valid while its pin lasts.
    pub(crate) fn read(&self, session: i64, start: u64) -> Verdict {
        if self.pins.contains_key(&session) {
            self.covers(start)
        } else {
            Ok(())
        }
    }

    fn covers(&self, timestamp: u64) -> Verdict {
        if self.at.unwrap_or(0) <= timestamp {
            Ok(())
        } else {
            broken(
                NAME,
                format!("the safe point has passed {timestamp}: {self:?}"),
            )
        }
    }
}
