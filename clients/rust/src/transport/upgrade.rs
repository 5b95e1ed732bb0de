//! Keeps the request fields of 0.2.0 away from the servers of 0.1.7.
//!
//! Such a server drops a field that it does not know. It would delete the schedule of another queue, or
//! run a job that awaits a misspelled batch. The client may also fail over to it in the middle of a call.
//!
//! **A call with such a field is sent only once a member has reported apply version 11.** From then on
//! no older server can be a member, so the client asks only until it has seen that.

use std::sync::{Arc, atomic::Ordering};

use conclave_proto::v1::{StatusRequest, cluster_client::ClusterClient};

use super::{ATTEMPT_TIMEOUT, Failed, Transport};
use crate::error::{Error, Failure};

const APPLY_VERSION: u32 = 11;

impl Transport {
    /// The first step of an attempt that has a new field. `what` names the feature for the user.
    pub(crate) async fn require_upgrade(self: &Arc<Self>, what: &str) -> Result<(), Failed> {
        if self.is_upgraded.load(Ordering::Relaxed) {
            return Ok(());
        }
        let call = |line| async move { ClusterClient::new(line).status(StatusRequest {}).await };
        let status = Box::pin(self.attempt(ATTEMPT_TIMEOUT, call)).await;
        let failure = match status.map_err(unsent)?.apply_version {
            APPLY_VERSION.. => {
                self.is_upgraded.store(true, Ordering::Relaxed);
                return Ok(());
            }
            0 => Failure::NotApplied {
                message: "the members have not agreed on a version yet".to_owned(),
                is_reached: true,
                leader: None,
            },
            _ => Failure::Rejected(Error::old_server(format!(
                "servers of 0.2.0 or later, whose upgrade is finished, are needed for {what}"
            ))),
        };
        let moved = false;
        Err(Failed { failure, moved })
    }
}

/// Whatever has become of the question, the call itself was not sent.
fn unsent(mut failed: Failed) -> Failed {
    if let Failure::Unknown {
        message,
        is_reached,
    } = failed.failure
    {
        failed.failure = Failure::NotApplied {
            message,
            is_reached,
            leader: None,
        };
    }
    failed
}
