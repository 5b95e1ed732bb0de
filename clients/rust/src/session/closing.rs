//! Closes a session in the cluster.
//!
//! A session that could not be closed keeps its locks until it expires. For example, a leader whose
//! token file is replaced late would campaign in a new session, and wait behind its former one. So a
//! close is repeated in the background, for up to a TTL, if its token is rejected. The same holds if
//! its caller gives up, which loops do long before the client has passed over a hung server.

use std::{sync::Arc, time::Duration};

use conclave_proto::v1::CloseSessionRequest;
use tokio::time::{sleep, timeout};

use crate::{
    error::Error,
    outage::TOKEN_PAUSE,
    session_state::LossReason,
    transport::{CALL_TIMEOUT, Transport},
};

/// Returns the result of the first call.
pub(super) async fn close(
    transport: &Arc<Transport>,
    request: CloseSessionRequest,
    ttl: Duration,
) -> Result<(), Error> {
    let mut repetition = RepeatOnDrop {
        transport,
        request,
        ttl,
        is_needed: true,
    };
    let result = transport.retry_call(CALL_TIMEOUT, || request).await;
    repetition.is_needed = matches!(&result, Err(error) if transport.is_late_token(error));
    match result {
        // The session lives on: another process has attached to it.
        Err(error @ Error::SessionLost(LossReason::Superseded)) => Err(error),
        Ok(_) | Err(Error::SessionLost(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

struct RepeatOnDrop<'a> {
    transport: &'a Arc<Transport>,
    request: CloseSessionRequest,
    ttl: Duration,
    is_needed: bool,
}

impl Drop for RepeatOnDrop<'_> {
    fn drop(&mut self) {
        if self.is_needed {
            let repeating = repeat(Arc::clone(self.transport), self.request, self.ttl);
            self.transport.runtime().spawn(repeating);
        }
    }
}

async fn repeat(transport: Arc<Transport>, request: CloseSessionRequest, ttl: Duration) {
    let is_temporary = |error: Error| error.is_retryable() || transport.is_late_token(&error);
    let call = || transport.retry_call(CALL_TIMEOUT, || request);
    let calls = async {
        while call().await.is_err_and(is_temporary) {
            sleep(TOKEN_PAUSE).await;
        }
    };
    timeout(ttl, calls).await.ok();
}
