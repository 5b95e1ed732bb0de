//! The caller's identity, which is attached to every request that a call makes to the replica.
//!
//! The identity is task-local. A plain background task has none, so it is denied everything when
//! authentication is enabled. Start it with [`spawn`], or run it [`as_member`] if it does the
//! member's own work.

use std::{
    future::{Future, poll_fn},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use conclave_core::{
    auth::{Auth, Caller, Denied},
    replica::{AnswerBody, Query},
};
use http_body::{Frame, SizeHint};
use tokio::{task::JoinHandle, time};
use tonic::{
    Status,
    body::Body,
    codegen::{
        Body as HttpBody,
        http::{HeaderValue, Request},
    },
};

use crate::{
    auth::{
        identity::{CertifiedUser, Identity},
        other_hosts,
        rejections::{Proof, Rejection},
    },
    node::{context::ServiceContext, status::ApiError},
    time_slice::sliced,
    wall_clock::now_ms,
    worker,
};

tokio::task_local! {
    static CALLER: Identity;
    /// The client's IP address; empty for a Unix socket.
    static ADDRESS: Arc<str>;
}

/// The caller of the current task.
pub(crate) fn current() -> Caller {
    identity().caller
}

fn identity() -> Identity {
    CALLER.try_with(Identity::clone).unwrap_or_default()
}

/// Rejects a user whose login has ended since the stream was opened.
pub(crate) fn check_login(context: &ServiceContext) -> Result<(), ApiError> {
    let check = |identity: &Identity| {
        if identity.caller.user().is_none() && identity.needs_users_since.is_none() {
            return Ok(());
        }
        let auth = &context.handle.status().auth;
        if identity.has_lost_users(auth) {
            return Err(ApiError::NoUsers);
        } else if identity.caller.user().is_none() || !identity.is_invalid(auth) {
            return Ok(());
        }
        identity.check_token().map_err(ApiError::LoginRejected)?;
        Err(Denied::LoginOver.into())
    };
    CALLER.try_with(check).unwrap_or(Ok(()))
}

/// Runs long-lived `work` until it completes or the caller's login ends.
///
/// Token expiry ends the work immediately. Any other invalidation is detected when the work is next
/// woken, before it can deliver anything.
pub(crate) async fn while_logged_in<F: Future>(
    context: &ServiceContext,
    mut work: Pin<&mut F>,
) -> Result<F::Output, ApiError> {
    let identity = identity();
    // Such a caller has no login to end. The replica rejects its work as unauthenticated.
    let is_anonymous =
        identity.caller == Caller::Nobody && identity.is_invalid(&context.handle.status().auth);
    let is_invalid = || {
        let auth = &context.handle.status().auth;
        identity.has_lost_users(auth) || !is_anonymous && identity.is_invalid(auth)
    };
    let left_ms = identity
        .expiry_ms
        .and_then(|expiry_ms| expiry_ms.checked_sub(now_ms()));
    let mut expiry = left_ms.map(|left_ms| Box::pin(time::sleep(Duration::from_millis(left_ms))));
    poll_fn(|context| {
        expiry.take_if(|expiry| expiry.as_mut().poll(context).is_ready());
        if is_invalid() {
            Poll::Ready(Err(ApiError::LoginEnded))
        } else {
            work.as_mut().poll(context).map(Ok)
        }
    })
    .await
}

/// The current client's address.
pub(crate) fn address() -> Arc<str> {
    ADDRESS.try_with(Arc::clone).unwrap_or_default()
}

/// Calls `read` with the current client's address and user, which may be empty.
pub(crate) fn describe(read: impl Fn(&str, &str)) {
    let with_user = |address: &Arc<str>| {
        let user = |identity: &Identity| read(address, identity.caller.user().unwrap_or_default());
        CALLER.try_with(user).unwrap_or_else(|_| read(address, ""));
    };
    ADDRESS.try_with(with_user).ok();
}

/// Runs `work` with this client address.
pub(crate) fn at<F: Future>(address: Arc<str>, work: F) -> impl Future<Output = F::Output> {
    ADDRESS.scope(address, work)
}

/// Runs a call that has yet to verify its credentials on the [`worker`], with this client address.
pub(crate) fn on_worker<F>(work: F) -> impl Future<Output = F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    worker::run(at(address(), work))
}

/// Runs `work` as `identity`.
pub(crate) fn scope<F: Future>(identity: Identity, work: F) -> impl Future<Output = F::Output> {
    CALLER.scope(identity, work)
}

/// Runs `work` as this member, which needs no permissions.
pub(crate) fn as_member<F: Future>(work: F) -> impl Future<Output = F::Output> {
    scope(Caller::Member.into(), work)
}

/// Spawns a task that inherits the caller's identity and address.
pub(crate) fn spawn<F>(work: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(sliced(at(address(), scope(identity(), work))))
}

/// Identifies a caller. One of [another host](crate::auth::other_hosts) needs the cluster to have users.
pub(crate) async fn identify(
    context: &ServiceContext,
    credentials: Option<Credentials>,
    is_of_other_host: bool,
) -> Result<Identity, ApiError> {
    let mut auth = Arc::clone(&context.handle.status().auth);
    if is_of_other_host && !auth.is_enabled() {
        // This member may only lag behind `auth enable`.
        auth = Box::pin(newest_auth(context)).await?;
        if !auth.is_enabled() {
            let own = context.settings.access.root_password.as_ref();
            return match own.zip(credentials) {
                Some((own, Credentials::Token(token))) if other_hosts::knows(own, &token).await => {
                    Ok(Identity::default())
                }
                _ => Err(ApiError::NoUsers),
            };
        }
    }
    let identity = match credentials {
        Some(credentials) => credentials.verify(context).await?,
        None => Identity::default(),
    };
    Ok(Identity {
        needs_users_since: is_of_other_host.then(|| auth.revision()),
        ..identity
    })
}

async fn newest_auth(context: &ServiceContext) -> Result<Arc<Auth>, ApiError> {
    match context.read(Query::Auth).await?.body {
        AnswerBody::Auth(auth) => Ok(auth),
        _ => Err(ApiError::Internal("auth")),
    }
}

/// A client's unverified credentials.
#[derive(Debug)]
pub(crate) enum Credentials {
    Token(String),
    Certificate(CertifiedUser),
}

impl Credentials {
    /// Extracts the request's credentials, if any. A token takes precedence over a certificate.
    pub(crate) fn of(request: &Request<Body>) -> Option<Self> {
        // Clients still send their expired token when they log in again.
        if request.uri().path() == "/etcdserverpb.Auth/Authenticate" {
            return None;
        }
        let headers = request.headers();
        // The JSON gateway uses `authorization`. Basic credentials there are meant for a proxy.
        let is_token = |value: &&HeaderValue| !value.as_bytes().starts_with(b"Basic ");
        let token = headers
            .get("token")
            .or_else(|| headers.get("authorization").filter(is_token));
        if let Some(token) = token {
            // A lossy conversion is slow for an issuer's long token. No valid one needs it.
            let token = str::from_utf8(token.as_bytes()).unwrap_or("not UTF-8");
            let token = token.strip_prefix("Bearer ").unwrap_or(token);
            return Some(Self::Token(token.to_owned()));
        }
        let certified = request.extensions().get::<CertifiedUser>();
        certified.cloned().map(Self::Certificate)
    }

    /// Verifies the credentials. As in etcd, a bad token is ignored while auth is disabled.
    pub(crate) async fn verify(self, context: &ServiceContext) -> Result<Identity, ApiError> {
        let mut auth = Arc::clone(&context.handle.status().auth);
        let mut found = self.identity(context, &auth).await;
        if found.is_err() {
            // This member's auth state or key may be stale. Valid credentials skip this quorum
            // read, so that a member without a quorum can still serve snapshots and status.
            auth = newest_auth(context).await?;
            if matches!(found, Err(Rejection::Unknown(_))) {
                found = self.identity(context, &auth).await;
            }
        }
        let identity = match found {
            // A valid identity counts even while auth is disabled, so that open streams survive `auth
            // enable`.
            Ok(identity) => Identity {
                verified_at: auth.revision(),
                ..identity
            },
            Err(_) if !auth.is_enabled() => return Ok(Identity::default()),
            Err(Rejection::NoKeys(why)) => return Err(ApiError::NoIssuerKeys(why)),
            Err(Rejection::Invalid(why) | Rejection::Unknown(why)) => {
                return Err(self.reject(context, why));
            }
        };
        match auth.permit(&identity.caller) {
            // Reject it now; a stream would not notice before its first call.
            Err(why @ Denied::LoginOver) => Err(self.reject(context, why.to_string())),
            _ => Ok(identity),
        }
    }

    async fn identity(&self, context: &ServiceContext, auth: &Auth) -> Result<Identity, Rejection> {
        match self {
            Self::Token(token) => context.logins.login(auth, token).await,
            Self::Certificate(user) => user.identity(auth),
        }
    }

    fn reject(&self, context: &ServiceContext, why: String) -> ApiError {
        let proof = match self {
            Self::Token(_) => Proof::Token,
            Self::Certificate(_) => Proof::Certificate,
        };
        context
            .logins
            .rejections
            .report(proof, "", &address(), &why);
        ApiError::LoginRejected(why)
    }
}

/// A response body that is polled with the caller's identity.
pub(crate) struct IdentifiedBody {
    pub(crate) identity: Identity,
    pub(crate) body: Body,
}

impl HttpBody for IdentifiedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Status>>> {
        let this = &mut *self;
        let poll = || Pin::new(&mut this.body).poll_frame(context);
        CALLER.sync_scope(this.identity.clone(), poll)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
