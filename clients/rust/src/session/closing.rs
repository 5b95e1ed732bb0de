//! Closes a session in the cluster.
//!
//! A session that could not be closed keeps its locks until it expires. For example, a leader whose
//! token file is replaced late would campaign in a new session, and wait behind its former one. So a
//! close is repeated in the background, for up to a TTL, if its token is rejected or no server
//! responds. The same holds if its caller gives up, as loops do long before the client has passed over
//! a hung server.

use std::{sync::Arc, time::Duration};

use conclave_proto::v1::CloseSessionRequest;
use tokio::time::{sleep, timeout};

use crate::{
    error::Error,
    outage::TOKEN_PAUSE,
    session_state::LossReason,
    transport::{CALL_TIMEOUT, Transport, shutdown::OnDrop},
};

/// Succeeds if the session no longer exists. Tries for [`CALL_TIMEOUT`], and does not wait for the
/// repetitions in the background.
pub(super) async fn close(
    transport: &Arc<Transport>,
    request: CloseSessionRequest,
    ttl: Duration,
) -> Result<(), Error> {
    let repetition = OnDrop::new(|| {
        let repeating = repeat(Arc::clone(transport), request, ttl);
        transport.runtime().spawn(repeating);
    });
    let result = transport.retry_call(CALL_TIMEOUT, || request).await;
    if !matches!(&result, Err(error) if is_temporary(transport, error)) {
        repetition.disarm();
    }
    match result {
        // The session lives on: another process has attached to it.
        Err(error @ Error::SessionLost(LossReason::Superseded)) => Err(error),
        Ok(_) | Err(Error::SessionLost(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

async fn repeat(transport: Arc<Transport>, request: CloseSessionRequest, ttl: Duration) {
    let call = || transport.retry_call(CALL_TIMEOUT, || request);
    let calls = async {
        while call().await.is_err_and(|it| is_temporary(&transport, &it)) {
            sleep(TOKEN_PAUSE).await;
        }
    };
    timeout(ttl, calls).await.ok();
}

fn is_temporary(transport: &Transport, error: &Error) -> bool {
    error.is_retryable() || transport.is_late_token(error)
}
