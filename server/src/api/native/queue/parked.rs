//! Claims jobs for calls with a request ID. The wait outlives a dropped call, so that a retry finds
//! it, but it is parked meanwhile: jobs must not go to a process that has ended.

use std::sync::Arc;

use conclave_core::replica::Failure;
use conclave_primitives::coordinator::{self, Reply};
use conclave_proto::internal::{QueueCommand, QueuePark, QueueTake, queue_command::Command};

use super::{Caller, guarded_command};
use crate::node::{
    caller,
    context::ServiceContext,
    replicated::{Header, clean_up, run},
    status::ApiError,
};

pub(super) async fn take(
    context: &Arc<ServiceContext>,
    caller: Caller,
    take: QueueTake,
) -> Result<(Header, Reply), ApiError> {
    let tag = context.tag();
    let park = QueuePark {
        session_id: caller.session_id,
        request: caller.number.as_ref().map_or(0, |number| number.request),
        tag,
    };
    let park = (take.wait_ms != Some(0)).then_some(park);
    // Not through `execute`, whose future would hold copies of both arguments while the take waits.
    let command = guarded_command(caller, Command::Take(QueueTake { tag, ..take }))?;
    let mut call = OpenCall { context, park };
    let outcome = run(context, command).await;
    if outcome != Err(Failure::OutcomeUnknown.into()) {
        call.park = None;
    }
    outcome
}

/// Reports on drop that the call has ended, unless `park` is `None`.
struct OpenCall<'a> {
    context: &'a Arc<ServiceContext>,
    park: Option<QueuePark>,
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        let Some(park) = self.park else {
            return;
        };
        let body = coordinator::command(QueueCommand {
            command: Some(Command::Park(park)),
            ..QueueCommand::default()
        });
        let context = Arc::clone(self.context);
        // If parking fails, the wait stays as it is.
        let park = async move { clean_up(&context, body).await };
        self.context.pending_cleanup.spawn(caller::as_member(park));
    }
}
