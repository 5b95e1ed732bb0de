//! Checks server readiness through the gRPC health service.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::{Code, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus,
    health_client::HealthClient,
};

use crate::{
    client::Client,
    error::{Error, describe},
    transport::login::Channel,
};

/// Longer than the server's timeout for its self-check read.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether one server can serve requests.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Readiness {
    /// The address of the server.
    pub endpoint: String,
    /// [`Error::Server`] with the reason `NOT_READY` if the server reports that it is not ready,
    /// and [`Error::Unreachable`] if it does not respond.
    pub result: Result<(), Error>,
    /// The names of the members to which the server has no connection.
    pub missing_members: Vec<String>,
    /// The names of the voters, as far as the server knows.
    #[doc(hidden)]
    pub voters: Vec<String>,
    /// The ID of its cluster, in hexadecimal.
    #[doc(hidden)]
    pub cluster_id: Option<String>,
    /// If the server is ready, a text that identifies its term and its leader's process.
    #[doc(hidden)]
    pub leader: Option<String>,
}

impl Client {
    /// Runs the checks of `/readyz` once on every known server, concurrently. Needs no login.
    pub async fn readiness(&self) -> Vec<Readiness> {
        let servers = self.transport.all().into_iter();
        join_all(servers.map(|(endpoint, channel)| probe(endpoint, channel))).await
    }
}

pub(super) async fn probe(endpoint: String, channel: Channel) -> Readiness {
    // A login would wait for a leader.
    let checked = timeout(CHECK_TIMEOUT, check(channel.without_login())).await;
    let response = match checked {
        Ok(checked) => checked.map_err(|status| describe(&status)),
        Err(_) => Err("no response".to_owned()),
    };
    let names = |key| Vec::from_iter(response.iter().flat_map(|it| texts(it, key)));
    Readiness {
        endpoint,
        missing_members: names("conclave-missing-bin"),
        voters: names("conclave-voter-bin"),
        cluster_id: names("conclave-cluster-bin").pop(),
        leader: names("conclave-leader-bin").pop(),
        result: response.map_or_else(
            |message| Err(Error::Unreachable { message }),
            |it| verdict(&it),
        ),
    }
}

async fn check(channel: Channel) -> Result<Response<HealthCheckResponse>, Status> {
    let mut health = HealthClient::new(channel);
    let service = "readyz".to_owned();
    match health.check(HealthCheckRequest { service }).await {
        // etcd knows no such service.
        Err(status) if status.code() == Code::NotFound => {
            health.check(HealthCheckRequest::default()).await
        }
        checked => checked,
    }
}

fn verdict(response: &Response<HealthCheckResponse>) -> Result<(), Error> {
    if response.get_ref().status() == ServingStatus::Serving {
        return Ok(());
    }
    let problem = texts(response, "conclave-problem-bin").pop();
    Err(Error::Server {
        reason: "NOT_READY".to_owned(),
        message: problem.unwrap_or_else(|| "see its /readyz".to_owned()),
    })
}

fn texts(response: &Response<HealthCheckResponse>, key: &str) -> Vec<String> {
    let values = response.metadata().get_all_bin(key).into_iter();
    values
        .filter_map(|value| String::from_utf8(value.to_bytes().ok()?.into()).ok())
        .collect()
}
