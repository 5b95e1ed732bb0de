//! Searches the jobs of a queue, in bounded steps.

use conclave_core::{
    auth::{Denied, Permit},
    limits,
    machine::View,
    planted,
};
use conclave_proto::internal::{Job, JobHeader};
use prost::Message as _;

use super::{
    at_most, job_info,
    kept::{self, Cursor},
    text::Needle,
};
use crate::{
    permissions::Kind,
    primitive::Read,
    queue::{JobInfo, JobNumber, Queues, Stage, commands::or, payload, stored},
};

/// Jobs that one step examines: about a millisecond of work, during which the event loop waits.
const STEP_JOBS_MAX: usize = 1_024;
/// Bytes after which a step ends, so that it takes no longer with large jobs.
const STEP_BYTES_MAX: usize = 1 << 20;
/// Scanning this much takes about as long as looking up a key.
const BYTES_PER_LOOKUP: usize = 64;

/// What to search for. All conditions must hold.
#[derive(Clone, Debug, Default)]
pub struct Search {
    /// The queue's name.
    pub queue: String,
    /// Part of the body, ignoring ASCII case and JSON's escapes.
    pub body: Vec<u8>,
    /// Headers that the job has, with exactly these values.
    pub headers: Vec<JobHeader>,
    /// Part of the last error, in the same way.
    pub error: String,
    /// The job's group, unless this is empty.
    pub group: String,
    /// The batch that the job is a member of, unless this is empty.
    pub batch: String,
    /// The job's unique key, unless this is empty.
    pub key: String,
    /// Whether to examine only dead jobs.
    pub dead_only: bool,
    /// The maximum number of matches. 0 means `limits::JOBS_TAKEN_MAX`, which is also the cap.
    pub limit: usize,
    /// Truncates bodies to this length; 0 means no limit.
    pub body_bytes_max: usize,
    /// Whether to examine the retained jobs instead, the last to finish first. Of the conditions,
    /// only `body`, `group` and `key` then apply, and `cursor` takes the place of the step's range.
    pub finished: bool,
    /// Where the previous step of such a search has ended.
    pub cursor: Option<Cursor>,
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
pub struct Found {
    /// The matches, sorted by number. A job with a payload is only a candidate, whose body and
    /// headers are unchecked, and may come on top of the limit.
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
    /// Where a search of retained jobs continues; `None` at its end.
    pub cursor: Option<Cursor>,
}

impl Found {
    /// Whether the step has done all the work that it may.
    pub(super) fn is_spent(&self) -> bool {
        self.examined == STEP_JOBS_MAX || self.bytes >= STEP_BYTES_MAX
    }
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
        let search = &step.search;
        if search.finished {
            return kept::step(&self.0, view, search);
        }
        let (after, up_to) = step.range;
        let up_to = or(up_to, stored::newest(view.records.get(stored::NEWEST)));
        let mut found = Found {
            after: up_to,
            up_to,
            ..Found::default()
        };
        let Some(queue) = self.0.queue(&search.queue) else {
            return found;
        };
        let counts = queue.counts();
        found.total = if search.dead_only {
            counts.dead
        } else {
            counts.sum()
        };
        let matcher = Matcher::new(search);
        let limit = search.matches_max();
        let mut matches = 0;
        let searches_contents = !search.body.is_empty() || !search.headers.is_empty();
        // A key belongs to one job. Only dead ones can have had it before.
        let stage = (search.dead_only || !search.key.is_empty()).then_some(Stage::Dead);
        let holder = queue.with_key(&search.key).filter(|it| {
            let mut stored = queue.jobs_between(it - 1, *it, None);
            !search.dead_only && after < *it && *it <= up_to && stored.next().is_some()
        });
        let before = queue.jobs_between(after, holder.map_or(up_to, |it| it - 1), stage);
        let behind = queue.jobs_between(holder.unwrap_or(up_to), up_to, stage);
        for number in before.chain(holder).chain(behind) {
            found.examined += 1;
            let entry = self.0.entry(number);
            let has_labels =
                entry.is_some_and(|it| search.has_labels(it.group(), it.batch(), it.key()));
            let info = has_labels.then(|| job_info(&self.0, view, number));
            if let Some(mut info) = info.flatten() {
                found.bytes += info.job.encoded_len() + info.error.len();
                let is_candidate = info.job.payload.is_some() || matcher.has_contents(&info.job);
                if is_candidate && matcher.error.is_in(info.error.as_bytes()) {
                    matches += usize::from(info.job.payload.is_none() || !searches_contents);
                    found.bytes += payload::bytes(&info.job) as usize;
                    let body = &mut info.job.body;
                    body.truncate(or(search.body_bytes_max, usize::MAX));
                    found.jobs.push(info);
                }
            }
            if found.is_spent() || matches == limit {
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

impl Search {
    /// The most matches that a step should report.
    pub fn matches_max(&self) -> usize {
        at_most(self.limit, limits::JOBS_TAKEN_MAX)
    }

    /// Whether a job has the body and headers. A step cannot tell that for a job with a payload.
    pub fn has_contents(&self, job: &Job) -> bool {
        Matcher::new(self).has_contents(job)
    }

    /// Whether a job has the group, batch and key.
    pub(super) fn has_labels(&self, group: &str, batch: &str, key: &str) -> bool {
        let has = |wanted: &str, label: &str| wanted.is_empty() || wanted == label;
        (has(&self.group, group) || planted!(FindOtherGroups))
            && has(&self.batch, batch)
            && has(&self.key, key)
    }
}

struct Matcher<'a> {
    body: Needle,
    error: Needle,
    headers: &'a [JobHeader],
}

impl<'a> Matcher<'a> {
    fn new(search: &'a Search) -> Self {
        Self {
            body: Needle::new(&search.body),
            error: Needle::new(search.error.as_bytes()),
            headers: &search.headers,
        }
    }

    fn has_contents(&self, job: &Job) -> bool {
        self.headers.iter().all(|it| job.headers.contains(it)) && self.body.is_in(&job.body)
    }
}
