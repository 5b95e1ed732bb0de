//! Code shared by etcd's lock and election services. The server grants a lease if the client gives
//! none. The contender's key is removed if the call is abandoned.

use std::sync::Arc;

use bytes::Bytes;
use conclave_core::{
    ids::{Revision, SessionId},
    node::ClientCommand,
    replica::AnswerBody,
};
use conclave_primitives::{
    contention::{Rejection, Reply},
    coordinator::{Rejection as AnyRejection, Reply as AnyReply},
    name::{self, Invalid},
};
use conclave_proto::{
    etcd::etcdserverpb::ResponseHeader,
    internal::{
        self, CloseSession, OpenSession, Txn, command::Body, compare::Target,
        operation::Operation as Kind, primitive_command::Contention as Command,
    },
};

use prost::Message as _;
use tokio::sync::oneshot;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{Etcd, is_not_accepted, status::Error, with_retries};
use crate::node::{
    caller, context::ServiceContext, replicated::run_without_request_id, status::ApiError,
};

/// TTL of the lease granted for a call without one, as in etcd. It is renewed only if the client
/// reads the lease ID from the key.
const LEASE_TTL_MS: u64 = 60_000;

const UNEXPECTED_RESPONSE: Error = Error::Api(ApiError::Internal("contention"));

/// A contender's key that has reached the front of its queue.
pub(super) struct Granted {
    pub(super) header: Option<ResponseHeader>,
    pub(super) key: Bytes,
    pub(super) revision: Revision,
    pub(super) lease: i64,
}

struct Lease {
    context: Arc<ServiceContext>,
    id: i64,
    /// Set while a lease granted for this call has not been handed to the client. Shutdown waits
    /// until such leases are revoked.
    loan: Option<TaskTrackerToken>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(loan) = self.loan.take() else {
            return;
        };
        let context = Arc::clone(&self.context);
        let close = CloseSession {
            session_id: self.id,
            attachment: 0,
        };
        tokio::spawn(caller::as_member(async move {
            if let Err(error) = context.priority_command(Body::CloseSession(close)).await {
                tracing::debug!(%error, "could not revoke the lease of an abandoned call");
            }
            drop(loan);
        }));
    }
}

/// Validates a lock or election name. etcd allows any bytes, Conclave only UTF-8.
pub(super) fn name_of(name: &Bytes) -> Result<String, Error> {
    let text = str::from_utf8(name).map_err(|_| Error::BadName)?;
    match name::validate_name(text) {
        Ok(()) => Ok(text.to_owned()),
        Err(_) => Err(Error::BadName),
    }
}

/// Enqueues a key under `name`, unless the lease already has one there, and waits until it is
/// first. Dropping the call removes a key that it created.
pub(super) async fn contend(
    etcd: &Etcd,
    name: String,
    lease: i64,
    command: impl Fn(i64, u64) -> Command,
) -> Result<Granted, Error> {
    let mut lease = lease_of(etcd, lease).await?;
    let id = lease.id;
    // As in etcd, the call renews a client's lease even if it does not acquire the lock.
    let renews = lease.loan.is_none().then_some(SessionId(id));
    let outcome = with_retries(is_not_accepted, || {
        let contender = (name.clone(), id, String::new());
        run_without_request_id(&etcd.0, contender, renews, |tag| command(id, tag))
    });
    let outcome = tokio::select! {
        biased;
        outcome = outcome => outcome,
        // On shutdown, fail the call so that the lease does not outlive it.
        why = Arc::clone(&etcd.0).wait_closed(false), if lease.loan.is_some() => {
            Err(ApiError::from(why).into())
        }
    };
    let (header, reply) = outcome.map_err(contender_error)?;
    let AnyReply::Contention(Reply::Granted { key, token }) = reply else {
        return Err(UNEXPECTED_RESPONSE);
    };
    lease.loan = None;
    Ok(Granted {
        header: header.and_then(|header| etcd.header(header.revision, header.term)),
        key,
        revision: token,
        lease: id,
    })
}

async fn lease_of(etcd: &Etcd, id: i64) -> Result<Lease, Error> {
    if id == 0 {
        // This task continues if the call is dropped, and then revokes the unused lease.
        let (sender, granted) = oneshot::channel();
        let etcd = etcd.clone();
        caller::spawn(async move { sender.send(grant(&etcd).await) });
        return granted.await.unwrap_or(Err(Error::Stopped));
    }
    Ok(Lease {
        context: Arc::clone(&etcd.0),
        id,
        loan: None,
    })
}

async fn grant(etcd: &Etcd) -> Result<Lease, Error> {
    let open = OpenSession {
        ttl_ms: LEASE_TTL_MS,
        ..OpenSession::default()
    };
    let response = etcd.command(Body::OpenSession(open)).await?;
    let AnswerBody::SessionOpened { session, .. } = response.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    Ok(Lease {
        context: Arc::clone(&etcd.0),
        id: session.0,
        loan: Some(etcd.pending_cleanup.token()),
    })
}

/// Runs an operation if the key was created at `revision`. Returns the response header and whether
/// the operation ran. Renews `lease` unless it is 0.
pub(super) async fn if_created_at(
    etcd: &Etcd,
    key: Bytes,
    revision: i64,
    then: Kind,
    lease: i64,
) -> Result<(Option<ResponseHeader>, bool), Error> {
    let compare = internal::Compare {
        key,
        target: Some(Target::CreateRevision(revision)),
        ..internal::Compare::default()
    };
    let releases = matches!(then, Kind::DeleteRange(_));
    let operation = internal::Operation {
        operation: Some(then),
    };
    let txn = Txn {
        compares: vec![compare],
        success: vec![operation],
        ..Txn::default()
    };
    etcd.check_size(txn.encoded_len())?;
    let command = ClientCommand {
        body: Body::Txn(txn),
        renews: (lease != 0).then_some(SessionId(lease)),
    };
    let response = if releases {
        etcd.priority_command(command).await?
    } else {
        etcd.command(command).await?
    };
    let AnswerBody::Txn(ran) = response.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let reply = ran.map_err(Error::from)?;
    Ok((
        etcd.header(response.revision, response.term),
        reply.succeeded,
    ))
}

/// Maps a contender's error. etcd reports any lost queue position as an expired session, but a
/// lease that was missing from the start as not found.
fn contender_error(error: Error) -> Error {
    let rejection = match error {
        Error::Api(ApiError::WaitEnded(AnyRejection::Contention(Rejection::SessionEnded(_)))) => {
            return Error::SessionExpired;
        }
        Error::Api(
            ApiError::Rejected(AnyRejection::Contention(rejection))
            | ApiError::WaitEnded(AnyRejection::Contention(rejection)),
        ) => rejection,
        error => return error,
    };
    match rejection {
        Rejection::SessionEnded(end) => Error::Api(ApiError::SessionEnded(end)),
        Rejection::PlaceLost(_) | Rejection::Cancelled => Error::SessionExpired,
        Rejection::AlreadyContending { .. } => Error::OtherContender,
        Rejection::Invalid(Invalid::ValueOfLock) => Error::ValueOfLock,
        rejection => Error::Api(ApiError::Rejected(AnyRejection::Contention(rejection))),
    }
}
