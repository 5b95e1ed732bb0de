//! Grants the membership requests that starting servers send to the peer port: to be added, or to
//! have their former member removed. The checks are those of an operator's calls. Unlike an
//! operator, a server must also be the one at the address that it names.

use conclave_core::{
    auth::{Caller, ROOT},
    ids::NodeId,
    roster::Refusal,
};
use conclave_proto::{
    etcd::etcdserverpb::{AuthenticateRequest, MemberAddRequest, MemberRemoveRequest},
    internal::SeatRequest,
};
use tokio::sync::mpsc;

use super::{Etcd, auth, cluster, status::Error};
use crate::{
    auth::identity::Identity,
    methods::Method,
    node::{
        caller::{self, Credentials},
        status::ApiError,
    },
    peers::membership::Application,
};

/// Decides on one application at a time, as the leader does.
pub(crate) async fn grant_all(etcd: Etcd, mut applications: mpsc::Receiver<Application>) {
    while let Some(Application {
        request,
        origin,
        outcome,
    }) = applications.recv().await
    {
        if !outcome.is_closed() {
            let granted = Box::pin(grant(&etcd, request, origin.is_certified));
            let granted = caller::at(origin.address.into(), granted).await;
            outcome.send(granted).ok();
        }
    }
}

async fn grant(etcd: &Etcd, request: SeatRequest, is_certified: bool) -> Result<(), String> {
    if !etcd.handle.takes_calls() {
        return Err(explain(ApiError::CatchingUp.into()));
    }
    let identity = if is_certified {
        Caller::Member.into()
    } else {
        log_in(etcd, &request).await.map_err(explain)?
    };
    let method = match request.vacates {
        0 => Method::MemberAdd,
        _ => Method::MemberRemove,
    };
    caller::scope(identity, async {
        // Admit the caller first, so that only one with the permission can make this member dial an
        // address.
        etcd.admit_caller(method)
            .await
            .map_err(|it| explain(it.into()))?;
        etcd.peers.confirm(&request).await?;
        match request.vacates {
            0 => add(etcd, request).await.map_err(explain),
            _ => vacate(etcd, request).await.map_err(explain),
        }
    })
    .await
}

async fn log_in(etcd: &Etcd, request: &SeatRequest) -> Result<Identity, Error> {
    if request.user.is_empty() {
        return Ok(Identity::default());
    }
    let (name, password) = (request.user.clone(), request.password.clone());
    let login = auth::authenticate(etcd, AuthenticateRequest { name, password }).await?;
    Ok(Credentials::Token(login.token).verify(etcd).await?)
}

async fn add(etcd: &Etcd, request: SeatRequest) -> Result<(), Error> {
    let request = MemberAddRequest {
        peer_ur_ls: vec![request.peer_url],
        is_learner: request.is_learner,
    };
    cluster::add(etcd, request).await.map(drop)
}

async fn vacate(etcd: &Etcd, request: SeatRequest) -> Result<(), Error> {
    let id = request.vacates;
    let members = etcd.peers.named_members(&etcd.handle.status());
    let member = members.seats.get(&NodeId(id));
    if member.is_none_or(|it| it.name != request.name || it.peer_url != request.peer_url) {
        return Err(Error::Members(Refusal::NotFound));
    }
    cluster::remove(etcd, MemberRemoveRequest { id })
        .await
        .map(drop)
}

/// The reason for a rejection, for the applicant's log.
fn explain(error: Error) -> String {
    let advice = match &error {
        Error::Auth(_) | Error::Api(ApiError::Denied(_)) => format!(
            "; authentication is enabled, so set CONCLAVE_USER and CONCLAVE_PASSWORD to a user \
             with the role {ROOT}, or use certificates with --peer-trusted-ca-file"
        ),
        Error::Members(Refusal::Busy | Refusal::NoMajority) => {
            "; start the members that are down".to_owned()
        }
        Error::Members(Refusal::TooManyVoters | Refusal::TooManyLearners) => {
            "; remove one with `conclave member remove`".to_owned()
        }
        _ => String::new(),
    };
    error.into_status().message().replace("etcdserver: ", "") + &advice
}
