//! Enqueuing and claiming jobs, which need a session.

pub(crate) mod admin;
mod deadline;
pub(crate) mod failure;
mod group_snooze;
pub(crate) mod job;
pub(crate) mod job_ref;
pub(crate) mod merge;
mod new_job;
pub(crate) mod outcome;
pub(crate) mod progress;
pub(crate) mod set;
pub(crate) mod stop;
mod take;
pub(crate) mod trace;
pub(crate) mod work;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use conclave_proto::v1::{self, FinishJobsRequest, Guard, JobClaim, PutJobsRequest, RequestNumber};
use prost::Message;

use self::trace::TraceContext;
use self::{
    admin::{QueueAdmin, Rule},
    job::{Claim, Finish},
    job_ref::JobRef,
    set::QueueSet,
    work::Worker,
};
pub use self::{new_job::NewJob, take::Take};
use crate::{
    error::{Error, invalid, joined},
    session::{
        Core, Session,
        idempotent::{despite_rejected_login, execute, execute_now, long_poll},
        renewals::Renewable as _,
        shared::SessionSource,
    },
    transport::{Failed, impl_with_header, multiplexer::named_calls},
};

named_calls! {
    long
    "Queue/Put": PutJobsRequest => PutJobsResponse,
    "Queue/Take": TakeJobsRequest => TakeJobsResponse,
    "Queue/Finish": FinishJobsRequest => FinishJobsResponse,
}

impl_with_header! {
    Native, v1: PutJobsResponse,
    TakeJobsResponse,
    FinishJobsResponse,
}

/// The maximum number of jobs per call.
const JOBS_MAX: usize = 1_000;
/// The maximum total size of the jobs in one call.
const JOBS_BYTES_MAX: usize = 5 << 18;
/// The timeout for a call of the maximum size.
const LONG_CALL: Duration = Duration::from_secs(5);
/// The longest delay, as in the cluster's rule for new jobs.
const DELAY_MAX: Duration = Duration::from_secs(20 * 366 * 86_400);

/// A handle to a job queue. The queue exists as soon as it has a job. A handle from
/// [`Client::queue`](crate::Client::queue) outlasts outages, and one from [`Session::queue`] ends with
/// its session.
///
/// Each call takes effect exactly once, even if responses are lost or servers fail. If a call fails
/// with [`Error::SessionLost`], it may or may not have taken effect.
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// let queue = client.queue("thumbnails");
/// queue.put("cat.jpg").await?;
/// for claim in queue.take().await? {
///     println!("{:?}", claim.body());
///     claim.ack().await?;
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Queue {
    source: SessionSource,
    name: String,
    guard: Option<Guard>,
}

/// A queue in one session. Claims stay with it.
#[derive(Clone, Debug)]
pub(crate) struct BoundQueue {
    pub(crate) session: Session,
    pub(crate) name: String,
    pub(crate) guard: Option<Guard>,
}

/// The result of enqueuing a job: a new job, or an existing one with the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PutJob {
    /// The job number, never reused in the cluster.
    pub number: u64,
    /// `false` if a job with the same key existed. That job was left unchanged, or else
    /// [replaced](NewJob::replace).
    pub is_new: bool,
}

impl PutJob {
    /// The results of a put, in job order. `known` has a number once for each duplicate, so of the
    /// jobs that share a key, the first may be new.
    pub(crate) fn all(numbers: Vec<u64>, known: &[u64]) -> Vec<PutJob> {
        let mut known = known.to_vec();
        let put = |number| {
            let duplicate = known.iter().position(|it| *it == number);
            let is_new = duplicate.map(|at| known.swap_remove(at)).is_none();
            PutJob { number, is_new }
        };
        let mut all = Vec::from_iter(numbers.into_iter().rev().map(put));
        all.reverse();
        all
    }
}

impl Queue {
    pub(crate) fn new(source: SessionSource, name: String) -> Queue {
        Queue {
            source,
            name,
            guard: None,
        }
    }

    /// Looks up the session for one call.
    async fn bind(&self) -> Result<BoundQueue, Error> {
        self.source.namespace().allow_queues()?;
        self.source.transport().allow_write()?;
        Ok(BoundQueue {
            session: self.source.session().await?,
            name: self.name.clone(),
            guard: self.guard.clone(),
        })
    }

    pub(crate) fn to_set(&self) -> QueueSet {
        QueueSet::of_one(self.source.clone(), self.name.clone(), self.guard.clone())
    }

    /// Enqueues jobs only while this token holds the named lock or election. Once it is lost, calls
    /// fail with [`Error::NotHolder`] and enqueue nothing.
    pub fn guarded(mut self, name: impl Into<String>, token: u64) -> Queue {
        self.guard = Some(self.source.namespace().guard(name, token));
        self
    }

    /// Like [`Queue::guarded`], but also accepts a shared holder or a semaphore's.
    pub fn guarded_shared(mut self, name: impl Into<String>, token: u64) -> Queue {
        self.guard = Some(self.source.namespace().shared_guard(name, token));
        self
    }

    /// Enqueues a job.
    ///
    /// Concurrent calls of one session share requests, if their jobs are small and have no key,
    /// group, batch, dependency or guard. Each still gets its own result, and a lone call is sent
    /// at once. If the future is dropped, the job may or may not be enqueued.
    ///
    /// In an outage, it keeps trying until the session is lost. [`Queue::put_within`] has a limit.
    ///
    /// # Errors
    /// As [`Queue::put_all`].
    pub async fn put(&self, job: impl Into<NewJob>) -> Result<PutJob, Error> {
        let mut jobs = in_queues(std::iter::once(job.into()), &self.name)?;
        merge::put(&self.bind().await?, jobs.remove(0)).await
    }

    /// Atomically enqueues up to 1,000 jobs, 1.25 MiB in total. Returns a result for each job, in
    /// order.
    ///
    /// # Errors
    /// [`Error::QueueFull`], [`Error::DependencyCycle`], and [`Error::InvalidArgument`] if a limit
    /// is exceeded, a job's options conflict, a dead job has its key, or a batch that it awaits is unknown.
    pub async fn put_all<J: Into<NewJob>>(
        &self,
        jobs: impl IntoIterator<Item = J>,
    ) -> Result<Vec<PutJob>, Error> {
        let jobs = in_queues(jobs.into_iter().map(Into::into), &self.name)?;
        self.bind().await?.send(&jobs).await
    }

    /// Refers to a job of this queue, to read its status, wait for it or cancel it. Sends no request.
    pub fn job(&self, number: u64) -> JobRef {
        JobRef::new(self.admin(), self.name.clone(), number)
    }

    /// Schedules a recurring job in this queue; see [`QueueAdmin::schedule`].
    pub async fn schedule(
        &self,
        name: &str,
        rule: Rule,
        job: impl Into<NewJob>,
    ) -> Result<(), Error> {
        let job = job.into().checked(&self.name)?;
        self.admin().declare_job(name, rule, job).await.map(drop)
    }

    /// Deletes a schedule, unless it belongs to another queue. Needs servers of 0.2.0.
    pub async fn unschedule(&self, name: &str) -> Result<(), Error> {
        self.admin().unschedule_in(Some(&self.name), name).await
    }

    fn admin(&self) -> QueueAdmin {
        match &self.source {
            SessionSource::Fixed(session) => {
                let core = session.core();
                QueueAdmin::new(Arc::clone(core.transport()), core.namespace.clone())
            }
            SessionSource::Shared(client) => client.queues(),
        }
    }

    /// Once awaited, claims a job, waiting for one as long as the session lives.
    pub fn take(&self) -> Take {
        self.to_set().take()
    }

    /// Acknowledges jobs in batches. Returns the numbers of the jobs whose claims had already
    /// ended; those may run again.
    pub async fn ack_all(
        &self,
        claims: impl IntoIterator<Item = Claim>,
    ) -> Result<Vec<u64>, Error> {
        let mut by_session: BTreeMap<i64, (Session, Vec<JobClaim>)> = BTreeMap::new();
        for claim in claims {
            let session = match &self.source {
                SessionSource::Fixed(session) => session,
                SessionSource::Shared(_) => claim.session(),
            };
            let entry = by_session.entry(session.id());
            let (_, acks) = entry.or_insert_with(|| (session.clone(), Vec::new()));
            acks.push(claim.end());
        }
        let calls = by_session.values().flat_map(|(session, acks)| {
            acks.chunks(JOBS_MAX).map(|acks| {
                let finish = Finish {
                    acks: acks.to_vec(),
                    ..Finish::default()
                };
                finish.send(session)
            })
        });
        let calls = Vec::from_iter(calls);
        let mut stale = Vec::new();
        for call in calls {
            stale.extend(call.await?.stale.iter().map(|claim| claim.number));
        }
        Ok(stale)
    }

    /// Resolves when this session's dropped requests for jobs are cancelled and the jobs they
    /// claimed are released. Times out after five seconds.
    pub async fn withdrawn(&self) {
        self.source.takes_withdrawn().await;
    }

    /// Creates a [`Worker`], which claims jobs and runs a handler for each. With a handle from
    /// the client, it outlasts outages in sessions of its own, which have the shared session's options.
    pub fn worker(&self) -> Worker {
        self.to_set().worker()
    }
}

impl BoundQueue {
    /// Enqueues jobs that name their queues, in a call of their own.
    async fn send(&self, jobs: &[v1::NewJob]) -> Result<Vec<PutJob>, Error> {
        let core = self.session.core();
        let attempt = |number| attempt_put(core, number, jobs.to_vec(), self.guard.clone());
        let put = execute(core, attempt).await?;
        Ok(PutJob::all(put.numbers, &put.known))
    }
}

/// Makes one attempt to enqueue jobs.
async fn attempt_put(
    core: &Core,
    number: RequestNumber,
    jobs: Vec<v1::NewJob>,
    guard: Option<Guard>,
) -> Result<v1::PutJobsResponse, Failed> {
    require_upgrade(core, &jobs).await?;
    let call = PutJobsRequest {
        session_id: core.id(),
        number: Some(number),
        jobs,
        guard,
    };
    long_poll(core.transport(), Some(LONG_CALL), Some(LONG_CALL), call).await
}

async fn require_upgrade(core: &Core, jobs: &[v1::NewJob]) -> Result<(), Failed> {
    if !jobs.iter().any(|job| job.reject_unknown_batches) {
        return Ok(());
    }
    let what = "a job that awaits a batch without `allow_empty` (--allow-empty)";
    core.transport().require_upgrade(what).await
}

impl Finish {
    /// Sends the report. A background task retries until the cluster responds, even if the returned
    /// future is dropped.
    pub(crate) fn send(
        self,
        session: &Session,
    ) -> impl Future<Output = Result<v1::FinishJobsResponse, Error>> + Send + use<> {
        self.send_and(session, |_| ())
    }

    /// Like [`Finish::send`], and the background task calls `note` with the response.
    fn send_and<N: FnOnce(&Result<v1::FinishJobsResponse, Error>) + Send + 'static>(
        self,
        session: &Session,
        note: N,
    ) -> impl Future<Output = Result<v1::FinishJobsResponse, Error>> + Send + use<N> {
        let session = session.clone();
        let runtime = session.core().transport().runtime().clone();
        let sent = runtime.spawn(async move {
            let finished = self.send_with_fallback(session.core()).await;
            note(&finished);
            finished
        });
        async { joined(sent.await) }
    }

    async fn send_with_fallback(mut self, core: &Core) -> Result<v1::FinishJobsResponse, Error> {
        match self.send_once(core).await {
            Err(error)
                if group_snooze::is_among(&self.snoozes) && group_snooze::can_fall_back(&error) =>
            {
                group_snooze::fall_back(&mut self.snoozes, &error);
                self.send_once(core).await
            }
            finished => finished,
        }
    }

    async fn send_once(&self, core: &Core) -> Result<v1::FinishJobsResponse, Error> {
        let attempt = |number| {
            let call = FinishJobsRequest {
                session_id: core.id(),
                number: Some(number),
                acks: self.acks.clone(),
                nacks: self.nacks.clone(),
                extensions: self.extensions.clone(),
                releases: self.releases.clone(),
                jobs: self.jobs.clone(),
                guard: self.guard.clone(),
                results: self.results.clone(),
                snoozes: self.snoozes.clone(),
                progress: self.progress.clone(),
            };
            despite_rejected_login(async move {
                require_upgrade(core, &call.jobs).await?;
                long_poll(core.transport(), Some(LONG_CALL), Some(LONG_CALL), call).await
            })
        };
        core.claims.reporting(self.ends().map(|(claim, _)| claim));
        let finished = execute_now(core, attempt).await;
        let is_applied = |claim| finished.as_ref().is_ok_and(|it| !it.stale.contains(&claim));
        let outcome = |(claim, reason)| (claim, is_applied(claim).then_some(reason));
        core.claims.reported(self.ends().map(outcome));
        if finished
            .as_ref()
            .is_ok_and(|it| !it.progress_dropped.is_empty())
        {
            core.progress.note_dropped();
        }
        finished
    }
}

/// Prepares jobs for sending, with `queue` as their default queue, and the current trace context.
pub(crate) fn in_queues(
    jobs: impl Iterator<Item = NewJob>,
    queue: &str,
) -> Result<Vec<v1::NewJob>, Error> {
    let jobs = jobs.map(|job| job.checked(queue));
    let mut jobs = jobs.collect::<Result<Vec<_>, _>>()?;
    // A larger message would make the server close the stream, which other calls share.
    match jobs.iter().map(Message::encoded_len).sum() {
        0..=JOBS_BYTES_MAX => {
            if let Some(context) = TraceContext::current() {
                add_trace(&mut jobs, &context);
            }
            Ok(jobs)
        }
        bytes => Err(Error::InvalidArgument {
            reason: "INVALID_ARGUMENT".to_owned(),
            message: format!("the jobs total {bytes} bytes; the limit is 1.25 MiB"),
        }),
    }
}

/// Adds a trace context to the jobs of one call, as far as its size allows.
pub(crate) fn add_trace(jobs: &mut [v1::NewJob], context: &TraceContext) {
    let bytes = jobs.iter().map(Message::encoded_len).sum();
    // The call may also carry a result.
    context.add_to(jobs, (JOBS_BYTES_MAX - (72 << 10)).saturating_sub(bytes));
}

/// Rounds up, since 0 often means "never" or "the default".
pub(crate) fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// The delay of a snooze or a retry. A longer one is probably a Unix time.
pub(crate) fn delay_ms(delay: Duration) -> Result<u64, Error> {
    if delay > DELAY_MAX {
        return Err(invalid(format!("the delay of {delay:?} exceeds 20 years")));
    }
    Ok(ms(delay))
}

/// The headers of a job.
pub(crate) type Headers = HashMap<String, String>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_later_jobs_with_a_new_key_are_duplicates() {
        let all = PutJob::all(vec![7, 3, 7, 3, 8], &[3, 7, 3]);
        let are_new = Vec::from_iter(all.iter().map(|it| it.is_new));
        assert_eq!(are_new, [true, false, false, false, true]);
    }
}
