//! Connects a replica with [the rules for space](crate::space): passes them its state, its settings
//! and the members' disks, and chooses those of the apply version in force.

use conclave_proto::internal::{Marks, QueueDisk};

use super::{base::Base, payloads::Payloads};
use crate::{
    apply_version::{MAJORITY_MARKS_SINCE, MARKS_SINCE, SHARED_SPACE_SINCE},
    machine::Machine,
    space::{Effects, Forecast, Limits, Report, Settings, v7},
};

/// How long the status shows an early compaction.
const COMPACTION_SHOWN_US: u64 = 3_600_000_000;

fn settings<M: Machine>(base: &Base<M>, payloads: &Payloads) -> Settings {
    Settings {
        quota: base.config.quota_bytes,
        counts_history: !(base.config.retention).is_some_and(|it| it.yields_to_space()),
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
    match base.apply_version() {
        version @ MARKS_SINCE.. => {
            let limits = limits(base, payloads);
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
            (ceiling, payloads.queue_disk_v7(), None)
        }
        _ => (0, None, None),
    }
}

pub(super) fn report<M: Machine>(base: &Base<M>, payloads: &Payloads) -> Report {
    match base.apply_version() {
        MARKS_SINCE.. => limits(base, payloads).report(),
        _ => v7::report(
            base.state.usage(),
            settings(base, payloads),
            payloads.queue_disk_v7(),
        ),
    }
}

/// `None` while the disks have room, or if members would store a job without its body.
pub(super) fn forecast<M: Machine>(base: &Base<M>, payloads: &Payloads) -> Option<Forecast> {
    let is_log_exhausted = payloads.rates().jobs.is_exhausted;
    match base.apply_version() {
        MARKS_SINCE.. => Forecast::of(&limits(base, payloads), is_log_exhausted),
        SHARED_SPACE_SINCE => Forecast::of_v7(report(base, payloads).payloads, is_log_exhausted),
        _ => None,
    }
}

/// The effects of the use of space in this [`report`].
pub(super) fn effects<M: Machine>(base: &Base<M>, payloads: &Payloads, report: &Report) -> Effects {
    let mut current = limits(base, payloads).restrictions(payloads.rates());
    let (now, after_upgrade) = match base.apply_version() {
        // A new cluster has yet to agree on a version.
        0 => (Vec::new(), Vec::new()),
        MARKS_SINCE.. => (current, Vec::new()),
        _ => {
            let now = v7::restrictions(report, base.state.system().is_out_of_space());
            current.retain(|(stopped, _)| now.iter().all(|(before, _)| before < stopped));
            (now, current)
        }
    };
    let compaction = base.early_compaction.as_ref();
    let compaction = compaction.filter(|it| base.now.boot_us < it.at_us + COMPACTION_SHOWN_US);
    Effects {
        now,
        after_upgrade,
        compaction: compaction.cloned(),
    }
}
