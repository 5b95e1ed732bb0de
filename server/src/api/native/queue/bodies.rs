//! Completes the jobs of a response whose bodies are on disk, and holds back new ones while the
//! disk is behind.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use conclave_core::{
    limits,
    payloads::{Missing, PayloadRef},
};
use conclave_primitives::queue::{JobInfo, Query, Taken, payload};
use conclave_proto::internal::{
    Job, JobClaim, JobNack, JobSnooze, NewJob, QueueFinish, queue_command::Command,
};
use tokio::time;

use super::{
    abandoned::{self, claim_of},
    jobs,
};
use crate::{
    budget::{Kind, Reservation, SMALL_BYTES},
    node::{bodies::Contents, context::ServiceContext, status::ApiError},
    storage::payloads::next_read,
};

/// The error of a job whose body is lost.
const LOST: &str = "its body is missing or corrupt on all members that are up";
/// The error that lists show for a job whose body is unreadable.
const UNREADABLE: &str = "its body cannot be read at the moment";
/// How long a job with an unreadable body waits before it is delivered again. Workers then do not
/// spin on it, and it runs soon after the storage is back.
const SNOOZE_MS: u64 = 5_000;
/// The least time for reading bodies, however soon their claims time out. Jobs with very short
/// claims would otherwise never be delivered.
const READ_TIME_MIN: Duration = Duration::from_millis(500);
/// How long a put waits for the packs to catch up before it fails as overloaded. Less than clients
/// wait for a response, so that they get that error and not a timeout.
const HELD_BACK_MAX: Duration = Duration::from_secs(2);

/// Waits while these jobs would only pile up in memory. Returns false if it has waited in vain.
pub(super) async fn wait_for_room(context: &ServiceContext, jobs: &[NewJob]) -> bool {
    let has_room = || !context.handle.holds_back_jobs();
    let is_small = |job: &NewJob| {
        payload::contents_bytes(&job.body, &job.headers) <= limits::INLINE_BYTES_MAX as usize
    };
    // Boxed, so that it does not enlarge the future of every call.
    has_room()
        || jobs.iter().all(is_small)
        || Box::pin(context.wait_until(HELD_BACK_MAX, has_room)).await
}

/// A payload that counts against the budget until its response has been sent.
struct Reserved {
    data: Bytes,
    _reservation: Arc<Reservation>,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Claims that no client can ask for again. They are released on drop.
struct Undelivered<'a> {
    context: &'a Arc<ServiceContext>,
    claims: Vec<JobClaim>,
}

impl Drop for Undelivered<'_> {
    fn drop(&mut self) {
        abandoned::release(self.context, std::mem::take(&mut self.claims));
    }
}

fn lacking(taken: &Taken) -> Option<PayloadRef> {
    payload::reference(taken.number, taken.job.as_ref()?)
}

/// Completes claimed jobs. One without a body is [given back](give_back) instead, so that it neither
/// blocks its queue nor disappears. Unless the call `can_be_retried`, a failure releases all claims.
pub(super) async fn load_taken(
    context: &Arc<ServiceContext>,
    mut taken: Vec<Taken>,
    claim_ms: u64,
    can_be_retried: bool,
) -> Result<Vec<Taken>, ApiError> {
    let wanted = Vec::from_iter(taken.iter().filter_map(lacking));
    if wanted.is_empty() {
        return Ok(taken);
    }
    let contents = match context.bodies.store.read_fresh(&wanted) {
        Some(fresh) => fresh.into_iter().map(Ok).collect(),
        None => {
            let claims = taken.iter().filter(|_| !can_be_retried).map(claim_of);
            let claims = claims.collect();
            let mut undelivered = Undelivered { context, claims };
            let contents = Box::pin(read_in_time(context, &wanted, claim_ms)).await?;
            undelivered.claims.clear();
            contents
        }
    };
    let unreadable = unreadable(&wanted, &contents);
    let jobs = taken.iter_mut().filter_map(|it| it.job.as_mut());
    for (job, data) in jobs.filter(|job| job.payload.is_some()).zip(contents) {
        payload::attach(job, data.ok());
    }
    let incomplete = taken.extract_if(.., |it| lacking(it).is_some());
    give_back(context, incomplete.map(|it| claim_of(&it)), &unreadable);
    Ok(taken)
}

/// Gives up in time to give back claims that last `claim_ms`, since a timeout would cost an attempt.
/// With 0, they last as long as their session.
async fn read_in_time(
    context: &ServiceContext,
    wanted: &[PayloadRef],
    claim_ms: u64,
) -> Result<Contents, ApiError> {
    let within = match claim_ms {
        0 => Duration::MAX,
        ms => Duration::from_millis(ms / 4 * 3).max(READ_TIME_MIN),
    };
    let read = time::timeout(within, read_within_budget(context, wanted)).await;
    read.unwrap_or_else(|_| Ok(vec![Err(Missing::Unreadable); wanted.len()]))
}

async fn read_within_budget(
    context: &ServiceContext,
    wanted: &[PayloadRef],
) -> Result<Contents, ApiError> {
    let bytes = wanted.iter().map(|it| it.bytes as usize).sum();
    if bytes <= SMALL_BYTES {
        return Ok(context.bodies.read(wanted).await);
    }
    // The bodies have their own kind of reservation. The response reserves again, but as another kind,
    // whose floor the bodies cannot take.
    let reservation = Arc::new(context.budget.reserve(Kind::Bodies, bytes).await?);
    let reserved = |data| {
        let _reservation = Arc::clone(&reservation);
        Bytes::from_owner(Reserved { data, _reservation })
    };
    let contents = context.bodies.read(wanted).await.into_iter();
    Ok(contents.map(|data| data.map(reserved)).collect())
}

/// The numbers of the jobs whose bodies may still exist.
fn unreadable(wanted: &[PayloadRef], contents: &Contents) -> BTreeSet<u64> {
    let all = wanted.iter().zip(contents);
    let failed = all.filter(|(_, data)| **data == Err(Missing::Unreadable));
    failed.map(|(it, _)| it.id).collect()
}

/// Snoozes the jobs whose bodies are unreadable, which costs no attempt, and fails the attempts of
/// the others. Has no effect on a job that was only deleted meanwhile.
fn give_back(
    context: &Arc<ServiceContext>,
    claims: impl Iterator<Item = JobClaim>,
    unreadable: &BTreeSet<u64>,
) {
    let mut finish = QueueFinish::default();
    for claim in claims {
        if unreadable.contains(&claim.number) {
            finish.snoozes.push(JobSnooze {
                claim: Some(claim),
                delay_ms: SNOOZE_MS,
                is_undelivered: true,
                group: false,
            });
        } else {
            finish.nacks.push(JobNack {
                claim: Some(claim),
                error: LOST.to_owned(),
                ..JobNack::default()
            });
        }
    }
    if finish != QueueFinish::default() {
        abandoned::spawn_command(context, Command::Finish(finish));
    }
}

/// Completes listed jobs, keeps those that `matches` accepts, and cuts their bodies to a length. A
/// job whose body is missing is shown without it, and says so in its error.
pub(super) async fn load_listed(
    context: &ServiceContext,
    mut listed: Vec<JobInfo>,
    body_bytes_max: usize,
    matches: impl Fn(&Job) -> bool,
) -> Result<Vec<JobInfo>, ApiError> {
    let lacking = |it: &JobInfo| payload::reference(it.number, &it.job);
    let wanted = Vec::from_iter(listed.iter().filter_map(lacking));
    let mut unread = &wanted[..];
    let mut unmatched = BTreeSet::new();
    let mut unreadable_ids = BTreeSet::new();
    let mut incomplete = listed.iter_mut().filter(|it| it.job.payload.is_some());
    while !unread.is_empty() {
        let some = next_read(&mut unread);
        let contents = context.bodies.read(some).await;
        unreadable_ids.extend(unreadable(some, &contents));
        for (data, info) in contents.into_iter().zip(&mut incomplete) {
            payload::attach(&mut info.job, data.ok());
            unmatched.extend((!matches(&info.job)).then_some(info.number));
            // Copy the part of the body that is shown, since a slice would keep the whole read in
            // memory.
            let shown = info.job.body.len().min(body_bytes_max);
            info.job.body = Bytes::copy_from_slice(&info.job.body[..shown]);
        }
    }
    listed.retain(|it| !unmatched.contains(&it.number));
    let lost = Vec::from_iter(listed.iter().filter_map(lacking).map(|it| it.id));
    if lost.is_empty() {
        return Ok(listed);
    }
    // Look up the jobs without a body again. Most likely, they have just finished or been replaced.
    let (_, now, _) = Box::pin(jobs(context, Query::Numbers(lost))).await?;
    let mut now = BTreeMap::from_iter(now.into_iter().map(|it| (it.number, it)));
    let update = |info: JobInfo| {
        if info.job.payload.is_none() {
            return Some(info);
        }
        let mut info = now.remove(&info.number).filter(|it| matches(&it.job))?;
        info.job.body.truncate(body_bytes_max);
        if info.job.payload.is_some() {
            let is_unreadable = unreadable_ids.contains(&info.number);
            info.error = if is_unreadable { UNREADABLE } else { LOST }.to_owned();
        }
        Some(info)
    };
    Ok(listed.into_iter().filter_map(update).collect())
}
