//! The session that a client's own calls share.
//!
//! A service keeps its handles for months, but a session ends with any outage that is longer than its
//! TTL. For example, a producer that has stored `session.queue("mail")` fails every put from then on,
//! although the cluster is back.
//!
//! **A handle from the client therefore looks its session up at each call.** The first call opens
//! it, and so does the first call after a loss. Calls that arrive meanwhile wait for the same attempt.
//! What a call returns, such as a guard or a claim, stays with the session that it was granted to.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, Ordering},
};

use futures_util::future::{BoxFuture, FutureExt as _, Shared};

use super::{Core, Session, SessionOptions, renewals::Renewable as _};
use crate::{
    client::Client,
    error::{Error, joined},
    namespace::Namespace,
    session_state::LossReason,
    transport::Transport,
};

/// Where a request or a handle gets its session.
#[derive(Clone, Debug)]
pub(crate) enum SessionSource {
    /// Always this one.
    Fixed(Session),
    /// The one that this client's calls share at the time.
    Shared(Client),
}

impl SessionSource {
    pub(crate) async fn session(&self) -> Result<Session, Error> {
        match self {
            SessionSource::Fixed(session) => Ok(session.clone()),
            SessionSource::Shared(client) => client.shared_session().await,
        }
    }

    /// The session, if it is open already.
    pub(crate) fn current(&self) -> Option<Session> {
        match self {
            SessionSource::Fixed(session) => Some(session.clone()),
            SessionSource::Shared(client) => client.shared.latest().as_ref()?.peek()?.clone().ok(),
        }
    }

    /// Waits for the dropped takes of the session, if one is open.
    pub(crate) async fn takes_withdrawn(&self) {
        if let Some(session) = self.current() {
            session.core().takes_withdrawn().await;
        }
    }

    pub(crate) fn transport(&self) -> &Transport {
        match self {
            SessionSource::Fixed(session) => session.core().transport(),
            SessionSource::Shared(client) => &client.transport,
        }
    }

    pub(crate) fn namespace(&self) -> &Namespace {
        match self {
            SessionSource::Fixed(session) => &session.core().namespace,
            SessionSource::Shared(client) => &client.namespace,
        }
    }
}

/// One attempt to open the session, which keeps its result.
type Opening = Shared<BoxFuture<'static, Result<Session, Error>>>;

/// The shared session of a client and its clones. It is closed once they and its guards are dropped.
#[derive(Debug)]
pub(crate) struct SharedSession {
    pub(crate) options: SessionOptions,
    latest: Mutex<Option<Opening>>,
    /// Whether a session was ever opened, so that the next one replaces it.
    was_open: AtomicBool,
}

impl SharedSession {
    pub(crate) fn new(options: SessionOptions) -> Arc<SharedSession> {
        Arc::new(SharedSession {
            options,
            latest: Mutex::default(),
            was_open: AtomicBool::new(false),
        })
    }

    fn latest(&self) -> MutexGuard<'_, Option<Opening>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Client {
    /// Returns the session of [`Client::lock`] and [`Client::queue`], and opens one if there is none
    /// or it was lost. Call this for each use, rather than keeping the result. Closing the session
    /// ends the locks of all its users.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no server opens a session within five seconds, and otherwise as
    /// [`Client::session`]. The next call tries again.
    pub async fn shared_session(&self) -> Result<Session, Error> {
        let opening = {
            let mut latest = self.shared.latest();
            latest.take_if(|opening| is_spent(opening));
            latest.get_or_insert_with(|| self.open_shared()).clone()
        };
        opening.await
    }

    /// Closes the shared session, if it is open, which frees its locks and claims at once. Call this
    /// before the program exits, or the session lasts until it expires. A later call opens a new one.
    /// A client from [`Client::namespace`] has its own session to close.
    ///
    /// # Errors
    /// As [`Session::close`].
    pub async fn close(&self) -> Result<(), Error> {
        let Some(opening) = self.shared.latest().take() else {
            return Ok(());
        };
        let opened = opening.await;
        self.shared.was_open.store(false, Ordering::Relaxed);
        match opened {
            Ok(session) if session.core().lost_now().is_none() => session.close().await,
            _ => Ok(()),
        }
    }

    /// In a task, since the callers that wait for it may all be dropped.
    fn open_shared(&self) -> Opening {
        let opened = self.transport.runtime().spawn(open(self.clone()));
        let opened = opened.map(|ended| match joined(ended) {
            // A session may have been opened, but the caller's request was never sent.
            Err(Error::OutcomeUnknown { message }) => Err(Error::Unreachable { message }),
            opened => opened,
        });
        opened.boxed().shared()
    }
}

/// Whether the attempt has failed, or its session is lost. It may have ended without a caller.
fn is_spent(opening: &Opening) -> bool {
    match opening.clone().now_or_never() {
        Some(Ok(session)) => session.core().lost_now().is_some(),
        Some(Err(_)) => true,
        None => false,
    }
}

async fn open(client: Client) -> Result<Session, Error> {
    let session = client.session(client.shared.options.clone()).await?;
    if client.shared.was_open.swap(true, Ordering::Relaxed) {
        tracing::warn!("the cluster is available, and the client has a new shared session");
    }
    tokio::spawn(log_loss(Arc::clone(session.core())));
    Ok(session)
}

async fn log_loss(core: Arc<Core>) {
    let reason = core.lost().await;
    if reason != LossReason::SessionClosed {
        tracing::warn!(
            %reason,
            cause = core.transport().failure_since(0),
            "the shared session is lost with its locks and claims; the next call opens a new one"
        );
    }
}
