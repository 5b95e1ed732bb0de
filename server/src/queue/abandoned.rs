//! Takes jobs for calls without a number, which clients cannot repeat. If the client of such a call
//! goes away, its wait ends. Jobs that were claimed for it are released, which does not count as an
//! attempt.

use std::{convert::Infallible, sync::Arc, time::Duration};

use conclave_core::replica::Failure;
use conclave_primitives::{Reply, queue::Reply::Taken};
use conclave_proto::internal::{
    JobClaim, QueueFinish, QueueGone, QueueTake, queue_command::Command,
};
use tokio::{sync::oneshot, time::sleep};

use super::{Caller, NOBODY, execute};
use crate::{caller, gateway::Gateway, replicated::Header, status::Refusal};

const GONE_AGAIN_AFTER: Duration = Duration::from_secs(1);

type Answer = Result<(Header, Reply), Refusal>;

/// Takes jobs for a call without a number.
pub(super) async fn take(gateway: &Arc<Gateway>, caller: Caller, take: QueueTake) -> Answer {
    let tag = gateway.tag();
    let (mut answer, answered) = oneshot::channel();
    let mut waiting = Waiting {
        gateway: Arc::clone(gateway),
        answered,
    };
    let gateway = Arc::clone(gateway);
    let take = Command::Take(QueueTake { tag, ..take });
    caller::spawn(async move {
        let taken = tokio::select! {
            taken = execute(&gateway, caller, take) => taken,
            never = end_wait(&gateway, &mut answer, tag) => match never {},
        };
        if let Err(untaken) = answer.send(taken) {
            release(&gateway, claims(untaken));
        }
    });
    let answer = (&mut waiting.answered).await;
    answer.unwrap_or(Err(Failure::OutcomeUnknown.into()))
}

/// Ends the wait once its client has gone. It keeps trying, since the command can overtake the take.
async fn end_wait(
    gateway: &Arc<Gateway>,
    answer: &mut oneshot::Sender<Answer>,
    tag: u64,
) -> Infallible {
    answer.closed().await;
    loop {
        say(gateway, Command::Gone(QueueGone { tag }));
        sleep(GONE_AGAIN_AFTER).await;
    }
}

/// A client that waits for its answer. Dropping this means that the client has gone.
struct Waiting {
    gateway: Arc<Gateway>,
    answered: oneshot::Receiver<Answer>,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.answered.close();
        // The answer may have arrived without the client having read it.
        if let Ok(untaken) = self.answered.try_recv() {
            release(&self.gateway, claims(untaken));
        }
    }
}

fn claims(untaken: Answer) -> Vec<JobClaim> {
    let Ok((_, Reply::Queue(Taken(jobs)))) = untaken else {
        return Vec::new();
    };
    let claims = jobs.iter().map(|taken| JobClaim {
        number: taken.number,
        token: taken.token,
    });
    claims.collect()
}

/// Releases jobs that no client has received.
pub(super) fn release(gateway: &Arc<Gateway>, releases: Vec<JobClaim>) {
    if !releases.is_empty() {
        let finish = QueueFinish {
            releases,
            ..QueueFinish::default()
        };
        say(gateway, Command::Finish(finish));
    }
}

/// Sends a command in the background. If it fails, claims and waits time out on their own.
fn say(gateway: &Arc<Gateway>, command: Command) {
    let gateway = Arc::clone(gateway);
    gateway.on_loan.clone().spawn(caller::as_member(async move {
        execute(&gateway, NOBODY, command).await.ok();
    }));
}
