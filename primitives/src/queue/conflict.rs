//! Settings and job options that exclude each other, or that do not fit the jobs which exist.

use conclave_core::limits::JOB_AWAITED_MAX;
use conclave_proto::internal::{NewJob, Queue};

use super::Rejection;
use crate::{
    described::{Described, Kind},
    name::validate_name,
};

/// Stored responses hold a conflict as `Full` of a name that no queue can have:
/// this prefix, the conflict's index in [`ALL`], a slash and the subject.
const PREFIX: &str = "_conclave/conflict/";

/// Why an ordering command is rejected; see [`Rejection::Conflict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Conflict {
    #[error("a queue that halts on dead jobs cannot have a maximum time for waiting or dead jobs")]
    HaltWithExpiry,
    #[error("a queue that halts on dead jobs cannot have a group concurrency above 1")]
    HaltWithConcurrency,
    #[error("a job that waits for a batch cannot have a group")]
    AfterWithGroup,
    #[error("a job in a batch cannot have a unique key")]
    BatchWithKey,
    #[error("replacing a job needs its unique key")]
    ReplaceWithoutKey,
    #[error("a job that replaces another cannot wait for a batch")]
    ReplaceWithAfter,
    #[error("a job can wait for at most {JOB_AWAITED_MAX} batches")]
    TooManyBatches,
    #[error("a scheduled job cannot join or wait for a batch")]
    ScheduledBatch,
    #[error("a job cannot wait for its own batch")]
    OwnBatch,
    #[error(
        "jobs could wait for each other: this job's batch is awaited, and it waits for a batch \
         that has held jobs; enqueue earlier stages first"
    )]
    Cycle,
    #[error("a queue that halts on dead jobs cannot be unordered")]
    HaltWithUnordered,
    #[error("a job that runs even if a batch has failed must wait for a batch")]
    EvenIfFailedWithoutAfter,
    #[error(
        "it is dead and has this unique key, so the new job would never run; redrive or cancel it, \
         or put the new job with `replace`"
    )]
    KeyOfDeadJob,
    #[error(
        "the job with this unique key is in another group, which `replace` cannot change; name its \
         group, or cancel it first"
    )]
    ReplaceInOtherGroup,
    #[error(
        "no job has joined it, or it finished too long ago to be remembered; enqueue its jobs first \
         or in the same call, or pass `allow_empty` (--allow-empty) if it may have none"
    )]
    UnknownBatch,
    #[error(
        "it already has a schedule of this name, and names are shared by all queues; choose another \
         name, or delete that schedule first"
    )]
    ScheduleOfOtherQueue,
    #[error(
        "the job with this unique key does not wait for the batch that this one awaits; use another \
         key, or cancel that job first"
    )]
    DuplicateWithOtherBatch,
}

/// Append only: stored responses hold an index into this table.
const ALL: [Conflict; 17] = [
    Conflict::HaltWithExpiry,
    Conflict::HaltWithConcurrency,
    Conflict::AfterWithGroup,
    Conflict::BatchWithKey,
    Conflict::ReplaceWithoutKey,
    Conflict::ReplaceWithAfter,
    Conflict::TooManyBatches,
    Conflict::ScheduledBatch,
    Conflict::OwnBatch,
    Conflict::Cycle,
    Conflict::HaltWithUnordered,
    Conflict::EvenIfFailedWithoutAfter,
    Conflict::KeyOfDeadJob,
    Conflict::ReplaceInOtherGroup,
    Conflict::UnknownBatch,
    Conflict::ScheduleOfOtherQueue,
    Conflict::DuplicateWithOtherBatch,
];

impl Conflict {
    /// The rejection of a command. `subject` is the batch or the job that it is about, or else the queue.
    pub(super) fn about(self, subject: &str) -> Rejection {
        Rejection::Conflict(self, subject.to_owned())
    }

    pub(super) fn to_stored(self, subject: &str) -> String {
        let code = ALL.iter().position(|it| *it == self);
        let code = code.expect("every conflict is in the table");
        format!("{PREFIX}{code}/{subject}")
    }

    /// The conflict and its subject, unless this is the name of a queue.
    pub(super) fn from_stored(name: &str) -> Option<(Self, &str)> {
        let (code, subject) = name.strip_prefix(PREFIX)?.split_once('/')?;
        Some((*ALL.get(code.parse::<usize>().ok()?)?, subject))
    }

    pub(super) fn describe(self, subject: &str) -> Described {
        let (kind, reason, name) = match self {
            Self::OwnBatch | Self::Cycle => (Kind::FailedPrecondition, "DEPENDENCY_CYCLE", "batch"),
            // With this kind, clients and relays that do not know the reason fail only the one job.
            Self::KeyOfDeadJob => (Kind::InvalidArgument, "KEY_OF_DEAD_JOB", "job"),
            Self::UnknownBatch => (Kind::InvalidArgument, "UNKNOWN_BATCH", "batch"),
            Self::ScheduleOfOtherQueue => (Kind::FailedPrecondition, "NAME_IN_USE", "queue"),
            _ => (Kind::InvalidArgument, "INVALID_ARGUMENT", "queue"),
        };
        Described::new(kind, reason, format!("{name} `{subject}`: {self}")).with(name, subject)
    }
}

pub(super) fn check_settings(queue: &str, settings: &Queue) -> Result<(), Rejection> {
    let halts = settings.ordering.unwrap_or_default().halt_on_dead();
    let conflict = excludes_halting(settings).filter(|_| halts);
    conflict.map_or(Ok(()), |it| Err(it.about(queue)))
}

/// Why a queue with these settings cannot halt its groups at dead jobs.
pub(super) fn excludes_halting(settings: &Queue) -> Option<Conflict> {
    let ordering = settings.ordering.unwrap_or_default();
    if settings.waiting_ms_max() != 0 || settings.dead_ms_max() != 0 {
        Some(Conflict::HaltWithExpiry)
    } else if ordering.group_concurrency() > 1 {
        Some(Conflict::HaltWithConcurrency)
    } else {
        ordering.unordered().then_some(Conflict::HaltWithUnordered)
    }
}

/// Checks a job's names, and that its options fit together.
pub(super) fn check_job(job: &NewJob) -> Result<(), Rejection> {
    let batch = Some(&job.batch).filter(|batch| !batch.is_empty());
    let mut names = [&job.queue].into_iter().chain(batch).chain(&job.after);
    names.try_for_each(|name| validate_name(name).map_err(Rejection::Invalid))?;
    let conflict = if job.after.len() > JOB_AWAITED_MAX {
        Conflict::TooManyBatches
    } else if job.after.contains(&job.batch) {
        return Err(Conflict::OwnBatch.about(&job.batch));
    } else if !job.after.is_empty() && !job.group.is_empty() {
        Conflict::AfterWithGroup
    } else if batch.is_some() && !job.key.is_empty() {
        Conflict::BatchWithKey
    } else if job.replace && !job.after.is_empty() {
        Conflict::ReplaceWithAfter
    } else if job.replace && job.key.is_empty() {
        Conflict::ReplaceWithoutKey
    } else if job.even_if_failed && job.after.is_empty() {
        Conflict::EvenIfFailedWithoutAfter
    } else {
        return Ok(());
    };
    Err(conflict.about(&job.queue))
}
