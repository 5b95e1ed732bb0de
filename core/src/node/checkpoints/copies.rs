//! Passes a copy of the state to its receiver, no faster than that takes it.

use std::{
    collections::VecDeque,
    sync::mpsc::{SyncSender, TrySendError},
};

use crate::{checkpoint::Part, limits, machine::Machine, replica::Replica};

/// The requests of [`Handle::copy_state`](crate::node::Handle::copy_state), served one at a time.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// Receives the frozen view in progress, unless that is for a checkpoint.
    current: Option<StateCopy>,
    wanted: VecDeque<SyncSender<Part>>,
}

/// A copy in progress.
#[derive(Debug)]
struct StateCopy {
    receiver: SyncSender<Part>,
    /// The part for which the channel had no room.
    unsent: Option<Part>,
}

impl Copies {
    pub(super) fn want(&mut self, receivers: Vec<SyncSender<Part>>) {
        self.wanted.extend(receivers);
    }

    pub(super) fn is_in_progress(&self) -> bool {
        self.current.is_some()
    }

    /// Whether the channel of the copy in progress had no room for the last part.
    pub(super) fn has_unsent_part(&self) -> bool {
        self.current
            .as_ref()
            .is_some_and(|copy| copy.unsent.is_some())
    }

    /// Freezes the state for the oldest request, if there is one. The frozen view must be free.
    pub(super) fn start_next<M: Machine>(&mut self, replica: &mut Replica<M>) {
        if let Some(receiver) = self.wanted.pop_front() {
            replica.freeze();
            self.current = Some(StateCopy {
                receiver,
                unsent: None,
            });
        }
    }

    /// Ends the copy in progress without its last part.
    pub(super) fn abandon(&mut self) {
        self.current = None;
    }

    /// Sends the next part, if there is room. Ends the copy if its receiver is gone.
    pub(super) fn send_part<M: Machine>(&mut self, replica: &mut Replica<M>) {
        let Some(copy) = &mut self.current else {
            return;
        };
        let next = || replica.read_frozen_part(limits::DRAWN_PER_TURN_MAX);
        let Some(part) = copy.unsent.take().or_else(next) else {
            return;
        };
        let is_last = matches!(part, Part::Rest(_));
        match copy.receiver.try_send(part) {
            Ok(()) if !is_last => {}
            Err(TrySendError::Full(part)) => copy.unsent = Some(part),
            Ok(()) | Err(TrySendError::Disconnected(_)) => {
                replica.thaw();
                self.current = None;
            }
        }
    }
}
