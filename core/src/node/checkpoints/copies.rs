//! Passes a copy of the state to its receiver, no faster than that takes it.

use std::sync::mpsc::{SyncSender, TrySendError};

use crate::{checkpoint::Part, disk::Disk, limits, machine::Machine, node::Node};

/// A copy in progress; see [`Handle::copy_state`](crate::node::Handle::copy_state).
#[derive(Debug)]
pub(in crate::node) struct StateCopy {
    receiver: SyncSender<Part>,
    /// The part for which the channel had no room.
    unsent: Option<Part>,
}

impl From<SyncSender<Part>> for StateCopy {
    fn from(receiver: SyncSender<Part>) -> Self {
        let unsent = None;
        Self { receiver, unsent }
    }
}

impl StateCopy {
    pub(super) fn has_room(&self) -> bool {
        self.unsent.is_none()
    }
}

impl<M: Machine + Send + 'static, D: Disk> Node<M, D> {
    /// Sends the next part, if there is room. Ends the copy if its receiver is gone.
    pub(super) fn continue_copy(&mut self) {
        let Some(copy) = &mut self.copy else {
            return;
        };
        let next = || self.replica.read_frozen_part(limits::DRAWN_PER_TURN_MAX);
        let Some(part) = copy.unsent.take().or_else(next) else {
            return;
        };
        let is_last = matches!(part, Part::Rest(_));
        match copy.receiver.try_send(part) {
            Ok(()) if !is_last => {}
            Err(TrySendError::Full(part)) => copy.unsent = Some(part),
            Ok(()) | Err(TrySendError::Disconnected(_)) => {
                self.replica.thaw();
                self.copy = None;
            }
        }
    }
}
