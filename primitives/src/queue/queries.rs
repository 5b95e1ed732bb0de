//! The queries about queues, and their results. They read the index and the records, and change
//! nothing. This file lists queues, jobs and schedules, and the submodules have the other queries.

pub(super) mod deletion;
pub(super) mod find;
pub(super) mod groups;
pub(super) mod kept;
pub(super) mod progress;
pub(super) mod stuck;
pub(super) mod text;

use bytes::Bytes;
use conclave_core::{
    apply_version::JOB_STATUS_SINCE,
    ids::{LogTime, Revision, SessionId},
    keyspace::{KeyRange, Record},
    limits,
    machine::View,
    page::Page,
};
use conclave_proto::internal::{FinishedJob, Job, JobSchedule, JobState, Queue, job_state::State};
use prost::Message as _;

use self::progress::obstacles;
use super::{
    access::see_jobs,
    commands::{
        or,
        settings::{effective_settings, with_defaults},
    },
    index::{Index, JobNumber, claim_order::picks, jobs_of_queue::QueueIndex},
    payload,
    per_queue::QueueHash,
    rate::Bucket,
    status::{Counts, Stage, Status},
    stored, summary,
    suspects::{self, describe_attempt},
    totals::{self, Totals},
};
use crate::permissions::Kind;

/// Bytes of payloads on one page of jobs. A payload is read in full even if little of it is shown,
/// so the limit on the response does not bound the reads.
const LISTED_PAYLOAD_BYTES_MAX: u32 = 16 << 20;

/// A read-only request.
#[derive(Clone, Debug)]
pub enum Query {
    /// One queue, if it exists.
    Queue(String),
    /// A page of queues, sorted by name.
    Queues {
        /// List the queues after this name.
        after: String,
        /// The page size. 0 means the maximum, `limits::LIST_QUEUES_MAX`.
        limit: usize,
    },
    /// Jobs by number, including retained finished jobs.
    Numbers(Vec<JobNumber>),
    /// Jobs of a queue.
    Jobs {
        /// The queue's name.
        queue: String,
        /// Which jobs to list.
        which: Which,
        /// The page size. 0 means the maximum, `limits::JOBS_TAKEN_MAX`.
        limit: usize,
        /// Truncates bodies to this length; 0 means no limit.
        body_bytes_max: usize,
    },
    /// Some of the jobs that a session has claimed, without their bodies. Omits unreadable ones.
    ClaimedBy {
        /// The session.
        session: SessionId,
        /// The maximum number of claims.
        limit: usize,
    },
    /// A page of schedules, sorted by name.
    Schedules {
        /// List the schedules after this name.
        after: String,
        /// The page size. 0 means the maximum, `limits::LIST_QUEUES_MAX`.
        limit: usize,
    },
    /// One schedule, if it exists.
    Schedule(String),
    /// Schedules that need more run times, sorted by name.
    ShortSchedules {
        /// List the schedules after this name.
        after: String,
    },
    /// Some of the schedules that are ahead because an operator set the cluster's wall clock back.
    SchedulesAhead,
}

/// A selection of a queue's jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    /// The jobs that can be claimed now, in claim order.
    Next,
    /// Like `Next`, followed by the jobs awaiting a retry.
    NextAndRetrying,
    /// All jobs after this number, in order.
    All(JobNumber),
    /// The dead jobs after this number, in order.
    Dead(JobNumber),
    /// The jobs of a stage after this number, in order.
    Of(Stage, JobNumber),
}

/// The response to a [`Query`]. `more` marks a partial list; see [`Page`] for `next` and `skipped`.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "the variants mirror `Query`")]
pub enum QueryResult {
    Queues {
        queues: Vec<QueueInfo>,
        next: Option<String>,
        skipped: usize,
    },
    Jobs {
        jobs: Vec<JobInfo>,
        more: bool,
    },
    Schedules {
        /// The schedules with their names.
        schedules: Vec<(String, JobSchedule)>,
        next: Option<String>,
        skipped: usize,
        /// The wall-clock time of the latest entry.
        date_ms: u64,
    },
}

/// The state of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueInfo {
    /// The queue's name.
    pub name: String,
    /// The number of jobs per status.
    pub counts: Counts,
    /// The total size of all jobs.
    pub bytes: u64,
    /// The number of requests waiting for jobs.
    pub waits: usize,
    /// The age of the oldest ready job.
    pub oldest_ready_ms: Option<u64>,
    /// The effective settings, including defaults, and the obstacles of its jobs.
    pub settings: Queue,
    /// The cumulative counters.
    pub totals: Totals,
    /// Whether only its totals are left: it has no jobs, settings or waiting requests.
    pub is_idle: bool,
    /// Whether the concurrency limit is holding back ready jobs.
    pub at_concurrency_limit: bool,
    /// Whether all ready jobs wait for a rate: that of the queue, or those of their groups.
    pub at_rate_limit: bool,
}

/// The state of a job.
#[derive(Clone, Debug, PartialEq)]
pub struct JobInfo {
    /// The job's number.
    pub number: JobNumber,
    /// The current status.
    pub status: Status,
    /// The claim token; 0 if the job is not claimed.
    pub token: Revision,
    /// The session that has claimed it.
    pub session: Option<SessionId>,
    /// The time since it was enqueued.
    pub age_ms: u64,
    /// The time until its status changes by timer.
    pub left_ms: Option<u64>,
    /// The number of attempts so far.
    pub attempts: u32,
    /// The error that the last failed attempt reported.
    pub error: String,
    /// The job as enqueued, with its obstacles. The body may be truncated.
    pub job: Job,
    /// The full length of the body.
    pub body_bytes: usize,
    /// Whether it is ready but held, in a paused group, or blocked by other jobs of its group.
    pub is_blocked: bool,
    /// How it finished, if it is retained and was queried by number or searched for as finished.
    pub finished: Option<FinishedJob>,
}

pub(super) fn run(index: &Index, view: View<'_>, query: Query) -> QueryResult {
    match query {
        Query::Queue(name) => {
            let found = index
                .queue(&name)
                .map(|it| queue_info(index, view, &name, it));
            QueryResult::Queues {
                queues: Vec::from_iter(found),
                next: None,
                skipped: 0,
            }
        }
        Query::Queues { after, limit } => {
            let limit = at_most(limit, limits::LIST_QUEUES_MAX);
            let page = Page::read(index.queues.after(&after), limit, |(name, _)| {
                Kind::Queue.read(&view.reader, name).is_ok()
            });
            let info = |(name, queue)| queue_info(index, view, name, queue);
            QueryResult::Queues {
                queues: page.shown.into_iter().map(info).collect(),
                next: page.next.map(|(name, _)| name.to_owned()),
                skipped: page.skipped,
            }
        }
        Query::Numbers(numbers) => QueryResult::Jobs {
            jobs: numbers
                .into_iter()
                .filter_map(|number| {
                    finished_info(view, number).or_else(|| job_info(index, view, number))
                })
                .collect(),
            more: false,
        },
        Query::Jobs {
            queue,
            which,
            limit,
            body_bytes_max,
        } => jobs(index, view, &queue, which, limit, body_bytes_max),
        Query::ClaimedBy { session, limit } => claimed_by(index, view, session, limit),
        Query::Schedules { after, limit } => {
            let limit = at_most(limit, limits::LIST_QUEUES_MAX);
            let behind = [&stored::schedule_key(&after)[..], b"\0"].concat();
            let end = Bytes::from_static(stored::SCHEDULES_END);
            let range = KeyRange::new(behind.into(), end);
            schedules(view, view.records.range(&range), limit)
        }
        Query::Schedule(name) => named_schedules(view, [&name[..]].into_iter()),
        Query::ShortSchedules { after } => named_schedules(view, index.short_schedules(&after)),
        Query::SchedulesAhead => {
            named_schedules(view, index.schedules_ahead_of(view.system.date_ms()))
        }
    }
}

fn queue_info(index: &Index, view: View<'_>, name: &str, queue: &QueueIndex) -> QueueInfo {
    let age_ms = |number| {
        let job = view.records.get(&stored::job_key(number));
        job.map(|job| view.now.saturating_sub(stored::job(job).put_ms))
    };
    let counts = queue.counts();
    let has_work = counts.ready > 0 && !queue.is_paused();
    let is_empty = |bucket: Bucket| queue.is_throttled || bucket.tokens(view, name) == 0;
    let recorded = totals::recorded(view, name);
    QueueInfo {
        name: name.to_owned(),
        counts,
        totals: Totals::of(recorded, queue),
        is_idle: queue.is_unused(),
        at_concurrency_limit: has_work && queue.free_claims() == 0,
        at_rate_limit: has_work
            && (queue.ready().is_empty() || Bucket::of(queue.policy()).is_some_and(is_empty)),
        bytes: queue.total_bytes(),
        waits: queue.waits.open(),
        oldest_ready_ms: queue.oldest_ready().and_then(age_ms),
        settings: Queue {
            obstacles: Some(queue.obstacles()),
            payload_bytes: queue.payload_bytes,
            kept: index.results.count(QueueHash::of(name)) as u64,
            snoozed: recorded.snoozed,
            ..effective_settings(
                queue.settings.unwrap_or_default(),
                view.system.apply_version(),
            )
        },
    }
}

fn jobs(
    index: &Index,
    view: View<'_>,
    queue: &str,
    which: Which,
    limit: usize,
    body_bytes_max: usize,
) -> QueryResult {
    let limit = at_most(limit, limits::JOBS_TAKEN_MAX);
    let mut jobs = Vec::new();
    let mut more = false;
    let newest = stored::newest(view.records.get(stored::NEWEST));
    let next =
        |queue| picks(index, queue, newest, Revision::MAX, view.now, None).map(|it| it.number);
    let numbers: Box<dyn Iterator<Item = JobNumber>> = match (index.queue(queue), which) {
        (None, _) => Box::new(std::iter::empty()),
        (Some(queue), Which::Next) => Box::new(next(queue)),
        (Some(queue), Which::NextAndRetrying) => {
            Box::new(next(queue).chain(queue.jobs_after(0, Some(Stage::Retrying))))
        }
        (Some(queue), Which::All(after)) => Box::new(queue.jobs_after(after, None)),
        (Some(queue), Which::Dead(after)) => Box::new(queue.jobs_after(after, Some(Stage::Dead))),
        (Some(queue), Which::Of(stage, after)) => Box::new(queue.jobs_after(after, Some(stage))),
    };
    let (mut bytes, mut read_bytes) = (0, 0);
    for mut info in numbers.filter_map(|number| job_info(index, view, number)) {
        let body_bytes_max = or(body_bytes_max, usize::MAX);
        info.job.body.truncate(body_bytes_max);
        bytes += info.job.encoded_len() + payload::shown_bytes(&info.job, body_bytes_max);
        read_bytes += payload::bytes(&info.job);
        let is_large =
            bytes > limits::JOBS_TAKEN_BYTES_MAX || read_bytes > LISTED_PAYLOAD_BYTES_MAX;
        more = jobs.len() == limit || (is_large && !jobs.is_empty());
        if more {
            break;
        }
        jobs.push(info);
    }
    QueryResult::Jobs { jobs, more }
}

fn claimed_by(index: &Index, view: View<'_>, session: SessionId, limit: usize) -> QueryResult {
    let records = view
        .records
        .of_session(session)
        .take(limits::READ_STEPS_MAX);
    let mut claims = records.filter(|record| record.key.starts_with(stored::STATES));
    let claimed = claims
        .by_ref()
        .take(limit)
        .filter_map(|claim| job_info(index, view, stored::number(&claim.key)));
    let mut jobs =
        Vec::from_iter(claimed.filter(|it| see_jobs(&view.reader, &it.job.queue).is_ok()));
    jobs.iter_mut().for_each(|info| info.job.body.clear());
    let more = claims.next().is_some() || view.records.bound_to(session) > limits::READ_STEPS_MAX;
    QueryResult::Jobs { jobs, more }
}

pub(super) fn job_info(index: &Index, view: View<'_>, number: JobNumber) -> Option<JobInfo> {
    let (queue, status) = index.find(number)?;
    let mut job = stored::job(view.records.get(&stored::job_key(number))?);
    let record = view.records.get(&stored::state_key(number));
    let state = record.map(stored::state).unwrap_or_default();
    describe_status(&mut job, number, &state, index, view);
    let session = record.and_then(|record| record.lease);
    if let Some(session) = session.and_then(|it| view.sessions.get(it)) {
        job.worker.clone_from(&session.name);
    }
    job.suspect_limit = suspects::limit(&state);
    job.suspect = job.suspect_limit != 0;
    if status.is_claimed() {
        let version = view.system.apply_version();
        describe_attempt(&mut job, &state, Some(&index.settings(queue)), version);
    }
    let job = Job {
        obstacles: obstacles(index, view, number, &state),
        awaited: state.awaited,
        ..with_defaults(job, index.policy(queue))
    };
    let token = match &state.state {
        Some(State::Claimed(claimed)) => claimed.token,
        _ => 0,
    };
    let wall_ms = view.date_ms();
    let until_due_ms = status.due_ms().map(|due_ms| due_ms.saturating_sub(wall_ms));
    Some(JobInfo {
        number,
        status,
        token,
        session,
        age_ms: view.now.saturating_sub(job.put_ms),
        left_ms: until_due_ms.or_else(|| left_ms(status, view.now)),
        attempts: state.attempts,
        error: state.error,
        is_blocked: index.is_blocked(number),
        body_bytes: payload::body_bytes(&job),
        job,
        finished: None,
    })
}

/// Adds a job's progress, snoozes and times to it, for a worker or a reader.
#[inline]
pub(super) fn describe_status(
    job: &mut Job,
    number: JobNumber,
    state: &JobState,
    index: &Index,
    view: View<'_>,
) {
    if index.progress.has(number) {
        let record = view.records.get(&stored::progress_key(number));
        job.progress = record.map(|it| stored::progress(it).to_owned());
    } else if view.system.apply_version() >= JOB_STATUS_SINCE {
        job.progress = Some(String::new());
    }
    job.snoozes = state.snoozes;
    job.started_ms = state.started_ms;
    job.finished_ms = state.finished_ms;
    job.enqueued_ms = enqueued_ms(job, job.put_ms, view);
}

/// When a job was enqueued. One from before apply version 10 has only the log time of that, which
/// stands still without a leader. The estimate from it can be too late, so the later times bound it.
#[inline]
fn enqueued_ms(job: &Job, put_ms: LogTime, view: View<'_>) -> u64 {
    if job.enqueued_ms != 0 {
        return job.enqueued_ms;
    }
    let estimate_ms = view
        .date_ms()
        .saturating_sub(view.now.saturating_sub(put_ms));
    estimate_ms.min(or(job.started_ms, or(job.finished_ms, u64::MAX)))
}

fn finished_info(view: View<'_>, number: JobNumber) -> Option<JobInfo> {
    let mut finished = stored::finished(view.records.get(&stored::result_key(number))?);
    let status = Status::Done(finished.until_ms);
    // The remainder of a job whose key is retained.
    let rest = view.records.get(&stored::job_key(number)).map(stored::job);
    let mut job = Job {
        queue: finished.queue.clone(),
        ..rest.unwrap_or_default()
    };
    let mut body_bytes = 0;
    if let Some(summary) = finished.summary.take() {
        body_bytes = summary.body_bytes as usize;
        job = summary::added_to(job, summary);
    }
    job.enqueued_ms = enqueued_ms(&job, finished.put_ms, view);
    Some(JobInfo {
        number,
        status,
        token: 0,
        session: None,
        age_ms: view.now.saturating_sub(finished.put_ms),
        left_ms: left_ms(status, view.now),
        attempts: finished.attempts,
        error: String::new(),
        is_blocked: false,
        body_bytes,
        job,
        finished: Some(finished),
    })
}

fn left_ms(status: Status, now: LogTime) -> Option<u64> {
    status.end().map(|end| end.saturating_sub(now))
}

fn named_schedules<'a>(view: View<'_>, names: impl Iterator<Item = &'a str>) -> QueryResult {
    let records = names.filter_map(|name| view.records.get(&stored::schedule_key(name)));
    schedules(view, records, limits::LIST_QUEUES_MAX)
}

fn schedules<'a>(
    view: View<'_>,
    records: impl Iterator<Item = &'a Record>,
    limit: usize,
) -> QueryResult {
    let name =
        |record: &Record| stored::name_after(stored::SCHEDULES, &record.key).map(str::to_owned);
    let page = Page::read(records, limit, |record| {
        name(record).is_some_and(|name| Kind::Schedule.read(&view.reader, &name).is_ok())
    });
    let named = |record| Some((name(record)?, stored::schedule(record)));
    QueryResult::Schedules {
        schedules: page.shown.into_iter().filter_map(named).collect(),
        next: page.next.and_then(name),
        skipped: page.skipped,
        date_ms: view.system.date_ms(),
    }
}

/// The requested limit, capped at `max`; 0 means `max`.
pub(super) fn at_most(limit: usize, max: usize) -> usize {
    if limit == 0 { max } else { limit.min(max) }
}
