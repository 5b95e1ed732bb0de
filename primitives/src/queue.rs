//! Job queues. Each job is delivered to one worker at a time until it is completed.
//!
//! **Rules.**
//! - Jobs run by descending priority, and in FIFO order within a priority. Jobs that name the same
//!   *group*, such as a customer, start in FIFO order regardless of priority, and by default one at
//!   a time. By default, a dead job halts its group. A queue's settings can make its groups take
//!   turns, or let priorities apply within a group.
//! - A group can have a rate, a pause and a concurrency of its own. While it must wait, the other
//!   groups go on.
//! - A job can be held until batches of other jobs have finished. A job with a unique key can be
//!   replaced, and then runs again even if it was claimed.
//! - A claim has a token. A worker can complete, fail or extend a job only while its claim is
//!   valid. The claim ends with the worker's session, on timeout, or when the job is completed or
//!   failed. The session gets an event, unless it has ended the claim itself, and the claim keeps its
//!   place under a limit on concurrency until the worker has stopped.
//! - After an unsuccessful claim, a job can be claimed again at its old position in the queue. It
//!   backs off first if it failed or has lost more than one worker. Each claim counts as an
//!   attempt, unless the worker released the job. After too many attempts the job is dead, and is
//!   retained for an operator to inspect.
//! - A job that may have crashed its worker is a *suspect*. A worker gets only a few of those at
//!   once, and fewer after each further crash.
//! - The command that makes jobs ready also hands them to waiting workers, in FIFO order and
//!   subject to the queue's concurrency and rate limits. A wait without an open call is parked, and
//!   gets none. A take can name several queues, and then waits once for all of them.
//! - An attempt can have a timeout, which extensions do not move. Cancelling deletes a job even if
//!   it is claimed. A completed or cancelled job can be retained for a while with its result.
//! - A worker can save a job's progress, which the next attempt receives.
//! - A body and headers that are not small are stored on disk, apart from the job's record.
//! - When space is short, the largest queues stop growing first. Claims and reports always work,
//!   since each job has reserved the space for its state.
//!
//! **Invariants.** A job has at most one claim and is never claimed before it is due. No open call
//! waits while these rules allow it a job. A job stays until it is completed or deleted.
//!
//! **The end of a session.** A job has two records: one with its contents, and a small *state* that
//! changes as the job is claimed and retried. A claim binds the state to the worker's session. When
//! a session ends, core lets a primitive rewrite only the records that are bound to that session.
//! A lost claim can therefore change its own state, but not the job's contents, another job or a
//! batch. Several modules are designed around this restriction.
//!
//! **Layout.** The records in `stored` are the source of truth. `index` derives from them what can
//! be claimed next, `commands` change them, and `queries` read them. `space` decides whether a
//! queue may grow. The other modules hold rules and types that several of these share.

mod access;
mod announcements;
mod calendar;
mod commands;
mod conflict;
mod cost;
mod group_record;
mod history;
mod index;
mod legacy;
pub mod payload;
mod per_queue;
mod queries;
mod rate;
mod shortage;
mod space;
mod status;
mod stored;
mod summary;
mod suspects;
mod totals;

use conclave_core::{
    apply_version::{
        APPLY_VERSION_SERVED_MIN, CLAIM_EVENTS_SINCE, FINISHED_BATCHES_SINCE, OWNED_SCHEDULES_SINCE,
    },
    auth::{Denied, Permit},
    flow::Flow,
    history::Recorder,
    ids::{LogTime, Revision, SessionId},
    keyspace::{Keyspace, Record},
    limits,
    machine::{Cause, Changes, Context, Executed, NamedSessions, Outcome, Settled, View, WaiterId},
    payloads::Live,
    records::Records,
    session::EndReason,
    space::Footprint,
};
use conclave_proto::internal::{
    Job, JobClaim, NewJob, QueueAnswer, QueueCommand, Request, queue_answer::Kind as Kept,
    queue_command::Command,
};

pub use self::{
    announcements::ClaimEnd,
    calendar::{Calendar, Interval, more_dates, upcoming},
    commands::{
        Numbers,
        reports::snooze_ms,
        retries::TIMED_OUT,
        schedules::{cron_as_written, has_same_rule},
    },
    conflict::Conflict,
    index::JobNumber,
    queries::{
        JobInfo, Query, QueryResult, QueueInfo, Which,
        find::{Found, Search, SearchStep},
        groups::{GroupPage, GroupQuery},
        kept::Cursor,
        progress::{BatchInfo, BatchQuery},
    },
    shortage::Shortage,
    status::{Counts, Stage, Status},
    stored::newest_job,
    totals::Totals,
};
pub(crate) use self::{
    announcements::claims_of,
    stored::{are_consistent, is_well_formed},
};
use self::{
    commands::{Commands, parking, reports},
    index::{Effect, Index},
};
use crate::{
    Invalid,
    described::{Described, END_REASONS, Kind, code, decoded, session_ended},
    name::INVALID,
    primitive::{Primitive, Read, writes_under},
};

/// Entering a wait in this many queues, or removing it, takes about as long as changing a key.
/// Changing it needs a new apply version.
const QUEUES_PER_KEY: usize = 4;

/// The index of all queues.
#[derive(Debug, PartialEq)]
pub struct Queues(Index);

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The jobs that were enqueued (also by a worker's report), deleted or rescheduled.
    Numbers(Numbers),
    /// The stale claims. The worker's reports on all other claims were applied. If the command had
    /// progress, the claims marked `is_progress_dropped` follow.
    Finished(Vec<JobClaim>),
    /// The jobs that were claimed; empty if none became ready in time.
    Taken(Vec<Taken>),
    /// A purge or redrive has completed one bounded step.
    Stepped {
        /// How many jobs were deleted or redriven.
        changed: usize,
        /// The next step starts after this job number.
        after: JobNumber,
        /// The operation is complete when `after` reaches this job number.
        up_to: JobNumber,
    },
}

/// A claimed job.
#[derive(Clone, Debug, PartialEq)]
pub struct Taken {
    /// The job's number.
    pub number: JobNumber,
    /// The claim token, which the worker uses to report the result.
    pub token: Revision,
    /// The attempt number, counting this claim; 0 in the response to a retried request.
    pub attempt: u32,
    /// The job; `None` in the response to a retried request.
    pub job: Option<Job>,
}

/// The result of a command that changed nothing, or of a wait that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// An invalid argument, which the server should have rejected.
    Invalid(Invalid),
    /// The session is not alive, or ended during the wait.
    SessionEnded(EndReason),
    /// These claims are stale, so the new jobs were not enqueued and nothing else was applied.
    StaleClaims(Vec<JobClaim>),
    /// This queue may not grow.
    Full(Shortage, String),
    /// Settings or job options exclude each other, in this queue or for this batch.
    Conflict(Conflict, String),
    /// The queue already has `limits::QUEUE_WAITS_MAX` waiting requests, or space is short.
    TooManyWaits,
    /// The session already has `limits::SESSION_JOBS_MAX` jobs.
    TooManyJobs,
    /// The request was withdrawn during the wait.
    Withdrawn,
    /// The backoff would exceed the maximum backoff.
    BackoffAboveMax,
}

/// Why queue records changed.
#[derive(Clone, Debug)]
pub enum Note {
    /// A worker's report.
    Reported,
    /// Any other client command.
    Asked,
    /// These jobs were handed to the longest-waiting request.
    HandedOver(Vec<Taken>),
    /// A timer of a job, a wait or a queue fired.
    TimedOut,
}

/// An event of the queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A job's claim has ended, or the job has finished. It is for the server, not for a session.
    Changed {
        /// The job's number.
        number: JobNumber,
        /// How the job finished, if it was deleted and a query may no longer find it.
        end: Option<End>,
    },
    /// For the session that had this claim, unless its own report has ended it.
    ClaimEnded(JobClaim, ClaimEnd),
}

/// How a job finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are self-explanatory")]
pub enum End {
    Done,
    Dead,
    Cancelled,
}

impl Queues {
    pub(crate) fn footprint(&self) -> Footprint {
        self.0.footprint()
    }

    /// What rewriting or deleting these records costs because some are waits for several queues.
    #[inline]
    pub(crate) fn extra_work<'a>(&self, records: impl Iterator<Item = &'a Record>) -> usize {
        if !self.0.has_shared_waits() {
            return 0;
        }
        let waits = records.filter(|record| record.key.starts_with(stored::WAITS));
        let work = |record| stored::wait(record).more_queues.len() / QUEUES_PER_KEY;
        waits.map(work).sum()
    }

    /// Assigns a report to the flow of its job's queue. With a flow for each job, many workers
    /// would outweigh another queue's one producer. Reports on unknown jobs share a flow.
    pub(crate) fn resolve_flow(&self, flow: Flow) -> Flow {
        match flow {
            Flow::OnJob(number) => Flow::report(self.0.entry(number).map_or("", |it| &it.queue)),
            flow => flow,
        }
    }

    pub(crate) fn payloads(&self, records: &Records) -> Live {
        Live {
            ids: self.0.payloads.clone(),
            newest: stored::newest(records.get(stored::NEWEST)),
        }
    }
}

impl Primitive for Queues {
    type Command = QueueCommand;
    type Reply = Reply;
    type Rejection = Rejection;
    type Kept = QueueAnswer;
    type Note = Note;
    type Event = Event;

    fn rebuild(_: &Keyspace, records: &Records) -> Self {
        Self(Index::rebuild(records))
    }

    fn permits(
        &self,
        permit: &Permit<'_>,
        view: View<'_>,
        command: &QueueCommand,
    ) -> Result<(), Denied> {
        self.permits_command(permit, view, command)
    }

    fn sessions(command: &QueueCommand) -> NamedSessions {
        NamedSessions::sender(command.session_id)
    }

    fn permits_record(&self, permit: &Permit<'_>, record: &Record) -> Option<Result<(), Denied>> {
        self.permits_claim_or_wait(permit, record)
    }

    fn known_since(command: &QueueCommand) -> u32 {
        let jobs = match &command.command {
            Some(Command::Put(put)) => &put.jobs[..],
            Some(Command::Finish(finish)) => &finish.jobs,
            Some(Command::Schedule(it)) if !it.queue.is_empty() => return OWNED_SCHEDULES_SINCE,
            _ => &[],
        };
        if jobs.iter().any(|job| job.reject_unknown_batches) {
            FINISHED_BATCHES_SINCE
        } else {
            APPLY_VERSION_SERVED_MIN
        }
    }

    fn frees(command: &QueueCommand) -> bool {
        match &command.command {
            Some(Command::Finish(finish)) => finish.jobs.is_empty(),
            Some(Command::Delete(_) | Command::Purge(_) | Command::Gone(_) | Command::Park(_)) => {
                true
            }
            Some(
                Command::Put(_)
                | Command::Take(_)
                | Command::Configure(_)
                | Command::ConfigureGroup(_)
                | Command::Reschedule(_)
                | Command::Schedule(_)
                | Command::Dates(_)
                | Command::Run(_)
                | Command::Redrive(_),
            )
            | None => false,
        }
    }

    fn flow(command: &QueueCommand) -> Option<Flow> {
        match command.command.as_ref()? {
            Command::Put(put) => put.jobs.first().map(|job| Flow::queue(&job.queue)),
            Command::Finish(finish) => reports::flow(finish),
            Command::Schedule(it) => Some(Flow::queue(&it.schedule.as_ref()?.job.as_ref()?.queue)),
            _ => None,
        }
    }

    fn reach(command: &QueueCommand) -> usize {
        match &command.command {
            Some(Command::Put(put)) => put.jobs.iter().map(records_of).sum(),
            Some(Command::Finish(finish)) => {
                // Most reports change two records: the job and its state.
                2 * reports::reported(finish).count()
                    + finish.jobs.iter().map(records_of).sum::<usize>()
            }
            Some(Command::Take(take)) => take.more_queues.len() / QUEUES_PER_KEY,
            Some(Command::Reschedule(reschedule)) => reschedule.numbers.len(),
            Some(Command::Delete(delete)) => 2 * delete.numbers.len(),
            _ => 0,
        }
    }

    fn request(command: &QueueCommand) -> Option<(SessionId, &Request)> {
        let request = command.request.as_ref()?;
        Some((SessionId(command.session_id), request))
    }

    fn keep(response: Result<&Reply, &Rejection>) -> QueueAnswer {
        match response {
            Ok(Reply::Numbers(numbers)) => QueueAnswer {
                numbers: numbers.all.clone(),
                known: numbers.known.clone(),
                ..kept(Kept::Numbers)
            },
            Ok(Reply::Finished(stale)) => QueueAnswer {
                stale: stale.clone(),
                ..kept(Kept::Finished)
            },
            Ok(Reply::Taken(taken)) => QueueAnswer {
                numbers: taken.iter().map(|taken| taken.number).collect(),
                token: taken.first().map_or(0, |taken| taken.token),
                ..kept(Kept::Taken)
            },
            Ok(Reply::Stepped {
                changed,
                after,
                up_to,
            }) => QueueAnswer {
                numbers: vec![*changed as u64],
                after: *after,
                up_to: *up_to,
                ..kept(Kept::Stepped)
            },
            Err(rejection) => rejection.kept(),
        }
    }

    fn recall(kept: QueueAnswer) -> Option<Result<Reply, Rejection>> {
        let again = |number| Taken {
            number,
            token: kept.token,
            attempt: 0,
            job: None,
        };
        let response = match Kept::try_from(kept.kind).ok()? {
            Kept::Numbers => Ok(Reply::Numbers(Numbers {
                all: kept.numbers,
                known: kept.known,
            })),
            Kept::Finished => Ok(Reply::Finished(kept.stale)),
            Kept::Taken => Ok(Reply::Taken(kept.numbers.into_iter().map(again).collect())),
            Kept::StaleClaims => Err(Rejection::StaleClaims(kept.stale)),
            Kept::Full => Err(match Conflict::from_stored(&kept.queue) {
                Some((conflict, subject)) => conflict.about(subject),
                None => Rejection::Full(Shortage::Unknown, kept.queue),
            }),
            Kept::AtOwnLimit => Err(Rejection::Full(Shortage::OwnLimit, kept.queue)),
            Kept::OutOfSharedSpace => Err(Rejection::Full(Shortage::SharedSpace, kept.queue)),
            Kept::AtDiskLimit => Err(Rejection::Full(Shortage::DiskLimit, kept.queue)),
            Kept::OutOfFreeSpace => Err(Rejection::Full(Shortage::FreeSpace, kept.queue)),
            Kept::Stepped => Ok(Reply::Stepped {
                changed: *kept.numbers.first()? as usize,
                after: kept.after,
                up_to: kept.up_to,
            }),
            Kept::TooManyWaits => Err(Rejection::TooManyWaits),
            Kept::TooManyJobs => Err(Rejection::TooManyJobs),
            Kept::Withdrawn => Err(Rejection::Withdrawn),
            Kept::BackoffAboveMax => Err(Rejection::BackoffAboveMax),
            Kept::SessionEnded => Err(Rejection::SessionEnded(decoded(&END_REASONS, kept.code)?)),
            Kept::Invalid => Err(Rejection::Invalid(decoded(&INVALID, kept.code)?)),
        };
        Some(response)
    }

    fn execute(
        &self,
        context: &mut Context<'_>,
        command: QueueCommand,
    ) -> Result<Executed<Reply, Note>, Rejection> {
        let session = SessionId(command.session_id);
        if session.0 != 0 {
            context.session(session).map_err(Rejection::SessionEnded)?;
        }
        let request = command.request.map_or(0, |request| request.number);
        let note = match command.command {
            Some(Command::Finish(_)) => Note::Reported,
            _ => Note::Asked,
        };
        let outcome = Commands::run(&self.0, context, |commands| {
            dispatch(commands, session, request, command.command)
        })?;
        Ok(Executed { outcome, note })
    }

    fn retried(&self, context: &mut Context<'_>, command: &QueueCommand, place: &WaiterId) {
        if let Some(Command::Take(take)) = &command.command {
            parking::call_began(context, place, take.tag);
        }
    }

    fn is_affected(changes: &Changes) -> bool {
        writes_under(changes, [stored::COMMON_PREFIX, stored::QUEUES])
    }

    fn settle(
        &mut self,
        changes: &Changes,
        cause: Cause<'_, Note>,
        mut recorder: Option<&mut Recorder<'_>>,
    ) -> Settled<Reply, Rejection, Event> {
        let mut settled = Settled::default();
        let announces = recorder
            .as_ref()
            .is_some_and(|it| it.apply_version() >= CLAIM_EVENTS_SINCE);
        let sender = recorder.as_ref().and_then(|it| it.sender());
        for change in &changes.records {
            if let (true, Cause::Machine(note)) = (announces, &cause)
                && let Some(event) = announcements::of_change(change, note, sender)
            {
                settled.events.push(event);
            }
            let Some(effect) = self.0.update(change) else {
                continue;
            };
            if let (Effect::Changed(number), Some(recorder)) = (&effect, &mut recorder) {
                history::record_failure(recorder, *number, change);
            }
            let (number, end) = match effect {
                Effect::WaitEnded(place) => {
                    let response = wait_ended(&cause);
                    settled.resolved.push((place, response));
                    continue;
                }
                Effect::Changed(number) => (number, None),
                Effect::Removed(number, status) => (number, Some(job_ended(status, &cause))),
            };
            let event = Event::Changed { number, end };
            settled.events.push((SessionId::NONE, event));
        }
        // An apply version without a recorder has no suspects either.
        if let Some(recorder) = recorder {
            self.0.reindex_waits(recorder.records);
        }
        settled
    }

    fn next_due(&self) -> Option<LogTime> {
        if self.0.first_match().is_some() || self.0.batches.first_failed().is_some() {
            Some(0)
        } else {
            self.0.timers.next_due()
        }
    }

    fn next_date(&self) -> Option<u64> {
        // A release is an overdue wall-clock timer: those yield to the log-time timers of all
        // primitives, and only a limited number fire per entry.
        let release = self.0.batches.has_steps().then_some(0);
        release.or_else(|| self.0.timers.next_date())
    }

    fn fire(&self, context: &mut Context<'_>) -> Note {
        let index = &self.0;
        if let Some((queue, wait)) = index.first_match() {
            let taken = Commands::run(index, context, |it| it.hand_over(queue, wait));
            return taken.map_or(Note::TimedOut, Note::HandedOver);
        }
        if let Some(batch) = index.batches.first_failed() {
            Commands::run(index, context, |it| it.end_failed_batch(batch));
            return Note::TimedOut;
        }
        Commands::run(index, context, Commands::fire_next);
        Note::TimedOut
    }

    fn withdraw(&self, context: &mut Context<'_>, session: SessionId, ends: &dyn Fn(u64) -> bool) {
        let mut lost = self.lost_claims(context.view(), session);
        for record in context.view().records.of_session(session) {
            if record.key.starts_with(stored::WAITS) {
                if ends(stored::wait(record).request) {
                    context.records.delete(&record.key);
                }
            } else if record.key.starts_with(stored::STOPPING) {
                context.records.delete(&record.key);
            } else if let Some(state) = lost.remove(&record.key) {
                // Only the previous process knew the tokens of these claims.
                context.records.put(record.key.clone(), state, None);
            }
        }
    }

    fn end_wait(&self, context: &mut Context<'_>, place: &WaiterId) {
        if place.key.starts_with(stored::WAITS) {
            context.records.delete(&place.key);
        }
    }

    fn may_be_awaited(place: &WaiterId) -> bool {
        place.key.starts_with(stored::WAITS)
    }
}

impl Read<Query> for Queues {
    type Result = QueryResult;

    fn permits_query(
        &self,
        permit: &Permit<'_>,
        view: View<'_>,
        query: &Query,
    ) -> Result<(), Denied> {
        self.permits_queue_query(permit, view, query)
    }

    fn query(&self, view: View<'_>, query: Query) -> QueryResult {
        queries::run(&self.0, view, query)
    }

    fn work(result: &QueryResult) -> usize {
        let (listed, skipped) = match result {
            QueryResult::Queues {
                queues, skipped, ..
            } => (queues.len(), *skipped),
            QueryResult::Jobs { jobs, .. } => (jobs.len(), 0),
            QueryResult::Schedules {
                schedules, skipped, ..
            } => (schedules.len(), *skipped),
        };
        listed * limits::READ_STEPS_LISTED + skipped
    }
}

/// A stored response without details.
fn kept(kind: Kept) -> QueueAnswer {
    QueueAnswer {
        kind: kind.into(),
        ..QueueAnswer::default()
    }
}

impl Rejection {
    fn kept(&self) -> QueueAnswer {
        match self {
            Self::StaleClaims(stale) => QueueAnswer {
                stale: stale.clone(),
                ..kept(Kept::StaleClaims)
            },
            Self::Full(shortage, queue) => QueueAnswer {
                queue: queue.clone(),
                ..kept(match shortage {
                    Shortage::OwnLimit => Kept::AtOwnLimit,
                    Shortage::SharedSpace => Kept::OutOfSharedSpace,
                    Shortage::DiskLimit => Kept::AtDiskLimit,
                    Shortage::FreeSpace => Kept::OutOfFreeSpace,
                    Shortage::Unknown => Kept::Full,
                })
            },
            Self::Conflict(conflict, subject) => QueueAnswer {
                queue: conflict.to_stored(subject),
                ..kept(Kept::Full)
            },
            Self::TooManyWaits => kept(Kept::TooManyWaits),
            Self::TooManyJobs => kept(Kept::TooManyJobs),
            Self::Withdrawn => kept(Kept::Withdrawn),
            Self::BackoffAboveMax => kept(Kept::BackoffAboveMax),
            Self::SessionEnded(end) => QueueAnswer {
                code: code(&END_REASONS, end),
                ..kept(Kept::SessionEnded)
            },
            Self::Invalid(invalid) => QueueAnswer {
                code: code(&INVALID, invalid),
                ..kept(Kept::Invalid)
            },
        }
    }

    /// Describes the rejection for clients.
    pub fn describe(&self) -> Described {
        match self {
            Self::Invalid(invalid) => invalid.describe(),
            Self::SessionEnded(end) => session_ended(*end),
            Self::StaleClaims(stale) => {
                let numbers: Vec<_> = stale.iter().map(|it| it.number.to_string()).collect();
                let numbers = numbers.join(",");
                Described::new(
                    Kind::FailedPrecondition,
                    "STALE_CLAIMS",
                    format!("stale claims, so nothing was changed; jobs: {numbers}"),
                )
                .with("jobs", numbers)
            }
            Self::Full(shortage, queue) => shortage.describe(queue),
            Self::Conflict(conflict, subject) => conflict.describe(subject),
            Self::TooManyWaits => Described::new(
                Kind::ResourceExhausted,
                "TOO_MANY_WAITS",
                format!(
                    "the queue already has {} waiters, or the quota has no space for more",
                    limits::QUEUE_WAITS_MAX
                ),
            ),
            Self::TooManyJobs => Described::new(
                Kind::ResourceExhausted,
                "TOO_MANY_JOBS",
                format!(
                    "the session already has {} jobs and other records",
                    limits::SESSION_JOBS_MAX
                ),
            ),
            Self::Withdrawn => {
                Described::new(Kind::Cancelled, "CANCELLED", "the request was cancelled")
            }
            Self::BackoffAboveMax => Described::new(
                Kind::InvalidArgument,
                "INVALID_ARGUMENT",
                "the queue's backoff would exceed its maximum backoff; change both",
            ),
        }
    }
}

/// Roughly how many records enqueuing a job reads or changes.
fn records_of(job: &NewJob) -> usize {
    1 + job.after.len() + usize::from(job.replace)
}

fn dispatch(
    commands: &mut Commands<'_, '_>,
    session: SessionId,
    request: u64,
    command: Option<Command>,
) -> Result<Outcome<Reply>, Rejection> {
    let changed = |all| {
        Reply::Numbers(Numbers {
            all,
            known: Vec::new(),
        })
    };
    Ok(Outcome::Done(match command {
        Some(Command::Put(put)) => Reply::Numbers(commands.put(put)?),
        Some(Command::Take(take)) => return commands.take(session, request, take),
        Some(Command::Finish(finish)) => commands.finish(session, finish)?,
        Some(Command::Reschedule(reschedule)) => changed(commands.reschedule(reschedule)),
        Some(Command::Delete(delete)) => changed(commands.delete(delete)),
        Some(Command::Purge(purge)) => commands.purge(&purge)?,
        Some(Command::Redrive(redrive)) => commands.redrive(&redrive)?,
        Some(Command::Run(run)) => Reply::Numbers(commands.run_schedule(&run.name)?),
        other => {
            match other {
                Some(Command::Configure(configure)) => commands.configure(configure)?,
                Some(Command::ConfigureGroup(change)) => commands.configure_group(&change)?,
                Some(Command::Schedule(schedule)) => commands.schedule(schedule)?,
                Some(Command::Dates(runs)) => commands.add_run_times(runs),
                Some(Command::Gone(gone)) => commands.end_disconnected_wait(gone.tag),
                Some(Command::Park(park)) => parking::call_ended(commands.context, park),
                _ => {}
            }
            changed(Vec::new())
        }
    }))
}

/// How a job with this status finished, if it was deleted for this cause.
fn job_ended(status: Status, cause: &Cause<'_, Note>) -> End {
    match (status, cause) {
        (Status::Dead(_), _) => End::Dead,
        (Status::Done(_), _) | (_, Cause::Machine(Note::Reported)) => End::Done,
        _ => End::Cancelled,
    }
}

fn wait_ended(cause: &Cause<'_, Note>) -> Result<Reply, Rejection> {
    match cause {
        Cause::Machine(Note::HandedOver(taken)) => Ok(Reply::Taken(taken.clone())),
        Cause::Machine(Note::TimedOut) => Ok(Reply::Taken(Vec::new())),
        Cause::SessionEnded(reason) => Err(Rejection::SessionEnded(*reason)),
        Cause::Unwanted | Cause::Txn | Cause::Machine(Note::Asked | Note::Reported) => {
            Err(Rejection::Withdrawn)
        }
    }
}
