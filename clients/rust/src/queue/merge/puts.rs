//! Merges small puts whose results do not depend on the other jobs of their call.

use std::{
    mem, slice,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use conclave_proto::v1::NewJob;
use futures_util::future::join_all;
use prost::Message as _;
use tokio::{sync::oneshot, task::yield_now};

use super::{Entry, received};
use crate::{
    error::{Error, Failure, TOO_LARGE, incomplete},
    queue::{BoundQueue, JOBS_MAX, PutJob, attempt_put},
    session::{Core, idempotent::execute_now, renewals::Renewable as _},
    transport::shutdown::spawn_or_release,
};

/// A larger job gets a call of its own.
const JOB_BYTES_MAX: usize = 8_000;
/// The size of a merged call, which is small enough for the shared stream.
const CALL_BYTES_MAX: usize = 30 << 10;
/// The most bytes that framing adds to a job.
const FRAMING_BYTES: usize = 3;

type Put = Entry<NewJob, PutJob>;

/// Enqueues a job that names its queue. Dropping the future drops the job if it is still unsent.
pub(crate) async fn put(queue: &BoundQueue, job: NewJob) -> Result<PutJob, Error> {
    let core = queue.session.core();
    if queue.guard.is_some() || !may_merge(&job) {
        return alone(queue, &job).await;
    }
    let (caller, result) = oneshot::channel();
    join(core, Entry { item: job, caller });
    received(result).await
}

/// Keys and batches are judged per call, so other jobs in it could change the result. And a merged
/// job is retried after its caller has left, so it could overtake a later one of its group.
fn may_merge(job: &NewJob) -> bool {
    let is_keyed = !job.key.is_empty() || job.replace;
    let is_ordered = !job.group.is_empty() || !job.batch.is_empty() || !job.after.is_empty();
    !is_keyed && !is_ordered && job.encoded_len() <= JOB_BYTES_MAX
}

async fn alone(queue: &BoundQueue, job: &NewJob) -> Result<PutJob, Error> {
    let put = queue.send(slice::from_ref(job)).await?;
    put.first().copied().ok_or_else(|| incomplete("numbers"))
}

/// Adds a put to the next round. A task sends it, since a caller that is not polled would block
/// the lane.
fn join(core: &Arc<Core>, put: Put) {
    let mut lanes = core.merger.puts.lock();
    let Some(round) = lanes.get_mut(&put.item.queue) else {
        let queue = put.item.queue.clone();
        lanes.insert(queue.clone(), vec![put]);
        drop(lanes);
        let rounds = serve(Arc::clone(core), queue);
        let dropped = Arc::clone(core);
        let release = move || dropped.merger.puts.clear();
        spawn_or_release(core.transport().runtime(), rounds, release);
        return;
    };
    // During an outage, callers with deadlines must not pile up jobs.
    if round.len() == round.capacity() {
        round.retain(is_awaited);
        round.reserve(round.len());
    }
    round.push(put);
}

fn is_awaited(put: &Put) -> bool {
    !put.caller.is_closed()
}

/// Sends rounds until the lane is idle.
async fn serve(core: Arc<Core>, queue: String) {
    while let Some(round) = core.merger.puts.next_round(&queue) {
        join_all(
            calls(round)
                .into_iter()
                .map(|puts| send_or_split(&core, puts)),
        )
        .await;
        // Let the callers that were just woken join the next round.
        yield_now().await;
    }
}

/// Divides a round into calls.
fn calls(round: Vec<Put>) -> Vec<Vec<Put>> {
    let mut calls = Vec::<Vec<Put>>::new();
    let mut room = 0;
    for put in round {
        let bytes = put.item.encoded_len() + FRAMING_BYTES;
        match calls.last_mut() {
            Some(call) if bytes <= room && call.len() < JOBS_MAX => call.push(put),
            _ => {
                calls.push(vec![put]);
                room = CALL_BYTES_MAX;
            }
        }
        room -= bytes;
    }
    calls
}

async fn send_or_split(core: &Core, puts: Vec<Put>) {
    let rejected = send(core, puts).await;
    join_all(rejected.into_iter().map(|put| send(core, vec![put]))).await;
}

/// Makes one call and responds to its callers. If several puts were definitely rejected, perhaps
/// for only one of them, returns them instead.
async fn send(core: &Core, mut puts: Vec<Put>) -> Vec<Put> {
    let _room = core.window.call().await;
    puts.retain(is_awaited);
    if puts.is_empty() {
        return puts;
    }
    let is_uncertain = AtomicBool::new(false);
    let jobs = Vec::from_iter(puts.iter_mut().map(|put| mem::take(&mut put.item)));
    let attempt = |number| {
        let attempt = attempt_put(core, number, jobs.clone(), None);
        async {
            attempt.await.inspect_err(|failed| {
                let is_unknown = matches!(failed.failure, Failure::Unknown { .. });
                is_uncertain.fetch_or(is_unknown, Ordering::Relaxed);
            })
        }
    };
    let response = tokio::select! {
        response = execute_now(core, attempt) => response,
        () = abandoned(&mut puts) => return Vec::new(),
    };
    let is_uncertain = is_uncertain.into_inner();
    let results = match response {
        Err(error) if puts.len() > 1 && is_definite(&error, is_uncertain) => {
            let restored = |(put, item)| Entry { item, ..put };
            return puts.into_iter().zip(jobs).map(restored).collect();
        }
        // A proxy has rejected the retry of a call that may have been applied.
        Err(Error::InvalidArgument { message, .. }) if puts.len() > 1 => {
            Err(Error::OutcomeUnknown { message })
        }
        response => response.map(|it| PutJob::all(it.numbers, &it.known)),
    };
    for (index, put) in puts.into_iter().enumerate() {
        put.respond(match &results {
            Ok(all) => all.get(index).copied().ok_or_else(|| incomplete("numbers")),
            Err(error) => Err(error.clone()),
        });
    }
    Vec::new()
}

/// Resolves once no caller waits any longer.
async fn abandoned(puts: &mut [Put]) {
    for put in puts {
        put.caller.closed().await;
    }
}

/// Whether no attempt was applied. `is_uncertain`: an earlier attempt had no known outcome.
pub(crate) fn is_definite(error: &Error, is_uncertain: bool) -> bool {
    match error {
        // The cluster has not looked at the retry.
        error if error.is_turned_away() => !is_uncertain,
        // A retry of an applied call would have succeeded, unless a proxy stopped it.
        Error::QueueFull { .. } => true,
        Error::InvalidArgument { message, .. } if !message.starts_with(TOO_LARGE) => true,
        error => !is_uncertain && !error.may_have_applied(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_login_says_nothing_about_an_earlier_attempt() {
        let rejected = Error::InvalidArgument {
            reason: "INVALID_ARGUMENT".into(),
            message: "etcdserver: authentication failed".into(),
        };
        assert!(is_definite(&rejected, false) && !is_definite(&rejected, true));
    }
}
