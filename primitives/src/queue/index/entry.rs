//! What the index knows about one job, and the order in which ready jobs are claimed.
//!
//! Decoding records to find the next job would be too slow, so each job has an [`Entry`] in memory.
//! There may be millions, so the fields that most jobs do not use are in a separate allocation.
//!
//! # The claim order
//!
//! Ready jobs are claimed by ascending [`Rank`]: the highest priority first, then the earliest
//! [`Arrival`], then the lowest job number. A job normally arrives when it is enqueued, and keeps
//! that position through retries. Two things give it a later arrival, and so move it to the back:
//!
//! - **The job is [replaced](crate::queue::commands::replace) during a claim, or it is unordered
//!   and snoozes its group.** That moves only this job. The new arrival is `requeued_at` in its
//!   entry, and `turn` in its stored state. (Up to apply version 6, `turn` held the group's turn
//!   instead.)
//! - **Its group is served in a fair queue.** That moves whichever job of the group is next. The
//!   arrival is the group's [turn](crate::queue::commands::turns), and is stored as `group_turn`.
//!
//! An arrival is a logical time: the newest job number, a revision, and a position that orders
//! the groups which one take serves. If job 2 is moved at revision 70, when job 9 is the newest,
//! the order within its priority is:
//!
//! ```text
//! job 3       job 9       job 2        job 10
//! (3, 0, 0)   (9, 0, 0)   (9, 70, 0)   (10, 0, 0)
//! ```
//!
//! Of each [group](super::group), only the next job takes part in this order.

use std::{cmp::Reverse, sync::Arc};

use conclave_core::{ids::LogTime, planted};
use conclave_proto::internal::{
    Job, JobState,
    job_state::{State, Turn},
};

use super::JobNumber;
use crate::queue::{cost, payload, status::Status, suspects};

#[derive(Debug, PartialEq)]
pub(in crate::queue) struct Entry {
    pub(in crate::queue) queue: Arc<str>,
    pub(in crate::queue) priority: i32,
    pub(in crate::queue) status: Status,
    /// Whether the job has a key or keeps its result, so that something may outlast its completion.
    pub(in crate::queue) has_key_or_result: bool,
    pub(in crate::queue) is_scheduled: bool,
    /// Whether it has a claim that [keeps its place](crate::queue::commands::stopping).
    pub(in crate::queue) keeps_place: bool,
    /// The size of its state record; 0 if it has none.
    state_bytes: u16,
    /// The size of its payload; 0 if it has none.
    pub(in crate::queue) payload_bytes: u32,
    /// `None` for most jobs.
    extras: Option<Box<Extras>>,
}

/// Rarely used job fields. Empty or 0 means unset.
#[derive(Debug, Default, PartialEq)]
struct Extras {
    group: Box<str>,
    key: Box<str>,
    batch: Box<str>,
    /// As in the job's record. Bit n of `released` stands for `after[n]`.
    after: Box<[String]>,
    released: u32,
    /// The job dies if it is still waiting at this log time.
    expires: LogTime,
    /// For a claimed suspect, when it stops counting against its worker's limit. For a waiting job
    /// that became a suspect under apply version 8, when it stops being one.
    suspect_until: LogTime,
    suspect_limit: u32,
    failures: u32,
    deaths: u32,
    attempts_max: u32,
    group_concurrency: u32,
    halts: bool,
    halts_by_default: bool,
    is_replaceable: bool,
    is_unordered: bool,
    even_if_failed: bool,
    joined_late: bool,
    /// When a replacement or a snooze moved this job to the back.
    requeued_at: Option<Box<Turn>>,
    /// The turn of the job's group, as of when it was stored in this job.
    group_turn: Option<Box<Turn>>,
}

/// A ready job's position in the claim order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::queue) struct Rank {
    pub(in crate::queue) priority: Reverse<i32>,
    arrival: Arrival,
    pub(in crate::queue) number: JobNumber,
}

/// The logical time at which a job joined the back of its queue, by being enqueued or moved. The
/// schema stores the time of a move as a [`Turn`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::queue) struct Arrival {
    /// The newest job number at the time.
    newest: JobNumber,
    /// The revision of the move, which for a claim is its token; 0 for a job that was not moved.
    token: u64,
    /// Orders the claims of one take, which share a token.
    position: u32,
}

impl Arrival {
    pub(in crate::queue) fn of(time: Turn) -> Self {
        Self {
            newest: time.newest,
            token: time.token,
            position: time.position,
        }
    }

    fn of_job(number: JobNumber) -> Self {
        Self {
            newest: number,
            token: 0,
            position: 0,
        }
    }
}

impl Rank {
    /// The rank of a job that is still where it was enqueued.
    pub(in crate::queue) fn unmoved(priority: Reverse<i32>, number: JobNumber) -> Self {
        Self {
            priority,
            arrival: Arrival::of_job(number),
            number,
        }
    }

    /// The same rank, but with an arrival no earlier than `time`.
    pub(in crate::queue) fn after(self, time: Option<Turn>) -> Self {
        let arrival = time.map_or(self.arrival, |time| self.arrival.max(Arrival::of(time)));
        Self { arrival, ..self }
    }

    /// Whether the job has been moved to the back since it was enqueued.
    pub(in crate::queue) fn is_moved(self) -> bool {
        self.arrival != Arrival::of_job(self.number)
    }
}

impl Extras {
    fn of(job: &Job) -> Option<Box<Self>> {
        let has_labels = job.group.len() + job.key.len() + job.batch.len() + job.after.len() > 0;
        let has_limits = job.expires_ms != 0 || job.attempts_max != 0 || job.group_concurrency != 0;
        let has_flags = job.halt_on_dead
            || job.is_replaceable
            || job.unordered
            || job.even_if_failed
            || job.joined_late;
        let extras = || Self {
            group: job.group[..].into(),
            key: job.key[..].into(),
            batch: job.batch[..].into(),
            after: job.after[..].into(),
            expires: job.expires_ms,
            attempts_max: job.attempts_max,
            group_concurrency: job.group_concurrency,
            halts: job.halt_on_dead,
            halts_by_default: job.halts_by_default,
            is_replaceable: job.is_replaceable,
            is_unordered: job.unordered,
            even_if_failed: job.even_if_failed,
            joined_late: job.joined_late,
            ..Self::default()
        };
        (has_labels || has_limits || has_flags).then(|| Box::new(extras()))
    }
}

impl Entry {
    pub(in crate::queue) fn new(queue: Arc<str>, job: &Job, state: Option<&JobState>) -> Self {
        let mut entry = Self {
            queue,
            priority: job.priority,
            status: Status::of_new(job),
            has_key_or_result: !job.key.is_empty() || job.result_kept_ms != 0,
            is_scheduled: !job.schedule.is_empty(),
            keeps_place: false,
            state_bytes: 0,
            payload_bytes: payload::bytes(job),
            extras: Extras::of(job),
        };
        if let Some(state) = state {
            entry.set_state(state);
        }
        entry
    }

    pub(in crate::queue) fn set_state(&mut self, state: &JobState) {
        self.status = Status::of(state);
        self.keeps_place = matches!(state.state, Some(State::Claimed(it)) if it.keeps_place);
        if state.expires_ms != 0 || state.failures != 0 || state.deaths != 0 {
            self.extras.get_or_insert_default();
        }
        // A job without extras has none of these fields. Only a job with a group or key is moved,
        // only one with `after` is released, and a suspect has at least one failure.
        if let Some(extras) = &mut self.extras {
            if state.expires_ms != 0 {
                extras.expires = state.expires_ms;
            }
            (extras.failures, extras.deaths) = (state.failures, state.deaths);
            extras.suspect_limit = suspects::limit(state);
            extras.suspect_until = if self.status.is_claimed() {
                suspects::counts_until(state)
            } else {
                state.suspect_until_ms
            };
            extras.released = state.released;
            extras.requeued_at = state.turn.map(Box::new);
            extras.group_turn = state.group_turn.map(Box::new);
        }
    }

    pub(in crate::queue) fn set_state_bytes(&mut self, bytes: u64) {
        self.state_bytes = u16::try_from(bytes).unwrap_or(u16::MAX);
    }

    /// The size of the job's two records, apart from the value of the first.
    pub(in crate::queue) fn record_bytes(&self) -> u64 {
        cost::JOB_BYTES + u64::from(self.state_bytes)
    }

    /// What the job adds to the projected size beyond its records.
    pub(in crate::queue) fn uncounted_bytes(&self) -> u64 {
        let labels = |it: &Extras| cost::of_labels(&it.group, &it.key, &it.batch, &it.after);
        let place = if self.keeps_place {
            cost::of_stopping(&self.queue, self.group())
        } else {
            0
        };
        cost::reserved(self.state_bytes.into()) + self.extras.as_deref().map_or(0, labels) + place
    }

    /// Adopts the contents of a job whose record was overwritten. Such a job has a unique key, and
    /// so already has extras.
    pub(in crate::queue) fn rewrite(&mut self, job: &Job) {
        self.is_scheduled = !job.schedule.is_empty();
        self.payload_bytes = payload::bytes(job);
        if let Some(extras) = &mut self.extras {
            extras.attempts_max = job.attempts_max;
            extras.is_replaceable = job.is_replaceable;
        }
    }

    pub(in crate::queue) fn key(&self) -> &str {
        self.extras.as_ref().map_or("", |extras| &extras.key)
    }

    pub(in crate::queue) fn group(&self) -> &str {
        self.extras.as_ref().map_or("", |extras| &extras.group)
    }

    pub(in crate::queue) fn batch(&self) -> &str {
        self.extras.as_ref().map_or("", |extras| &extras.batch)
    }

    /// The batches that the job still waits for, each with its bit in `JobState::released`.
    pub(in crate::queue) fn held_for(&self) -> impl Iterator<Item = (u32, &str)> {
        self.extras.iter().flat_map(|extras| {
            let all = extras.after.iter().enumerate();
            let all = all.map(|(at, name)| (1 << at, name.as_str()));
            all.filter(|(bit, _)| extras.released & bit == 0)
        })
    }

    /// The batch at this position of `Job::after`.
    pub(in crate::queue) fn awaited(&self, position: u32) -> &str {
        let after = self.extras.as_ref().map(|extras| &extras.after);
        after
            .and_then(|it| it.get(position as usize))
            .map_or("", String::as_str)
    }

    pub(in crate::queue) fn is_held(&self) -> bool {
        self.held_for().next().is_some()
    }

    /// The job's own limit on attempts; 0 means that its queue's limit applies.
    pub(in crate::queue) fn attempts_max(&self) -> u32 {
        self.extras.as_ref().map_or(0, |extras| extras.attempts_max)
    }

    /// The job starts only while its group has fewer claims than this.
    pub(in crate::queue) fn group_concurrency(&self) -> u32 {
        let stored = self.extras.as_ref().map_or(0, |it| it.group_concurrency);
        stored.max(1)
    }

    /// Whether the job blocks its group when it is dead.
    pub(in crate::queue) fn halts(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.halts) && !planted!(OvertakeADeadJob)
    }

    /// Whether the job runs alone in its group, even if that has a concurrency of its own.
    pub(in crate::queue) fn is_always_exclusive(&self) -> bool {
        self.halts() && self.extras.as_ref().is_some_and(|it| !it.halts_by_default)
    }

    /// Whether the job keeps its key when it is dead. A replaceable one does, since a redrive would
    /// otherwise run its body after a newer one.
    pub(in crate::queue) fn keeps_key(&self) -> bool {
        self.halts() || self.extras.as_ref().is_some_and(|it| it.is_replaceable)
    }

    pub(in crate::queue) fn is_halting(&self) -> bool {
        self.status.is_dead() && self.halts()
    }

    pub(in crate::queue) fn is_unordered(&self) -> bool {
        self.extras.as_ref().is_some_and(|it| it.is_unordered) && !planted!(KeepAGroupInOrder)
    }

    pub(in crate::queue) fn even_if_failed(&self) -> bool {
        self.extras.as_ref().is_some_and(|it| it.even_if_failed)
    }

    /// See [`crate::queue::queries::deletion`].
    pub(in crate::queue) fn joined_late(&self) -> bool {
        self.extras.as_ref().is_some_and(|it| it.joined_late)
    }

    /// The job's own rank, without its group's turn.
    pub(in crate::queue) fn rank(&self, number: JobNumber) -> Rank {
        let requeued_at = self
            .extras
            .as_ref()
            .and_then(|it| it.requeued_at.as_deref());
        Rank::unmoved(Reverse(self.priority), number).after(requeued_at.copied())
    }

    pub(in crate::queue) fn group_turn(&self) -> Option<Turn> {
        self.extras.as_ref()?.group_turn.as_deref().copied()
    }

    /// When the job dies if it is still waiting; 0 means never. A job that awaits a batch never
    /// expires, since the batch may take any time.
    pub(in crate::queue) fn expires(&self) -> LogTime {
        let extras = self.extras.as_ref().filter(|it| it.after.is_empty());
        extras.map_or(0, |extras| extras.expires)
    }

    /// 0 unless the job is a [suspect](suspects).
    pub(in crate::queue) fn suspect_limit(&self) -> u32 {
        self.extras.as_ref().map_or(0, |it| it.suspect_limit)
    }

    pub(in crate::queue) fn failures_and_deaths(&self) -> (u64, u64) {
        let extras = self.extras.as_ref();
        extras.map_or((0, 0), |it| (it.failures.into(), it.deaths.into()))
    }

    /// When the job's state next changes by timer.
    pub(in crate::queue) fn due(&self) -> Option<LogTime> {
        let Some(extras) = self.extras.as_ref() else {
            return self.status.end();
        };
        let expires = if self.status.is_waiting() {
            self.expires()
        } else {
            0
        };
        let limits = [expires, extras.suspect_until].into_iter();
        limits.filter(|it| *it != 0).chain(self.status.end()).min()
    }
}
