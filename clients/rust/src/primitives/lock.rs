//! Locks: [`LockRequest`], which waits for a lock, and [`LockGuard`], which holds it.

use std::{future::IntoFuture, pin::Pin, time::Duration};

use bytes::Bytes;

use crate::{
    error::Error,
    primitives::contention::{Claim, Contended, Held, Terms, contend},
    session::Session,
    session_state::LossReason,
};

/// A request for a lock. Await it to get the lock. Made by [`Session::lock`].
///
/// Dropping the request withdraws it in the background, and releases the lock if it was granted
/// meanwhile.
///
/// ```no_run
/// # async fn example(session: conclave_client::Session) -> Result<(), conclave_client::Error> {
/// use std::time::Duration;
///
/// // Waits as long as the session lives.
/// let patient = session.lock("a").await?;
/// // Waits for five seconds; fails with `Error::WaitTimedOut`.
/// let brief = session.lock("b").wait(Duration::from_secs(5)).await?;
/// // Does not wait; fails with `Error::LockHeld`.
/// let now = session.lock("c").try_now().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is sent until it is awaited"]
pub struct LockRequest {
    session: Session,
    lock: Contended,
    wait: Option<Duration>,
    terms: Terms,
}

/// A lock that is held. Dropping the guard releases the lock in the background and reports no
/// errors; [`LockGuard::release`] does.
#[derive(Debug)]
#[must_use = "dropped, it releases the lock"]
pub struct LockGuard(pub(crate) Held);

impl LockRequest {
    pub(crate) fn new(session: Session, name: String) -> LockRequest {
        LockRequest {
            session,
            lock: Contended::new(name, String::new()),
            wait: None,
            terms: Terms::default(),
        }
    }

    /// Makes the request on behalf of this owner: different owners exclude each other even within
    /// one session. At most 256 bytes.
    pub fn owner(mut self, owner: impl Into<String>) -> LockRequest {
        self.lock.owner = owner.into();
        self
    }

    /// Waits at most this long, by the cluster's clock. The call may take some seconds longer while
    /// the cluster has no leader or a server hangs.
    pub fn wait(mut self, limit: Duration) -> LockRequest {
        self.wait = Some(limit);
        self
    }

    /// Does not wait: fails with [`Error::LockHeld`] if someone else holds the lock. If no server
    /// answers within five seconds, it fails with [`Error::Unreachable`] and withdraws the request.
    pub fn try_now(self) -> LockRequest {
        self.wait(Duration::ZERO)
    }

    /// Keeps the lock free for this long, by the cluster's clock, if its holder is lost: if the
    /// session expires or is revoked, or an operator takes the lock. This gives the old holder's
    /// last writes time to finish, for storage that cannot check tokens. At most a minute.
    /// Releasing the lock or closing the session starts no delay, and ends a running one.
    pub fn lock_delay(mut self, delay: Duration) -> LockRequest {
        self.terms.lock_delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        self
    }

    /// Shares the lock with other reentrant requests of the same session and owner. While the lock
    /// is held, they are granted at once, with the same token; the lock is free when all their
    /// guards are released. At most 64 requests share a lock. A request fails with
    /// [`Error::AlreadyContending`] while the first one still waits.
    pub fn reentrant(mut self) -> LockRequest {
        self.terms.is_reentrant = true;
        self
    }

    async fn acquire(self) -> Result<LockGuard, Error> {
        let LockRequest {
            session,
            lock,
            wait,
            terms,
        } = self;
        let held = contend(session, lock, Claim::Lock(terms), wait).await?;
        Ok(LockGuard(held))
    }
}

impl IntoFuture for LockRequest {
    type Output = Result<LockGuard, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

impl LockGuard {
    /// The name of the lock.
    pub fn name(&self) -> &str {
        &self.0.contended().name
    }

    /// The fencing token, higher than that of every earlier holder. Pass it to whatever the lock
    /// protects, which must refuse lower tokens.
    pub fn token(&self) -> u64 {
        self.0.token()
    }

    /// The key that represents the grant, visible to etcd clients.
    pub fn key(&self) -> &Bytes {
        self.0.key()
    }

    /// The session that the grant is bound to.
    pub fn session(&self) -> &Session {
        self.0.session()
    }

    /// How long the lock is certainly still held, as far as this client knows, unless an operator
    /// takes it. Zero once the lock is lost.
    pub fn remaining(&self) -> Duration {
        self.0.remaining()
    }

    /// Resolves with the reason when the lock is lost: the session ended, an operator took the
    /// lock, or its key was deleted. Work under the lock must then stop. Cancel safe.
    pub async fn lost(&self) -> LossReason {
        self.0.lost().await
    }

    /// Releases the lock and waits until the cluster confirms it, for as long as the session lives.
    /// If the future is dropped, the release goes on in the background.
    ///
    /// # Errors
    /// [`Error::NotHolder`] or [`Error::SessionLost`] if the lock was already lost.
    pub async fn release(self) -> Result<(), Error> {
        self.0.give_up().await
    }
}
