//! The connection to one instance, and whether it can take calls.

use std::{error::Error as _, time::Duration};

use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::error::describe;

/// Includes the time to connect.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Link {
    pub(super) address: String,
    /// The channel while the instance is up; otherwise, why it is down.
    state: watch::Sender<Result<Channel, String>>,
}

impl Link {
    pub(super) fn new(address: String) -> Link {
        Link {
            address,
            state: watch::Sender::new(Err("no response yet".to_owned())),
        }
    }

    pub(super) fn state(&self) -> Result<Channel, String> {
        self.state.borrow().clone()
    }

    /// Marks the instance as down until it responds to a probe.
    pub(super) fn fail(&self, reason: String) {
        drop(self.state.send_replace(Err(reason)));
    }

    /// Resolves when the instance is down.
    pub(super) async fn down(&self) {
        drop(self.state.subscribe().wait_for(Result::is_err).await);
    }

    /// Probes the instance whenever it is down, and calls `on_up` each time it responds.
    pub(super) async fn maintain(&self, endpoint: Endpoint, on_up: impl Fn()) {
        let mut pause = PAUSE_MIN;
        loop {
            let channel = endpoint.connect_lazy();
            let reason = loop {
                if let Err(reason) = probe(channel.clone()).await {
                    break reason;
                }
                pause = PAUSE_MIN;
                drop(self.state.send_replace(Ok(channel.clone())));
                on_up();
                self.down().await;
            };
            tracing::debug!(self.address, reason, "the instance is unreachable");
            self.fail(reason);
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }
}

/// Succeeds on any response, even `UNIMPLEMENTED`. An open connection would prove too little: the
/// kernel accepts one for a hung process, and a proxy for a dead one.
async fn probe(channel: Channel) -> Result<(), String> {
    let mut health = HealthClient::new(channel);
    match timeout(PROBE_TIMEOUT, health.check(HealthCheckRequest::default())).await {
        Err(_) => Err("no response".to_owned()),
        // Only transport errors have a source.
        Ok(Err(status)) if status.source().is_some() => Err(describe(&status)),
        Ok(_) => Ok(()),
    }
}
