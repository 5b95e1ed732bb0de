//! Claims jobs for calls without a request ID, which clients cannot retry. If the client
//! disconnects, its wait ends, and jobs claimed for it are released without using up an attempt.

use std::{convert::Infallible, sync::Arc, time::Duration};

use conclave_core::replica::Failure;
use conclave_primitives::{
    coordinator::Reply,
    queue::{self, Reply::Taken},
};
use conclave_proto::internal::{
    JobClaim, QueueFinish, QueueGone, QueueTake, queue_command::Command,
};
use tokio::{sync::oneshot, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{Caller, NOBODY, execute};
use crate::node::{caller, context::ServiceContext, replicated::Header, status::ApiError};
use crate::{methods::Method, node::latency};

/// How often the cancel of an abandoned take is repeated until the take ends. Each attempt is a log
/// entry, and the first usually suffices.
const CANCEL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

type TakeResult = Result<(Header, Reply), ApiError>;

/// Claims jobs for a call without a request ID. `outdated` withdraws its wait, but jobs that have
/// been handed to it by then are still returned.
pub(super) async fn take(
    context: &Arc<ServiceContext>,
    caller: Caller,
    take: QueueTake,
    outdated: Option<CancellationToken>,
) -> TakeResult {
    let tag = context.tag();
    let (mut sender, receiver) = oneshot::channel();
    let mut waiting = Waiting {
        context: Arc::clone(context),
        receiver,
    };
    let context = Arc::clone(context);
    let take = Command::Take(QueueTake { tag, ..take });
    let (report, mut reported) = oneshot::channel();
    caller::spawn(async move {
        let (taken, timing) = tokio::select! {
            taken = latency::timed(Method::QueueTake, execute(&context, caller, take)) => taken,
            never = end_wait(&context, &mut sender, outdated, tag) => match never {},
        };
        report.send(timing).ok();
        if let Err(untaken) = sender.send(taken) {
            release(&context, claims(untaken));
        }
    });
    let result = (&mut waiting.receiver).await;
    latency::add(reported.try_recv().unwrap_or_default());
    result.unwrap_or(Err(Failure::OutcomeUnknown.into()))
}

/// Cancels the wait once the client disconnects. Retries, since the cancel can overtake the take.
async fn end_wait(
    context: &Arc<ServiceContext>,
    sender: &mut oneshot::Sender<TakeResult>,
    outdated: Option<CancellationToken>,
    tag: u64,
) -> Infallible {
    match outdated {
        Some(outdated) => _ = outdated.run_until_cancelled(sender.closed()).await,
        None => sender.closed().await,
    }
    loop {
        spawn_command(context, Command::Gone(QueueGone { tag }));
        sleep(CANCEL_RETRY_INTERVAL).await;
    }
}

/// A client waiting for its response. Dropped when the client disconnects.
struct Waiting {
    context: Arc<ServiceContext>,
    receiver: oneshot::Receiver<TakeResult>,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.receiver.close();
        // Release the claims of a response that has arrived but was not read.
        if let Ok(untaken) = self.receiver.try_recv() {
            release(&self.context, claims(untaken));
        }
    }
}

fn claims(untaken: TakeResult) -> Vec<JobClaim> {
    let Ok((_, Reply::Queue(Taken(jobs)))) = untaken else {
        return Vec::new();
    };
    jobs.iter().map(claim_of).collect()
}

pub(super) fn claim_of(taken: &queue::Taken) -> JobClaim {
    JobClaim {
        number: taken.number,
        token: taken.token,
        ..JobClaim::default()
    }
}

/// Releases jobs that no client has received.
pub(super) fn release(context: &Arc<ServiceContext>, releases: Vec<JobClaim>) {
    if !releases.is_empty() {
        let finish = QueueFinish {
            releases,
            ..QueueFinish::default()
        };
        spawn_command(context, Command::Finish(finish));
    }
}

/// Sends a command in the background. If it fails, claims and waits time out on their own.
pub(super) fn spawn_command(context: &Arc<ServiceContext>, command: Command) {
    let context = Arc::clone(context);
    context
        .pending_cleanup
        .clone()
        .spawn(caller::as_member(async move {
            execute(&context, NOBODY, command).await.ok();
        }));
}
