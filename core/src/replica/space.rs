//! Connects a replica with [the rules for space](crate::space): passes them its state, its settings
//! and the members' disks.

use conclave_proto::internal::{Marks, QueueDisk, command::Body};

use super::{Answer, AnswerBody, Failure, Replica, base::Base, payloads::Payloads};
use crate::{
    apply_version::{MAJORITY_MARKS_SINCE, MARKS_SINCE, SHARED_SPACE_SINCE},
    flow::Flow,
    machine::Machine,
    planted,
    space::{Effects, Forecast, Limits, Report, Settings, v7},
};

/// How long the status shows an early compaction: long enough for an operator to find out why
/// watchers have failed, without a past shortage staying there.
const COMPACTION_SHOWN_US: u64 = 3_600_000_000;

fn settings<M: Machine>(base: &Base<M>, payloads: &Payloads) -> Settings {
    Settings {
        quota: base.config.quota_bytes,
        counts_history: !base.config.retention.is_some_and(|it| it.yields_to_space()),
        payloads: payloads.setting(),
    }
}

fn limits<'a, M: Machine>(base: &'a Base<M>, payloads: &'a Payloads) -> Limits<'a> {
    Limits::new(
        base.state.usage(),
        settings(base, payloads),
        payloads.disks(),
    )
}

/// The ceiling, the limit for payloads and the other marks, as far as the apply version has them.
pub(super) fn stamp<M: Machine>(
    base: &Base<M>,
    payloads: &Payloads,
) -> (u64, Option<QueueDisk>, Option<Marks>) {
    let limits = limits(base, payloads);
    match base.apply_version() {
        version @ MARKS_SINCE.. => {
            let marks = Marks {
                of_majority: limits
                    .majority_marks()
                    .filter(|_| version >= MAJORITY_MARKS_SINCE),
                ..limits.marks()
            };
            (limits.ceiling(), limits.queue_disk(), Some(marks))
        }
        SHARED_SPACE_SINCE => {
            let ceiling = v7::ceiling(&base.state.view(), settings(base, payloads));
            (ceiling, limits.queue_disk(), None)
        }
        _ => (0, None, None),
    }
}

pub(super) fn report<M: Machine>(base: &Base<M>, payloads: &Payloads) -> Report {
    limits(base, payloads).report()
}

/// The effects of the use of space.
pub(super) fn effects<M: Machine>(base: &Base<M>, payloads: &Payloads) -> Effects {
    let limits = limits(base, payloads);
    let now = limits.restrictions();
    let compaction = base.early_compaction.as_ref();
    let compaction = compaction.filter(|it| base.now.boot_us < it.at_us + COMPACTION_SHOWN_US);
    Effects {
        discards_for: limits.discards_for(&now),
        now,
        compaction: compaction.cloned(),
    }
}

/// Commands that a disk has no room for.
impl<M: Machine> Replica<M> {
    /// Drops from a command of this flow what the disks are [expected to reject](Forecast). Returns
    /// whether it has changed.
    pub fn trim(&self, flow: Flow, body: &mut Body) -> bool {
        matches!(flow, Flow::Queue(_))
            && !planted!(LogRejectedBodies)
            && self.trim_for(self.forecast(), body)
    }

    /// The response to a command that the window has rejected. Clients retry after an overload, which
    /// is in vain if the disks are the cause. `None` if the command was cut down to a few bytes
    /// instead, and must start now, so that applying rejects it unless it is a repetition.
    pub fn reject(&self, flow: Flow, body: &mut Body) -> Option<Result<Answer<M>, Failure>> {
        // Below the marks, a log without room is about to be shortened, so a retry will succeed.
        let limits = limits(&self.base, &self.payloads);
        let lacks_space = match flow {
            _ if planted!(CallAFullDiskAnOverload) => false,
            Flow::Queue(_) => {
                let forecast = Forecast::for_rejected(&limits);
                if self.trim_for(forecast, body) {
                    return None;
                }
                // A put with a request ID is not rejected for lack of space, since it may have
                // succeeded before.
                forecast.is_some() && !has_request_id::<M>(body)
            }
            Flow::Keys => limits.disks_reject_keys(),
            Flow::Report(_) | Flow::OnJob(_) | Flow::Other => false,
        };
        let response = lacks_space.then(|| self.base.answer_now(AnswerBody::NoSpace));
        Some(response.ok_or(Failure::Overloaded))
    }

    fn trim_for(&self, forecast: Option<Forecast>, body: &mut Body) -> bool {
        let (Some(forecast), Body::Machine(command)) = (forecast, body) else {
            return false;
        };
        let state = &self.base.state;
        let trimmed = state.machine().trim(state.view(), command, &forecast);
        trimmed.map(|it| *command = it).is_some()
    }

    /// `None` while the disks have room.
    pub(super) fn forecast(&self) -> Option<Forecast> {
        Forecast::of(&limits(&self.base, &self.payloads))
    }
}

fn has_request_id<M: Machine>(body: &Body) -> bool {
    let Body::Machine(bytes) = body else {
        return false;
    };
    M::decode(bytes.clone()).is_some_and(|it| M::request(&it).is_some_and(|(_, id)| id.number != 0))
}
