//! Merges plain acks. They share no lane and no request window with other calls.

use std::sync::Arc;

use conclave_proto::v1::{FinishJobsResponse, JobClaim};
use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::{Entry, received};
use crate::{
    error::Error,
    queue::{BoundQueue, JOBS_MAX, job::Finish},
    session::{Core, renewals::Renewable as _},
    transport::shutdown::spawn_or_release,
};

type Ack = Entry<JobClaim, bool>;

/// Acknowledges a job, and returns the response that a call of its own would get. The ack is sent
/// even if the returned future is dropped.
pub(crate) fn ack(
    queue: &BoundQueue,
    claim: JobClaim,
) -> impl Future<Output = Result<FinishJobsResponse, Error>> + use<> {
    let (caller, result) = oneshot::channel();
    let entry = Entry {
        item: claim,
        caller,
    };
    let core = queue.session.core();
    let mut lanes = core.merger.acks.lock();
    if let Some(round) = lanes.get_mut(&queue.name) {
        round.push(entry);
    } else {
        lanes.insert(queue.name.clone(), vec![entry]);
        drop(lanes);
        let dropped = Arc::clone(core);
        let release = move || dropped.merger.acks.clear();
        spawn_or_release(core.transport().runtime(), serve(queue.clone()), release);
    }
    async move {
        Ok(FinishJobsResponse {
            stale: Vec::from_iter(received(result).await?.then_some(claim)),
            ..FinishJobsResponse::default()
        })
    }
}

/// Sends rounds until the lane is idle. `queue` keeps the session open meanwhile.
async fn serve(queue: BoundQueue) {
    let core = queue.session.core();
    while let Some(round) = core.merger.acks.next_round(&queue.name) {
        let calls = round.chunks(JOBS_MAX).map(|acks| send(core, acks));
        let results = join_all(calls).await.into_iter().flatten();
        for (ack, result) in round.into_iter().zip(results) {
            ack.respond(result);
        }
    }
}

/// Returns for each ack whether its claim was stale.
async fn send(core: &Core, acks: &[Ack]) -> Vec<Result<bool, Error>> {
    let finish = Finish {
        acks: acks.iter().map(|ack| ack.item).collect(),
        ..Finish::default()
    };
    // The lane has one queue, so whatever rejects one ack would reject each of the others.
    let finished = finish.send_once(core).await;
    let result = |ack: &Ack| match &finished {
        Ok(finished) => Ok(finished.stale.contains(&ack.item)),
        Err(error) => Err(error.clone()),
    };
    acks.iter().map(result).collect()
}
