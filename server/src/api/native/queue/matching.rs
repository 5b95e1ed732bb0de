//! The calls that cancel or redrive the matches of a search.
//!
//! They first find all matches, since a later one may be waiting for an earlier one, and then change
//! them in bounded steps. This member does that for as long as its client reads the responses.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter, mem,
    sync::Arc,
    time::Duration,
};

use conclave_core::{limits, replica::Failure};
use conclave_primitives::queue::{JobInfo, JobNumber, Search, Status as JobStatus};
use conclave_proto::{
    internal::{QueueDelete, QueueReschedule, queue_command::Command},
    v1::{self, ChangeMatchingResponse},
};
use tokio::{
    sync::{Semaphore, SemaphorePermit, mpsc},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::{NOBODY, execute, find, numbers};
use crate::{
    api::response::{self, Placeholder},
    budget::stall::HeldMemory,
    methods::Method,
    node::{
        caller,
        context::ServiceContext,
        latency,
        status::{ApiError, Invalid},
    },
};

/// How often a search reports its progress: often enough for a live display, without a message for
/// each step.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// A client that reads nothing for this long is taken to be gone. It tolerates a long pause, but
/// the call holds its matches in memory meanwhile.
const UNREAD_MAX: Duration = Duration::from_secs(60);
/// The matches are kept in memory, so only a few calls may have more than this many.
const MATCHES_SMALL: usize = 10_000;
static LARGE_CALLS: Semaphore = Semaphore::const_new(4);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Action {
    Cancel,
    Redrive,
}

impl Action {
    fn method(self) -> Method {
        match self {
            Self::Cancel => Method::QueueCancelMatching,
            Self::Redrive => Method::QueueRedriveMatching,
        }
    }
}

struct Change {
    context: Arc<ServiceContext>,
    action: Action,
    search: Search,
    /// The job numbers that remain to be searched; `None` once the search has ended.
    range: Option<(JobNumber, JobNumber)>,
    /// The revision of the search's first step.
    began_at: Option<u64>,
    limit: u64,
    /// If there are any, other jobs are spared.
    only: BTreeSet<JobNumber>,
    /// The matches that remain to be changed, by rank, and whether each halts its group.
    matches: BTreeMap<u64, (JobNumber, bool)>,
    permit: Option<SemaphorePermit<'static>>,
    /// The next response.
    progress: ChangeMatchingResponse,
}

pub(super) async fn serve(
    context: &Arc<ServiceContext>,
    action: Action,
    request: v1::ChangeMatchingRequest,
) -> Result<Response<Placeholder<ChangeMatchingResponse>>, Status> {
    let open = async {
        let mut change = Change::new(Arc::clone(context), action, request)?;
        // Run the first step here, so that most failures come before the stream begins, with their own
        // HTTP status.
        let first = change.next().await?;
        let (out, responses) = mpsc::channel(1);
        caller::spawn(change.run(first, out));
        Ok(ReceiverStream::new(responses))
    };
    let responses = context.stream(action.method(), open).await?;
    Ok(response::streamed(
        &context.budget,
        HeldMemory::Budget,
        responses,
    ))
}

impl Change {
    fn new(
        context: Arc<ServiceContext>,
        action: Action,
        request: v1::ChangeMatchingRequest,
    ) -> Result<Self, ApiError> {
        let conditions = request.search.unwrap_or_default();
        if conditions.finished {
            return Err(Invalid::Argument("finished: finished jobs cannot be changed").into());
        }
        let range = Some((conditions.after, conditions.up_to));
        let is_bounded = conditions.up_to != 0 || !request.numbers.is_empty();
        let mut search = find::search(conditions)?;
        let texts = [&search.error, &search.group, &search.batch, &search.key];
        let has_text = !search.body.is_empty() || texts.iter().any(|it| !it.is_empty());
        if !has_text && search.headers.is_empty() && !search.dead_only && !is_bounded {
            let none = "search: needs a condition; to change all jobs, purge or redrive the queue";
            return Err(Invalid::Argument(none).into());
        }
        search.dead_only |= action == Action::Redrive;
        search.body_bytes_max = 1;
        Ok(Self {
            context,
            action,
            range,
            limit: match mem::take(&mut search.limit) {
                0 => u64::MAX,
                limit => limit as u64,
            },
            search,
            only: request.numbers.into_iter().collect(),
            matches: BTreeMap::new(),
            permit: None,
            began_at: None,
            progress: ChangeMatchingResponse::default(),
        })
    }

    async fn run(
        mut self,
        first: ChangeMatchingResponse,
        out: mpsc::Sender<Result<ChangeMatchingResponse, Status>>,
    ) {
        let mut next = Ok(first);
        loop {
            let is_last = !next.as_ref().is_ok_and(|it| !it.done);
            if out.send_timeout(next, UNREAD_MAX).await.is_err() || is_last {
                return;
            }
            next = self.next().await.map_err(|why| self.status_of(why));
        }
    }

    /// After the first change, no failure may claim that the call had no effect.
    fn status_of(&self, error: ApiError) -> Status {
        let status = self.context.status_of(error);
        let info = status.get_details_error_info();
        let Some(mut info) = info.filter(|_| self.progress.changed > 0) else {
            return status;
        };
        info.metadata
            .insert("may_have_applied".to_owned(), true.to_string());
        let details = ErrorDetails::with_error_info(info.reason, info.domain, info.metadata);
        Status::with_error_details(status.code(), status.message(), details)
    }

    /// Works until there is something to report.
    async fn next(&mut self) -> Result<ChangeMatchingResponse, ApiError> {
        let report_at = Instant::now() + REPORT_INTERVAL;
        while let Some(range) = self.range {
            if Instant::now() >= report_at {
                return Ok(self.progress.clone());
            }
            self.search_some(range).await?;
        }
        let (numbers, skipped) = self.change_some().await?;
        Ok(ChangeMatchingResponse {
            numbers,
            skipped,
            done: self.matches.is_empty(),
            ..self.progress.clone()
        })
    }

    async fn search_some(&mut self, range: (JobNumber, JobNumber)) -> Result<(), ApiError> {
        caller::check_login(&self.context)?;
        let (header, found) = find::step(&self.context, &self.search, range).await?;
        let revision = header.as_ref().map(|it| it.revision);
        self.began_at = self.began_at.or(revision);
        self.progress.header = header;
        self.progress.examined += found.examined as u64;
        self.progress.total = found.total as u64;
        for job in &found.jobs {
            self.add(job);
        }
        let has_ended = self.progress.more || found.after == found.up_to;
        self.range = (!has_ended).then_some((found.after, found.up_to));
        if self.matches.len() > MATCHES_SMALL && self.permit.is_none() {
            self.permit = Some(LARGE_CALLS.try_acquire().or(Err(Failure::Overloaded))?);
        }
        Ok(())
    }

    fn add(&mut self, job: &JobInfo) {
        let is_spared = !self.only.is_empty() && !self.only.contains(&job.number);
        if is_spared || matches!(job.status, JobStatus::Done(_)) {
            return;
        } else if self.progress.matched == self.limit {
            self.progress.more = true;
            return;
        }
        self.progress.matched += 1;
        let halts = job
            .job
            .obstacles
            .as_ref()
            .is_some_and(|it| it.halted_by == job.number);
        let (rank, lifts_halt) = match self.action {
            Action::Cancel => (job.deletion_rank(), halts),
            Action::Redrive => (job.number, false),
        };
        self.matches.insert(rank, (job.number, lifts_halt));
    }

    /// Returns the jobs that one step has changed, and those that it has skipped.
    async fn change_some(&mut self) -> Result<(Vec<JobNumber>, Vec<JobNumber>), ApiError> {
        let some = iter::from_fn(|| Some(self.matches.pop_first()?.1));
        let mut some = BTreeMap::from_iter(some.take(limits::JOBS_TAKEN_MAX));
        if some.is_empty() {
            return Ok(Default::default());
        }
        caller::check_login(&self.context)?;
        let command = self.command(some.keys().copied().collect());
        // Run the step under the call's method, which decides whether the history gets the client's
        // address.
        let step = execute(&self.context, NOBODY, command);
        let (header, reply) = latency::timed(self.action.method(), step).await.0?;
        let changed = numbers(reply)?.all;
        self.progress.header = header;
        self.progress.changed += changed.len() as u64;
        for number in &changed {
            self.progress.lifted_halts += u64::from(some.remove(number) == Some(true));
        }
        Ok((changed, some.into_keys().collect()))
    }

    /// Spares a dead job that has been redriven since the search. A cancel also spares replaced jobs.
    fn command(&self, numbers: Vec<JobNumber>) -> Command {
        let dead_only = self.search.dead_only;
        match self.action {
            Action::Cancel => Command::Delete(QueueDelete {
                numbers,
                claimed: !dead_only,
                found_at: self.began_at.unwrap_or(0),
                dead_only,
            }),
            Action::Redrive => Command::Reschedule(QueueReschedule {
                numbers,
                dead_only,
                ..QueueReschedule::default()
            }),
        }
    }
}
