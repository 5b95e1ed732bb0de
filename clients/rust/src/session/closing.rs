//! Closes a session in the cluster.
//!
//! A session that could not be closed keeps its locks until it expires. For example, a leader whose
//! token file is replaced late would campaign in a new session, and wait behind its former one. So a
//! close whose token is rejected is repeated, for as long as the session could still exist.

use std::{sync::Arc, time::Duration};

use conclave_proto::v1::CloseSessionRequest;
use tokio::time::{sleep, timeout};

use crate::{
    error::Error,
    outage::TOKEN_PAUSE,
    session_state::LossReason,
    transport::{CALL_TIMEOUT, Transport},
};

/// Returns the result of the first call. Any repetitions continue in the background.
pub(super) async fn close(
    transport: Arc<Transport>,
    request: CloseSessionRequest,
    ttl: Duration,
) -> Result<(), Error> {
    match transport.retry_call(CALL_TIMEOUT, || request).await {
        // The session lives on: another process has attached to it.
        Err(error @ Error::SessionLost(LossReason::Superseded)) => Err(error),
        Ok(_) | Err(Error::SessionLost(_)) => Ok(()),
        Err(error) if transport.is_late_token(&error) => {
            tokio::spawn(timeout(ttl, repeat(transport, request)));
            Err(error)
        }
        Err(error) => Err(error),
    }
}

async fn repeat(transport: Arc<Transport>, request: CloseSessionRequest) {
    loop {
        sleep(TOKEN_PAUSE).await;
        match transport.retry_call(CALL_TIMEOUT, || request).await {
            Err(error) if error.is_retryable() || transport.is_late_token(&error) => {}
            _ => return,
        }
    }
}
