//! Searches the jobs of a queue, in bounded steps.

use conclave_core::{
    auth::{Denied, Permit},
    limits,
    machine::View,
};
use conclave_proto::internal::{Job, JobHeader};
use memchr::memmem;
use prost::Message as _;

use super::{
    JobInfo, JobNumber, Queues, Stage,
    commands::or,
    queries::{at_most, job_info},
    stored,
};
use crate::{permissions::Kind, primitive::Read};

/// The work of one step, which takes about a millisecond.
const STEP_JOBS_MAX: usize = 1_024;
const STEP_BYTES_MAX: usize = 1 << 20;
/// Scanning this much takes about as long as looking up a key.
const BYTES_PER_LOOKUP: usize = 64;

/// What to search for. All conditions must hold. Start from [`Search::default`] and set fields.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Search {
    /// The queue's name.
    pub queue: String,
    /// Part of the body, ignoring ASCII case.
    pub body: Vec<u8>,
    /// Headers that the job has, with exactly these values.
    pub headers: Vec<JobHeader>,
    /// Part of the last error, ignoring ASCII case.
    pub error: String,
    /// Whether to examine only dead jobs.
    pub dead_only: bool,
    /// The maximum number of matches. 0 means `limits::JOBS_TAKEN_MAX`, which is also the cap.
    pub limit: usize,
    /// Truncates bodies to this length; 0 means no limit.
    pub body_bytes_max: usize,
}

/// A query for one bounded step of a search.
#[derive(Clone, Debug)]
pub struct SearchStep {
    search: Search,
    range: (JobNumber, JobNumber),
}

impl SearchStep {
    /// Examines some jobs with numbers in `(after, up_to]`. An `up_to` of 0 means the newest job.
    pub fn new(search: Search, (after, up_to): (JobNumber, JobNumber)) -> Self {
        let range = (after, up_to);
        Self { search, range }
    }
}

/// The result of one step.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Found {
    /// The matches, sorted by number.
    pub jobs: Vec<JobInfo>,
    /// The numbers in `(after, up_to]` remain to be searched.
    pub after: JobNumber,
    /// See `after`.
    pub up_to: JobNumber,
    /// The jobs that this step has examined.
    pub examined: usize,
    /// The jobs of the queue, or its dead ones.
    pub total: usize,
    /// The size of the examined jobs.
    pub(crate) bytes: usize,
}

impl Read<SearchStep> for Queues {
    type Result = Found;

    fn permits_query(
        &self,
        permit: &Permit<'_>,
        _: View<'_>,
        step: &SearchStep,
    ) -> Result<(), Denied> {
        Kind::Queue.read(permit, &step.search.queue)
    }

    fn query(&self, view: View<'_>, step: SearchStep) -> Found {
        let (search, (after, up_to)) = (&step.search, step.range);
        let up_to = or(up_to, stored::newest(view.records.get(stored::NEWEST)));
        let mut found = Found {
            after: up_to,
            up_to,
            ..Found::default()
        };
        let Some(queue) = self.0.queue(&search.queue) else {
            return found;
        };
        let (stage, counts) = (search.dead_only.then_some(Stage::Dead), queue.counts());
        found.total = if search.dead_only {
            counts.dead
        } else {
            counts.sum()
        };
        let matcher = Matcher::new(search);
        let limit = at_most(search.limit, limits::JOBS_TAKEN_MAX);
        for number in queue.jobs_between(after, up_to, stage) {
            let Some(mut info) = job_info(&self.0, view, number) else {
                continue;
            };
            found.examined += 1;
            found.bytes += info.job.encoded_len() + info.error.len();
            if matcher.matches(&info.job, &info.error) {
                info.job
                    .body
                    .truncate(or(search.body_bytes_max, usize::MAX));
                found.jobs.push(info);
            }
            let is_spent = found.examined == STEP_JOBS_MAX || found.bytes >= STEP_BYTES_MAX;
            if is_spent || found.jobs.len() == limit {
                found.after = number;
                break;
            }
        }
        found
    }

    fn work(found: &Found) -> usize {
        found.examined * limits::READ_STEPS_LISTED + found.bytes / BYTES_PER_LOOKUP
    }
}

struct Matcher<'a> {
    body: Vec<u8>,
    error: Vec<u8>,
    headers: &'a [JobHeader],
}

impl<'a> Matcher<'a> {
    fn new(search: &'a Search) -> Self {
        Self {
            body: search.body.to_ascii_lowercase(),
            error: search.error.as_bytes().to_ascii_lowercase(),
            headers: &search.headers,
        }
    }

    fn matches(&self, job: &Job, error: &str) -> bool {
        let contains = |text: &[u8], part: &[u8]| {
            part.is_empty() || memmem::find(&text.to_ascii_lowercase(), part).is_some()
        };
        self.headers.iter().all(|it| job.headers.contains(it))
            && contains(error.as_bytes(), &self.error)
            && contains(&job.body, &self.body)
    }
}
