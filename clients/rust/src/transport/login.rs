//! An authenticated connection to a server: each call carries a token.
//!
//! The first call logs in. The token is valid on all servers in the cluster. When a server no
//! longer accepts it, because the password or the cluster's key has changed, the next call logs in
//! again.

use std::{
    fs,
    future::poll_fn,
    io,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use conclave_proto::{
    etcd::etcdserverpb::{AuthenticateRequest, auth_client::AuthClient},
    v1::{StatusRequest, cluster_client::ClusterClient},
};
use futures_util::future::Either;
use tokio::{
    runtime::Handle,
    sync::{Mutex, OwnedSemaphorePermit, watch},
    time::{sleep, timeout},
};
use tonic::{
    Code, Status,
    body::Body,
    codegen::{BoxFuture, Service, http},
    metadata::MetadataMap,
    transport::{self, Error},
};

use crate::{
    error::{AUTH_FAILURE_HEADER, AuthFailure, TOO_OLD, describe},
    transport::{
        contact::Contact,
        proxy,
        version::{self, Guarded, Proof, Proofs},
    },
};

/// Password verification is deliberately slow.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
/// After this long, a call tries another server. The login continues in the background, or a slower
/// one would never succeed.
const LOGIN_WAIT_PER_CALL: Duration = Duration::from_millis(900);
const TOKEN: http::HeaderName = http::HeaderName::from_static("token");
/// etcd's response to a login while authentication is disabled.
const NOT_NEEDED: &str = "etcdserver: authentication is not enabled";

/// A user's credentials and current token.
pub(crate) struct Login {
    /// `None` if a token was supplied.
    password: Option<Password>,
    /// Where a supplied token is reloaded from.
    token_file: Option<PathBuf>,
    token: watch::Sender<Token>,
    /// Tells all waiting calls that a login was rejected. The call that began it may have moved on.
    rejection: watch::Sender<Status>,
}

struct Password {
    user: String,
    password: String,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Token {
    Unknown,
    /// Authentication is disabled.
    NotNeeded,
    Known(http::HeaderValue),
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let user = self.password.as_ref().map(|it| &it.user);
        f.debug_struct("Login")
            .field("user", &user)
            .finish_non_exhaustive()
    }
}

impl Login {
    pub(crate) fn new(user: String, password: String) -> Arc<Login> {
        Login::with(Some(Password { user, password }), None, Token::Unknown)
    }

    /// Uses an externally issued token; `None` if it is malformed.
    pub(crate) fn with_token(token: &str) -> Option<Arc<Login>> {
        Some(Login::with(None, None, Token::Known(token.parse().ok()?)))
    }

    /// Uses the externally issued token in this file, and reloads it when it is rejected.
    pub(crate) fn with_token_file(file: PathBuf) -> io::Result<Arc<Login>> {
        let token = read_token(&file)?;
        Ok(Login::with(None, Some(file), token))
    }

    fn with(password: Option<Password>, token_file: Option<PathBuf>, token: Token) -> Arc<Login> {
        Arc::new(Login {
            password,
            token_file,
            token: watch::Sender::new(token),
            rejection: watch::Sender::new(Status::unknown("none yet")),
        })
    }

    /// Whether another program may replace the token.
    pub(crate) fn has_token_file(&self) -> bool {
        self.token_file.is_some()
    }

    fn known(&self) -> Token {
        self.token.borrow().clone()
    }

    /// Returns the current token. If there is none, logs in at this server and returns the first
    /// token or rejection that arrives, which may come from another call's login.
    async fn token(self: Arc<Self>, server: Server, wait: Duration) -> Result<Token, Status> {
        let known = self.known();
        if known != Token::Unknown {
            return Ok(known);
        }
        let failed = |text| Err(Status::unavailable(text));
        let mut token = self.token.subscribe();
        let mut rejection = self.rejection.subscribe();
        let login = Arc::clone(&self);
        let since = rejection.clone();
        // Not on the caller's runtime, where a blocked login would hold up those of the renewals.
        let runtime = server.runtime.clone();
        let login = runtime.spawn(async move { login.log_in(server, since).await });
        let ended = tokio::select! {
            _ = token.wait_for(|token| *token != Token::Unknown) => return Ok(self.known()),
            ended = login => ended.unwrap_or_else(|_| failed("the process is shutting down")),
            _ = rejection.changed() => Err(self.rejection.borrow().clone()),
            () = sleep(wait) => failed("no response to the login request"),
        };
        ended.map_err(|status| {
            let failure = AuthFailure::of_login(&status);
            let mut status = Status::new(status.code(), describe(&status));
            failure.mark(&mut status);
            status
        })
    }

    /// Sends no request if another login succeeds or is rejected while this one awaits its turn.
    async fn log_in(
        &self,
        server: Server,
        rejection: watch::Receiver<Status>,
    ) -> Result<Token, Status> {
        let _guard = server.login_lock.lock().await;
        let known = self.known();
        if known != Token::Unknown {
            return Ok(known);
        }
        if rejection.borrow().has_changed() {
            return Err(rejection.borrow().clone());
        }
        let Some(Password { user, password }) = &self.password else {
            return Err(Status::unauthenticated("the token was rejected"));
        };
        let request = AuthenticateRequest {
            name: user.clone(),
            password: password.clone(),
        };
        let mut server = AuthClient::new(server.anonymous());
        let result = timeout(LOGIN_TIMEOUT, server.authenticate(request)).await;
        let silent = |_| {
            Err(Status::deadline_exceeded(
                "no response to the login request",
            ))
        };
        let token = match result.unwrap_or_else(silent) {
            Ok(response) => {
                let value = response.into_inner().token.parse();
                Token::Known(value.map_err(|_| Status::internal("the token is not valid text"))?)
            }
            Err(status) if status.message() == NOT_NEEDED => Token::NotNeeded,
            Err(status) => {
                if AuthFailure::of_login(&status) == AuthFailure::Rejected {
                    self.rejection.send_replace(status.clone());
                }
                return Err(status);
            }
        };
        self.token.send_replace(token.clone());
        Ok(token)
    }

    /// Records that a server rejected this token.
    fn token_rejected(&self, used: &Token) -> AuthFailure {
        if self.password.is_none() {
            return match self.token_file.as_deref().map(read_token) {
                Some(Ok(token)) if token != *used => {
                    self.token.send_replace(token);
                    AuthFailure::Again
                }
                _ => AuthFailure::Rejected,
            };
        }
        self.token.send_if_modified(|token| {
            let is_current = *token == *used;
            if is_current {
                *token = Token::Unknown;
            }
            is_current
        });
        AuthFailure::Again
    }
}

fn read_token(file: &Path) -> io::Result<Token> {
    let token = fs::read_to_string(file)?.trim().parse();
    Ok(Token::Known(token.map_err(io::Error::other)?))
}

#[derive(Clone, Debug)]
struct Server {
    channel: transport::Channel,
    proofs: Proofs,
    contact: Contact,
    /// Held during a login, so that each server handles one at a time.
    login_lock: Arc<Mutex<()>>,
    runtime: Handle,
}

impl Server {
    fn call(&mut self, request: http::Request<Body>) -> ResponseFuture {
        ResponseFuture {
            inner: self.channel.call(request),
            contact: self.contact.clone(),
        }
    }

    fn anonymous(&self) -> Channel {
        Channel {
            server: self.clone(),
            login: None,
            _room: None,
        }
    }

    /// Like [`Server::call`], but follows the rules of [`version`].
    async fn call_if_supported(
        mut self,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Error> {
        if !version::needs_proof(request.uri().path()) {
            return self.call(request).await;
        }
        let proof = self.proofs.current();
        if !proof.holds() {
            // Give up the place in tonic's buffer, or many calls could leave none for the check.
            self.channel = self.channel.clone();
            if let Err(status) = self.check_version(request.headers().get(TOKEN)).await {
                return Ok(status.into_http());
            }
            proof.give();
            poll_fn(|context| self.channel.poll_ready(context)).await?;
        }
        let was_withheld = Arc::new(AtomicBool::new(false));
        let guard = |body| Body::new(Guarded::new(body, proof, Arc::clone(&was_withheld)));
        let response = self.call(request.map(guard)).await;
        if was_withheld.load(Ordering::SeqCst) {
            let mut status = Status::unavailable("the connection was replaced");
            AuthFailure::Again.mark(&mut status);
            return Ok(status.into_http());
        }
        response
    }

    async fn check_version(&self, token: Option<&http::HeaderValue>) -> Result<(), Status> {
        let mut request = tonic::Request::new(StatusRequest {});
        let headers = token.map(|token| (TOKEN, token.clone())).into_iter();
        *request.metadata_mut() = MetadataMap::from_headers(headers.collect());
        match ClusterClient::new(self.anonymous()).status(request).await {
            Ok(status) if version::is_supported(&status.get_ref().version) => Ok(()),
            Ok(_) => Err(Status::unimplemented(TOO_OLD)),
            // The connection or a proxy has failed, and the call was not sent.
            Err(status)
                if std::error::Error::source(&status).is_some()
                    || status.code() == Code::Unavailable && status.details().is_empty() =>
            {
                let mut status = Status::unavailable(describe(&status));
                AuthFailure::Unreached.mark(&mut status);
                Err(status)
            }
            Err(status) => Err(status),
        }
    }
}

/// A response future. If the server has rejected every connection, its error says why.
pub(crate) struct ResponseFuture {
    inner: transport::channel::ResponseFuture,
    contact: Contact,
}

impl Future for ResponseFuture {
    type Output = Result<http::Response<Body>, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.inner).poll(context));
        Poll::Ready(match self.contact.rejection().filter(|_| result.is_err()) {
            Some(reason) => {
                let mut status = Status::unavailable(reason);
                AuthFailure::Unreached.mark(&mut status);
                Ok(status.into_http())
            }
            None => {
                result.map(|it| proxy::status_of(&it, &self.contact).map_or(it, Status::into_http))
            }
        })
    }
}

/// A connection to a server, optionally authenticated as a user.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    server: Server,
    login: Option<Arc<Login>>,
    /// Room on the connection for a long-lived stream.
    _room: Option<Arc<OwnedSemaphorePermit>>,
}

impl Channel {
    pub(crate) fn new(
        (channel, proofs): (transport::Channel, Proofs),
        contact: Contact,
        login: Option<Arc<Login>>,
        runtime: Handle,
    ) -> Channel {
        let login_lock = Arc::default();
        Channel {
            server: Server {
                channel,
                proofs,
                contact,
                login_lock,
                runtime,
            },
            login,
            _room: None,
        }
    }

    /// The same server and login on another connection.
    pub(crate) fn with_connection(&self, connection: (transport::Channel, Proofs)) -> Channel {
        let mut other = self.clone();
        (other.server.channel, other.server.proofs) = connection;
        other
    }

    /// A clone that holds this room until it is dropped.
    pub(crate) fn reserving(&self, room: OwnedSemaphorePermit) -> Channel {
        Channel {
            _room: Some(Arc::new(room)),
            ..self.clone()
        }
    }

    pub(crate) fn contact(&self) -> &Contact {
        &self.server.contact
    }

    /// The proof for the connection that a stream opened now would use.
    pub(crate) fn proof(&self) -> Arc<Proof> {
        self.server.proofs.current()
    }

    /// The same connection, for unauthenticated calls.
    pub(crate) fn without_login(mut self) -> Channel {
        self.login = None;
        self
    }

    pub(crate) fn has_login(&self) -> bool {
        self.login.is_some()
    }

    /// Waits for the whole login, if one is needed. For calls that cannot try another server.
    pub(crate) async fn log_in(&self) -> Result<(), Status> {
        if let Some(login) = self.login.clone() {
            login.token(self.server.clone(), LOGIN_TIMEOUT).await?;
        }
        Ok(())
    }

    /// The token that a stream opened now would carry.
    pub(crate) fn token(&self) -> Token {
        self.login.as_ref().map_or(Token::Unknown, |it| it.known())
    }

    /// Inspects the error of a call on a stream that was opened with the token `opened`. If the
    /// login is no longer valid, tags the error and returns `true`. Only a new stream can recover,
    /// since a server verifies credentials when a stream opens.
    pub(crate) fn note_rejection(&self, opened: &Token, status: &mut Status) -> bool {
        if !is_login_needed(status) {
            return false;
        }
        let failure = match (&self.login, opened) {
            (None, _) => AuthFailure::Rejected,
            // Opening the stream logged in.
            (Some(login), Token::Unknown) => login.token_rejected(&login.known()),
            (Some(login), opened) => login.token_rejected(opened),
        };
        failure.mark(status);
        true
    }
}

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = Error;
    type Future = Either<ResponseFuture, BoxFuture<Self::Response, Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.server.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if self.login.is_none() && !version::needs_proof(request.uri().path()) {
            return Either::Left(self.server.call(request));
        }
        // Use the instance that was polled ready, and leave the clone behind.
        let fresh = self.server.clone();
        let server = std::mem::replace(&mut self.server, fresh);
        let Some(login) = self.login.clone() else {
            return Either::Right(Box::pin(server.call_if_supported(request)));
        };
        Either::Right(Box::pin(async move {
            let token = Arc::clone(&login).token(server.clone(), LOGIN_WAIT_PER_CALL);
            let token = match token.await {
                Ok(token) => token,
                Err(status) => return Ok(status.into_http()),
            };
            if let Token::Known(value) = &token {
                request.headers_mut().insert(TOKEN, value.clone());
            }
            let mut response = server.call_if_supported(request).await?;
            if is_login_rejected(&response) {
                let failure = http::HeaderValue::from_static(login.token_rejected(&token).text());
                response.headers_mut().insert(AUTH_FAILURE_HEADER, failure);
            }
            Ok(response)
        }))
    }
}

/// A rejected call has its status in the headers.
fn is_login_rejected(response: &http::Response<Body>) -> bool {
    let status = Status::from_header_map(response.headers());
    status.is_some_and(|status| is_login_needed(&status))
}

/// Whether the server rejected a call as unauthenticated.
fn is_login_needed(status: &Status) -> bool {
    match status.code() {
        Code::Unauthenticated => true,
        // etcd invalidates every JWT when any user or role changes.
        Code::InvalidArgument => matches!(
            status.message(),
            "etcdserver: user name is empty" | "etcdserver: revision of auth store is old"
        ),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use conclave_testkit::Scratch;

    use super::*;

    #[test]
    fn a_rejected_token_is_reloaded_from_its_file() {
        let directory = Scratch::new("token-file");
        let file = directory.join("token");
        fs::write(&file, "old\n").unwrap();
        let login = Login::with_token_file(file.clone()).unwrap();
        let old = login.known();
        assert_eq!(login.token_rejected(&old), AuthFailure::Rejected);
        fs::write(&file, "new\n").unwrap();
        assert_eq!(login.token_rejected(&old), AuthFailure::Again);
        assert_eq!(login.known(), Token::Known("new".parse().unwrap()));
    }
}
