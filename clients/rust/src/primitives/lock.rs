//! Locks: [`LockRequest`], which waits for a lock, and [`LockGuard`], which holds it.

use std::{future::IntoFuture, pin::Pin, time::Duration};

use bytes::Bytes;

use crate::{
    error::Error,
    primitives::contention::{Claim, Contended, Held, LockOptions, contend},
    session::Session,
    session_state::LossReason,
};

/// A lock request. Await it to acquire the lock. Created by [`Session::lock`].
///
/// Dropping the request cancels it in the background, and releases the lock if it was already
/// granted.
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
#[must_use = "a request does nothing unless awaited"]
pub struct LockRequest {
    session: Session,
    lock: Contended,
    wait: Option<Duration>,
    terms: LockOptions,
}

/// A held lock. Dropping the guard releases the lock in the background and ignores errors;
/// [`LockGuard::release`] reports them.
#[derive(Debug)]
#[must_use = "dropping it releases the lock"]
pub struct LockGuard(pub(crate) Held);

impl LockRequest {
    pub(crate) fn new(session: Session, name: String) -> LockRequest {
        LockRequest {
            session,
            lock: Contended::new(name, String::new()),
            wait: None,
            terms: LockOptions::default(),
        }
    }

    /// Sets the owner of the request: different owners are mutually exclusive, even within one
    /// session. At most 256 bytes.
    pub fn owner(mut self, owner: impl Into<String>) -> LockRequest {
        self.lock.owner = owner.into();
        self
    }

    /// Sets the wait timeout, measured by the cluster's clock. The call may take a few seconds
    /// longer while the cluster has no leader or a server hangs.
    pub fn wait(mut self, limit: Duration) -> LockRequest {
        self.wait = Some(limit);
        self
    }

    /// Does not wait: fails with [`Error::LockHeld`] if the lock is already held. If no server
    /// responds within five seconds, fails with [`Error::Unreachable`] and cancels the request.
    pub fn try_now(self) -> LockRequest {
        self.wait(Duration::ZERO)
    }

    /// Keeps the lock unavailable for this long, by the cluster's clock, if the holder's session
    /// expires or is revoked, or an operator force-releases the lock. This lets the old holder's
    /// in-flight writes finish, for storage that cannot check tokens. At most one minute. Releasing
    /// the lock or closing the session starts no delay, and ends an active one.
    pub fn lock_delay(mut self, delay: Duration) -> LockRequest {
        self.terms.lock_delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        self
    }

    /// Shares the lock with other reentrant requests from the same session and owner. While the
    /// lock is held, they are granted immediately with the same token; the lock is free once all
    /// their guards are released. At most 64 requests can share a lock. A request fails with
    /// [`Error::AlreadyContending`] while the first is still waiting.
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

    /// The fencing token, higher than that of every earlier holder. Pass it to the protected
    /// resource, which must reject lower tokens.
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

    /// How long the lock is guaranteed to remain held, as far as this client knows, unless an
    /// operator force-releases it. Zero once the lock is lost.
    pub fn remaining(&self) -> Duration {
        self.0.remaining()
    }

    /// Resolves with the reason when the lock is lost: the session ended, an operator
    /// force-released it, or its key was deleted. Work under the lock must then stop. Cancel safe.
    pub async fn lost(&self) -> LossReason {
        self.0.lost().await
    }

    /// Releases the lock and waits for the cluster to confirm, for as long as the session lives. If
    /// the future is dropped, the release continues in the background.
    ///
    /// # Errors
    /// [`Error::NotHolder`] or [`Error::SessionLost`] if the lock was already lost.
    pub async fn release(self) -> Result<(), Error> {
        self.0.give_up().await
    }
}
