//! Resumes a session after a process restart: attaches with its credentials, and takes over its
//! grants and pending requests.

use std::{future::IntoFuture, pin::Pin, time::Duration};

use conclave_proto::v1::{
    self, AttachSessionRequest, AttachSessionResponse, Place, RenewSessionRequest,
    session_client::SessionClient,
};

use tokio::time::Instant;

use crate::{
    client::Client,
    clock,
    error::{Error, incomplete},
    primitives::{
        contention::{Contended, Held, Pending},
        election::Leadership,
        lock::LockGuard,
    },
    session::{
        Session,
        credentials::{Credentials, nonce},
        requests::{Granted, Requests},
    },
    session_state::SessionState,
    transport::{ATTEMPT_TIMEOUT, CALL_TIMEOUT},
};

/// A resumed session, with its locks and elections; see [`Client::resume`].
#[derive(Debug)]
#[must_use = "dropping it releases everything that was resumed"]
pub struct Resumed {
    /// The resumed session.
    pub session: Session,
    /// The locks that the session held when this program attached. If several reentrant requests
    /// share a lock, each has its own guard.
    pub guards: Vec<LockGuard>,
    /// The elections in which the session led at that time.
    pub leaderships: Vec<Leadership>,
    /// The locks for which the session still waits, as chosen by `keep`.
    pub waiting: Vec<Waiting>,
    /// The elections in which the session is still a candidate, as chosen by `keep`.
    pub campaigns: Vec<Candidacy>,
}

/// A lock request from an earlier run of this program, which kept its place in the queue. Await it
/// to acquire the lock; dropping it cancels the request.
#[derive(Debug)]
#[must_use = "dropping it cancels the lock request"]
pub struct Waiting {
    session: Session,
    pending: Pending,
}

impl Waiting {
    /// The name of the lock.
    pub fn name(&self) -> &str {
        self.session.relative(&self.pending.contended().name)
    }

    /// The owner of the request; empty by default.
    pub fn owner(&self) -> &str {
        &self.pending.contended().owner
    }
}

impl IntoFuture for Waiting {
    type Output = Result<LockGuard, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async {
            let granted = self
                .pending
                .granted_within(self.session, None, Instant::now());
            granted.await.map(LockGuard)
        })
    }
}

/// A campaign that an earlier run of this program began. Await it to become the leader; dropping it
/// withdraws the candidate.
#[derive(Debug)]
#[must_use = "dropping it withdraws the candidate"]
pub struct Candidacy {
    session: Session,
    pending: Pending,
}

impl Candidacy {
    /// The name of the election.
    pub fn name(&self) -> &str {
        self.session.relative(&self.pending.contended().name)
    }

    /// The candidate's owner; empty by default.
    pub fn owner(&self) -> &str {
        &self.pending.contended().owner
    }
}

impl IntoFuture for Candidacy {
    type Output = Result<Leadership, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async {
            let granted = self
                .pending
                .granted_within(self.session, None, Instant::now());
            granted.await.map(Leadership::new)
        })
    }
}

/// Reads a session's grants and waits, attaches to it, and renews it once to learn its deadline.
pub(crate) async fn resume(
    client: &Client,
    credentials: &Credentials,
    mut keep: impl FnMut(&str, &str) -> bool,
) -> Result<Resumed, Error> {
    let request = AttachSessionRequest {
        session_id: credentials.session_id,
        secret: credentials.secret.to_bytes(),
        ..AttachSessionRequest::default()
    };
    let present = attach(client, request.clone()).await?;
    let namespace = &client.namespace;
    let waits = present.places.iter().flat_map(|place| &place.contends);
    let grants = waits.chain(&present.grants);
    let mut locks = grants.flat_map(|it| it.other_locks.iter().chain([&it.lock]));
    if let Some(lock) = locks.find(|lock| !namespace.contains(lock)) {
        return Err(namespace.rejects(&format!("the session contends for `{lock}`")));
    }
    let wanted = present.places.iter().filter(|place| {
        let contends = place.contends.as_ref();
        place.request != 0
            && contends.is_some_and(|grant| keep(namespace.relative(&grant.lock), &grant.owner))
    });
    let wanted: Vec<u64> = wanted.map(|place| place.request).collect();
    let attached = attach(
        client,
        AttachSessionRequest {
            replaces: present.attachment,
            nonce: nonce(),
            wanted: wanted.clone(),
            ..request
        },
    )
    .await?;
    let state = confirm(client, credentials, &attached).await?;
    let mut requests = Requests::attached(attached.attachment, attached.last_request);
    wanted.iter().for_each(|request| requests.resume(*request));
    let ttl = Duration::from_millis(attached.ttl_ms);
    let session = Session::start(client, credentials.clone(), ttl, state, requests);
    Ok(adopt_grants(session, attached, wanted))
}

async fn attach(
    client: &Client,
    request: AttachSessionRequest,
) -> Result<AttachSessionResponse, Error> {
    let call = |channel| {
        let request = request.clone();
        async move { SessionClient::new(channel).attach(request).await }
    };
    client
        .transport
        .retry(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call)
        .await
}

/// Renews the session for the new attachment, to learn its deadline.
async fn confirm(
    client: &Client,
    credentials: &Credentials,
    attached: &AttachSessionResponse,
) -> Result<SessionState, Error> {
    let request = RenewSessionRequest {
        session_id: credentials.session_id,
        attachment: attached.attachment,
    };
    let mut sent = 0;
    let attempt = || {
        sent = clock::now();
        request
    };
    let renewed = client.transport.retry_call(CALL_TIMEOUT, attempt).await?;
    if renewed.ttl_ms == 0 {
        return Err(incomplete("ttl_ms"));
    }
    let ttl = renewed.ttl_ms.saturating_mul(1_000);
    Ok(SessionState::opened(sent, ttl))
}

/// Creates guards for the held grants and requests for the waits. A request in `wanted` that is no
/// longer queued has completed (a grant would be among the held ones), so its ID is retired.
fn adopt_grants(
    session: Session,
    attached: AttachSessionResponse,
    mut wanted: Vec<u64>,
) -> Resumed {
    let revision = attached.header.map_or(u64::MAX, |header| header.revision);
    let mut resumed = Resumed {
        session,
        guards: Vec::new(),
        leaderships: Vec::new(),
        waiting: Vec::new(),
        campaigns: Vec::new(),
    };
    for grant in attached.grants {
        let v1::Grant {
            lock,
            owner,
            key,
            token,
            entries,
            candidate,
            other_locks,
            shared,
        } = grant;
        let granted = Granted {
            key,
            token,
            revision,
        };
        let contended = Contended {
            party: String::new(),
            name: lock,
            others: other_locks,
            is_shared: shared,
            owner,
        };
        for entry in entries {
            let session = resumed.session.clone();
            let granted = granted.clone();
            if candidate {
                let held = Held::adopted(session, contended.clone(), granted, None);
                resumed.leaderships.push(Leadership::new(held));
            } else {
                let held = Held::adopted(session, contended.clone(), granted, Some(entry));
                resumed.guards.push(LockGuard(held));
            }
        }
    }
    for Place { contends, request } in attached.places {
        let Some(grant) = contends.filter(|_| wanted.contains(&request)) else {
            continue;
        };
        wanted.retain(|other| *other != request);
        let session = resumed.session.clone();
        let contended = Contended {
            party: String::new(),
            name: grant.lock,
            others: grant.other_locks,
            is_shared: grant.shared,
            owner: grant.owner,
        };
        let pending = Pending::resumed(session.core(), contended, grant.candidate, request);
        if grant.candidate {
            resumed.campaigns.push(Candidacy { session, pending })
        } else {
            resumed.waiting.push(Waiting { session, pending })
        }
    }
    for decided in wanted {
        resumed.session.core().end_request(decided);
    }
    resumed
}
