//! Holds back what would be granted too early after a restore.
//!
//! A program holds `deploy` when its cluster is lost, and goes on until its session's TTL has passed. An
//! operator restores a backup on other machines within that time. The new cluster knows nothing of that
//! holder, and would grant `deploy` to a second one.
//!
//! So for a while after a restore, no member submits a command that can
//! grant a lock, a leadership, a slot or a job. A write of a key with a lease counts too, since that is
//! how etcd's clients lock. Such a call waits for as long as it would wait for a holder, and all
//! others are served at once.

use std::time::Duration;

use conclave_core::replica::Failure;
use conclave_primitives::{contention, coordinator::Command};
use conclave_proto::internal::{
    Put, Txn, command::Body, guarded_write::Write, operation::Operation, queue_command,
};
use tokio::time::{self, Instant};

use super::{context::ServiceContext, status::ApiError};

/// How often a held call checks the wait. Thousands may be held.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long this command may be held, or `None` if it grants nothing.
pub(super) fn patience_of(command: &Command) -> Option<Duration> {
    let wait_ms = match command {
        Command::Contention(command) => match &**command {
            contention::Command::LockAcquire(it) => it.wait_ms,
            contention::Command::LockAcquireSet(it) => it.wait_ms,
            contention::Command::ElectCampaign(it) => it.wait_ms,
            contention::Command::SlotsJoin(_) => None,
            _ => return None,
        },
        Command::Queue(command) => match &command.command {
            Some(queue_command::Command::Take(it)) => it.wait_ms,
            _ => return None,
        },
        _ => return None,
    };
    Some(wait_ms.map_or(Duration::MAX, Duration::from_millis))
}

/// Like [`patience_of`], for a command on keys.
pub(super) fn patience_of_write(body: &Body) -> Option<Duration> {
    let has_lease = match body {
        Body::Put(put) => is_leased(put),
        Body::Txn(txn) => puts_with_lease(txn),
        Body::GuardedWrite(guarded) => match &guarded.write {
            Some(Write::Put(put)) => is_leased(put),
            Some(Write::Txn(txn)) => puts_with_lease(txn),
            Some(Write::DeleteRange(_)) | None => false,
        },
        _ => false,
    };
    has_lease.then_some(Duration::MAX)
}

fn is_leased(put: &Put) -> bool {
    put.lease != 0
}

fn puts_with_lease(txn: &Txn) -> bool {
    let mut operations = txn.success.iter().chain(&txn.failure);
    operations.any(|it| match &it.operation {
        Some(Operation::Put(put)) => is_leased(put),
        Some(Operation::Txn(nested)) => puts_with_lease(nested),
        _ => false,
    })
}

/// Resolves once the cluster grants. Fails with an error that clients retry if that takes longer than
/// `patience`.
pub(super) async fn hold(context: &ServiceContext, patience: Duration) -> Result<(), ApiError> {
    let began = Instant::now();
    loop {
        match context.peers.grants_wait().as_millis() as u64 {
            0 => return Ok(()),
            left_ms if began.elapsed() >= patience => {
                return Err(ApiError::AwaitsFormerHolders(left_ms.div_ceil(1_000)));
            }
            _ => {}
        }
        tokio::select! {
            () = time::sleep(POLL_INTERVAL) => {}
            () = context.hub.closed() => return Err(Failure::ShuttingDown.into()),
        }
    }
}
