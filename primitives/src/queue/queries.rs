//! Queries about queues, and their answers.

use bytes::Bytes;
use conclave_core::{
    ids::{LogTime, Revision, SessionId},
    keyspace::{KeyRange, Record},
    limits,
    machine::View,
    page::Page,
};
use conclave_proto::internal::{FinishedJob, Job, JobSchedule, Queue, job_state::State};
use prost::Message as _;

use super::{
    index::{Index, JobNumber},
    one::QueueIndex,
    rate::Bucket,
    settings::{in_force, with_defaults},
    status::{Counts, Status},
    stored,
    totals::Totals,
};
use crate::permissions::Kind;

/// A question.
#[derive(Debug)]
pub enum Query {
    /// One queue, if it exists.
    Queue(String),
    /// Queues, in order of name.
    Queues {
        /// Only those after this name.
        after: String,
        /// At most this many; 0 means `limits::LIST_QUEUES_MAX`, which is also the maximum.
        limit: usize,
    },
    /// Jobs by their numbers, including finished ones that are kept.
    Numbers(Vec<JobNumber>),
    /// Jobs of a queue.
    Jobs {
        /// Which queue.
        queue: String,
        /// Which of its jobs.
        which: Which,
        /// At most this many; 0 means `limits::JOBS_TAKEN_MAX`, which is also the maximum.
        limit: usize,
        /// Cuts longer bodies to this length; 0 returns them whole.
        body_bytes_max: usize,
    },
    /// Schedules, in order of name.
    Schedules {
        /// Only those after this name.
        after: String,
        /// At most this many; 0 means `limits::LIST_QUEUES_MAX`, which is also the maximum.
        limit: usize,
    },
    /// One schedule, if it exists.
    Schedule(String),
    /// Schedules that need more dates, in order of name.
    ShortSchedules {
        /// Only those after this name.
        after: String,
    },
    /// Some of the schedules that are ahead of the cluster's date, which an operator has set back.
    SchedulesAhead,
}

/// Some jobs of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    /// Those that can be claimed now, in the order in which they will be.
    Next,
    /// Those, and then the ones that wait for their next attempt.
    NextAndRetrying,
    /// All after this number, in order.
    All(JobNumber),
    /// The dead ones after this number, in order.
    Dead(JobNumber),
}

/// The answer to a [`Query`]. `more` says that others follow; `next` and `skipped` are those of a
/// [`Page`].
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "they are what was asked for")]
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
        /// With their names.
        schedules: Vec<(String, JobSchedule)>,
        next: Option<String>,
        skipped: usize,
        /// The date of the newest entry.
        date_ms: u64,
    },
}

/// The state of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueInfo {
    /// Its name.
    pub name: String,
    /// How many jobs it has of each status.
    pub counts: Counts,
    /// The size of all jobs.
    pub bytes: u64,
    /// How many requests wait for jobs.
    pub waits: usize,
    /// How long ago the oldest ready job was put.
    pub oldest_ready_ms: Option<u64>,
    /// All settings, with defaults for those that nobody has set.
    pub settings: Queue,
    /// What has happened in it.
    pub totals: Totals,
    /// Whether only its totals are left: it has no jobs, settings or waiting requests.
    pub is_idle: bool,
    /// Whether the concurrency limit keeps ready jobs from being claimed.
    pub at_concurrency_limit: bool,
    /// Whether the rate limit does.
    pub at_rate_limit: bool,
}

/// The state of a job.
#[derive(Clone, Debug, PartialEq)]
pub struct JobInfo {
    /// Its number.
    pub number: JobNumber,
    /// Its status.
    pub status: Status,
    /// The token of its claim; 0 if it has none.
    pub token: Revision,
    /// The session that has claimed it.
    pub session: Option<SessionId>,
    /// How long ago it was put.
    pub age_ms: u64,
    /// After how many milliseconds its status ends by itself.
    pub left_ms: Option<u64>,
    /// How often it was claimed.
    pub attempts: u32,
    /// The error that the last failed attempt reported.
    pub error: String,
    /// The job as it was put, but the body may be cut.
    pub job: Job,
    /// The full length of the body.
    pub body_bytes: usize,
    /// Whether it is ready but has to wait for others of its group.
    pub is_blocked: bool,
    /// How it finished, if it is kept and was asked for by its number.
    pub finished: Option<FinishedJob>,
}

pub(super) fn answer(index: &Index, view: View<'_>, query: Query) -> QueryResult {
    match query {
        Query::Queue(name) => {
            let found = index.queue(&name);
            QueryResult::Queues {
                queues: found
                    .map(|queue| queue_info(view, &name, queue))
                    .into_iter()
                    .collect(),
                next: None,
                skipped: 0,
            }
        }
        Query::Queues { after, limit } => {
            let limit = at_most(limit, limits::LIST_QUEUES_MAX);
            let page = Page::read(index.queues_after(&after), limit, |(name, _)| {
                Kind::Queue.read(&view.reader, name).is_ok()
            });
            let info = |(name, queue)| queue_info(view, name, queue);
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
        } => jobs(index, view, &queue, which, (limit, body_bytes_max)),
        Query::Schedules { after, limit } => {
            let limit = at_most(limit, limits::LIST_QUEUES_MAX);
            let behind = [&stored::schedule_key(&after)[..], b"\0"].concat();
            let end = Bytes::from_static(stored::BEHIND_SCHEDULES);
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

fn queue_info(view: View<'_>, name: &str, queue: &QueueIndex) -> QueueInfo {
    let age_ms = |number| {
        let job = view.records.get(&stored::job_key(number));
        job.map(|job| view.now.saturating_sub(stored::job(job).put_ms))
    };
    let counts = queue.counts();
    let has_work = counts.ready > 0 && !queue.is_paused();
    let is_empty = |bucket: Bucket| queue.rests || bucket.tokens(view, name) == 0;
    QueueInfo {
        name: name.to_owned(),
        counts,
        totals: Totals::of(view, name, queue),
        is_idle: queue.is_unused(),
        at_concurrency_limit: has_work && queue.free_claims() == 0,
        at_rate_limit: has_work && Bucket::of(queue.policy()).is_some_and(is_empty),
        bytes: queue.bytes,
        waits: queue.waits.len(),
        oldest_ready_ms: queue.oldest_ready().and_then(age_ms),
        settings: in_force(
            queue.settings.unwrap_or_default(),
            view.system.apply_version(),
        ),
    }
}

fn jobs(
    index: &Index,
    view: View<'_>,
    queue: &str,
    which: Which,
    (limit, body_bytes_max): (usize, usize),
) -> QueryResult {
    let limit = at_most(limit, limits::JOBS_TAKEN_MAX);
    let (mut jobs, mut more) = (Vec::new(), false);
    let numbers: Box<dyn Iterator<Item = JobNumber>> = match (index.queue(queue), which) {
        (None, _) => Box::new(std::iter::empty()),
        (Some(queue), Which::Next) => Box::new(queue.ready()),
        (Some(queue), Which::NextAndRetrying) => Box::new(queue.ready().chain(queue.retrying())),
        (Some(queue), Which::All(after)) => Box::new(queue.jobs_after(after, false)),
        (Some(queue), Which::Dead(after)) => Box::new(queue.jobs_after(after, true)),
    };
    let mut bytes = 0;
    for mut info in numbers.filter_map(|number| job_info(index, view, number)) {
        if body_bytes_max != 0 {
            info.job.body.truncate(body_bytes_max);
        }
        bytes += info.job.encoded_len();
        more = jobs.len() == limit || (bytes > limits::JOBS_TAKEN_BYTES_MAX && !jobs.is_empty());
        if more {
            break;
        }
        jobs.push(info);
    }
    QueryResult::Jobs { jobs, more }
}

fn job_info(index: &Index, view: View<'_>, number: JobNumber) -> Option<JobInfo> {
    let (queue, status) = index.find(number)?;
    let job = stored::job(view.records.get(&stored::job_key(number))?);
    let job = with_defaults(job, index.policy(queue));
    let record = view.records.get(&stored::state_key(number));
    let state = record.map(stored::state).unwrap_or_default();
    let token = match &state.state {
        Some(State::Claimed(claimed)) => claimed.token,
        _ => 0,
    };
    let since_ms = view.now.saturating_sub(view.system.log_time());
    let date_ms = view.system.date_ms() + since_ms;
    let until_date = status.date().map(|date| date.saturating_sub(date_ms));
    Some(JobInfo {
        number,
        status,
        token,
        session: record.and_then(|record| record.lease),
        age_ms: view.now.saturating_sub(job.put_ms),
        left_ms: until_date.or_else(|| left_ms(status, view.now)),
        attempts: state.attempts,
        error: state.error,
        is_blocked: index.is_blocked(number),
        body_bytes: job.body.len(),
        job,
        finished: None,
    })
}

fn finished_info(view: View<'_>, number: JobNumber) -> Option<JobInfo> {
    let finished = stored::finished(view.records.get(&stored::result_key(number))?);
    let status = Status::Done(finished.until_ms);
    // What is left of a job whose key is kept.
    let rest = view.records.get(&stored::job_key(number)).map(stored::job);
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
        body_bytes: 0,
        job: Job {
            queue: finished.queue.clone(),
            ..rest.unwrap_or_default()
        },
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
    let name = |record: &Record| stored::name_behind(stored::SCHEDULES, &record.key);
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

/// The limit that was asked for, or `max` for 0.
fn at_most(limit: usize, max: usize) -> usize {
    if limit == 0 { max } else { limit.min(max) }
}
