//! In whose name a call is made. All that a call asks of the replica is asked in that name.
//!
//! The name goes with the task that serves the call. A task that it starts in the background has
//! none, and may then do nothing once users are needed: it must be started with [`spawn`], or run
//! [`as_member`] if it does the member's own work.

use std::{
    future::{Future, poll_fn},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::SystemTime,
};

use bytes::Bytes;
use conclave_core::{
    auth::{Auth, Caller, Denied, Login},
    replica::{AnswerBody, Query},
};
use http_body::{Frame, SizeHint};
use tokio::{task::JoinHandle, time};
use tonic::{
    Status,
    body::Body,
    codegen::{Body as HttpBody, http::Request},
};

use crate::{
    auth::identity::{CertifiedUser, Identity},
    node::{context::ServiceContext, status::Refusal},
};

tokio::task_local! {
    static CALLER: Identity;
    /// Known only for calls that are logged.
    static ADDRESS: ClientAddress;
}

/// The IP address of a client; empty for a Unix socket.
#[derive(Clone, Debug)]
pub(crate) struct ClientAddress(pub(crate) Arc<str>);

/// Who makes the present call.
pub(crate) fn current() -> Caller {
    identity().caller
}

fn identity() -> Identity {
    CALLER.try_with(Identity::clone).unwrap_or_default()
}

/// Rejects a user whose login has ended since its stream began.
pub(crate) fn check_login(context: &ServiceContext) -> Result<(), Denied> {
    let has_ended = |identity: &Identity| {
        identity.caller.user().is_some() && identity.is_invalid(&context.handle.status().auth)
    };
    match CALLER.try_with(has_ended) {
        Ok(true) => Err(Denied::LoginOver),
        Ok(false) | Err(_) => Ok(()),
    }
}

/// Runs `work`, which may wait for long, unless the login of the caller ends first.
///
/// A token that expires ends the work at once. Any other end is noticed when the work is next
/// woken, before it can deliver anything.
pub(crate) async fn while_logged_in<F: Future>(
    context: &ServiceContext,
    mut work: Pin<&mut F>,
) -> Result<F::Output, Refusal> {
    let identity = identity();
    let is_invalid = || identity.is_invalid(&context.handle.status().auth);
    if identity.caller == Caller::Nobody && is_invalid() {
        // There is no login to end. The replica rejects the work, and says that one is needed.
        return Ok(work.await);
    }
    let left = identity
        .until
        .and_then(|until| until.duration_since(SystemTime::now()).ok());
    let mut expiry = left.map(|left| Box::pin(time::sleep(left)));
    poll_fn(|context| {
        expiry.take_if(|expiry| expiry.as_mut().poll(context).is_ready());
        match is_invalid() {
            true => Poll::Ready(Err(Refusal::LoginEnded)),
            false => work.as_mut().poll(context).map(Ok),
        }
    })
    .await
}

/// From where the present call comes, for the log.
pub(crate) fn address() -> Arc<str> {
    ADDRESS
        .try_with(|address| Arc::clone(&address.0))
        .unwrap_or_default()
}

/// Does work for a client at this address.
pub(crate) fn at<F: Future>(address: ClientAddress, work: F) -> impl Future<Output = F::Output> {
    ADDRESS.scope(address, work)
}

/// Does work in the name of a caller.
pub(crate) fn scope<F: Future>(identity: Identity, work: F) -> impl Future<Output = F::Output> {
    CALLER.scope(identity, work)
}

/// Does work that this member does on its own account, which needs no permission.
pub(crate) fn as_member<F: Future>(work: F) -> impl Future<Output = F::Output> {
    scope(Caller::Member.into(), work)
}

/// Starts a task that goes on with the present call.
pub(crate) fn spawn<F>(work: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(scope(identity(), work))
}

/// Who a client says that it is.
#[derive(Debug)]
pub(crate) enum Claim {
    Token(String),
    Certificate(CertifiedUser),
}

impl Claim {
    /// `None` if the client does not say it. A token counts more than a certificate.
    pub(crate) fn of(request: &Request<Body>) -> Option<Self> {
        // Clients send their expired token along when they log in again.
        if request.uri().path() == "/etcdserverpb.Auth/Authenticate" {
            return None;
        }
        let headers = request.headers();
        // The second one comes over HTTP and JSON.
        let token = headers
            .get("token")
            .or_else(|| headers.get("authorization"));
        if let Some(token) = token {
            let token = String::from_utf8_lossy(token.as_bytes());
            let token = token.strip_prefix("Bearer ").unwrap_or(&token);
            return Some(Self::Token(token.to_owned()));
        }
        let certified = request.extensions().get::<CertifiedUser>();
        certified.cloned().map(Self::Certificate)
    }

    /// The caller, if the claim is true. As in etcd, a bad token is ignored while auth is disabled.
    pub(crate) async fn verify(self, context: &ServiceContext) -> Result<Identity, Refusal> {
        let mut auth = Arc::clone(&context.handle.status().auth);
        let mut found = self.identity(context, &auth).await;
        if found.is_err() {
            // This member may not know yet that users count, or under which key. A true claim
            // needs no majority, or a member without one could serve no snapshot and no status.
            let answer = context.read(Query::Auth).await?;
            if let AnswerBody::Auth(newest) = answer.body {
                auth = newest;
            }
            found = self.identity(context, &auth).await;
        }
        let identity = match found {
            // Also while auth is disabled, so that open streams survive `auth enable`.
            Ok(identity) => Identity {
                verified_at: auth.revision(),
                ..identity
            },
            Err(_) if !auth.is_enabled() => return Ok(Identity::default()),
            Err(why) => {
                tracing::warn!(from = %address(), why, "refused a token");
                return Err(Refusal::Denied(Denied::LoginOver));
            }
        };
        match auth.permit(&identity.caller) {
            // A stream would not notice it before its first call.
            Err(Denied::LoginOver) => Err(Refusal::Denied(Denied::LoginOver)),
            _ => Ok(identity),
        }
    }

    async fn identity(&self, context: &ServiceContext, auth: &Auth) -> Result<Identity, String> {
        match self {
            Self::Token(token) => {
                let version = context.handle.status().apply_version;
                context.logins.login(auth, token, version).await
            }
            Self::Certificate(CertifiedUser(name)) => {
                let login = Arc::new(Login {
                    user: name.to_string(),
                    revision: u64::MAX,
                });
                Ok(Caller::User(login).into())
            }
        }
    }
}

/// The answer to a call. What is still to be done for it is done in the caller's name, too.
pub(crate) struct Answer {
    pub(crate) identity: Identity,
    pub(crate) body: Body,
}

impl HttpBody for Answer {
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
