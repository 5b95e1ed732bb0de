//! Locks: [`LockRequest`], which waits for a lock, and [`LockGuard`], which holds it.

use std::{
    future::IntoFuture,
    pin::{Pin, pin},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use bytes::Bytes;
use conclave_proto::v1::{self, Deadlock, lock_client::LockClient};

use crate::{
    client::Client,
    error::Error,
    primitives::contention::{Claim, Contended, Held, LockOptions, contend},
    session::{Session, shared::SessionSource},
    session_state::LossReason,
    transport::{CALL_TIMEOUT, LIST_TIMEOUT, RESPONSE_BYTES_MAX, block, impl_with_header},
};

impl_with_header! {
    Native, v1: DeadlocksResponse,
}

const AT_LEAST_MS_MAX: u64 = 24 * 60 * 60 * 1_000;

/// A lock request. Await it to acquire the lock, or [run](LockRequest::run) a function under it.
/// Created by [`Client::lock`] or [`Session::lock`].
///
/// Dropping the request cancels it in the background, and releases the lock if it was already
/// granted.
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// use std::time::Duration;
///
/// // Waits as long as the session lives.
/// let patient = client.lock("a").await?;
/// // Waits for five seconds; fails with `Error::WaitTimedOut`.
/// let brief = client.lock("b").wait(Duration::from_secs(5)).await?;
/// // Does not wait; fails with `Error::LockHeld`.
/// let now = client.lock("c").try_now().await?;
/// // Excludes only exclusive holders.
/// let reader = client.lock("d").shared().await?;
/// // Takes one of four permits.
/// let slot = client.lock("e").limit(4).await?;
/// // Takes both locks or neither.
/// let both = client.lock("f").with("g").await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct LockRequest {
    source: SessionSource,
    lock: v1::LockSpec,
    others: Vec<v1::LockSpec>,
    owner: String,
    party: String,
    /// The token of the grant whose holder makes the request.
    outer: Option<u64>,
    wait: Option<Duration>,
    terms: LockOptions,
}

/// A further lock and its mode, for [`LockRequest::with`]. A plain name is an exclusive lock.
#[derive(Clone, Debug)]
pub struct LockSpec(v1::LockSpec);

/// The result of [`Client::deadlocks`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Deadlocks {
    /// The cycles of waits.
    pub cycles: Vec<Deadlock>,
    /// Whether there were too many contenders or cycles to report all.
    pub truncated: bool,
}

impl LockSpec {
    /// An exclusive lock.
    pub fn exclusive(name: impl Into<String>) -> LockSpec {
        LockSpec(v1::LockSpec {
            name: name.into(),
            ..v1::LockSpec::default()
        })
    }

    /// A shared lock; see [`LockRequest::shared`].
    pub fn shared(name: impl Into<String>) -> LockSpec {
        LockSpec(v1::LockSpec {
            shared: true,
            ..LockSpec::exclusive(name).0
        })
    }

    /// Permits of a semaphore; see [`LockRequest::limit`].
    pub fn semaphore(name: impl Into<String>, permits: u32, limit: u32) -> LockSpec {
        LockSpec(v1::LockSpec {
            permits: Some(permits),
            limit: Some(limit),
            ..LockSpec::shared(name).0
        })
    }
}

impl<S: Into<String>> From<S> for LockSpec {
    fn from(name: S) -> LockSpec {
        LockSpec::exclusive(name)
    }
}

/// A held lock. Dropping the guard releases the lock in the background and ignores errors;
/// [`LockGuard::release`] reports them. If the program exits before that, as after a `?` in `main`,
/// the lock stays held until the session expires. If the client's runtime is idle, as between two calls
/// of `block_on`, it stays held until that runs again. [`LockRequest::run`] avoids both.
#[derive(Debug)]
#[must_use = "dropping it releases the lock"]
pub struct LockGuard(pub(crate) Held);

impl LockRequest {
    pub(crate) fn new(source: SessionSource, name: impl Into<String>) -> LockRequest {
        LockRequest {
            lock: LockSpec::exclusive(source.namespace().name(name)).0,
            source,
            others: Vec::new(),
            owner: String::new(),
            party: String::new(),
            outer: None,
            wait: None,
            terms: LockOptions::default(),
        }
    }

    /// A request by the holder of another grant.
    pub(crate) fn nested(outer: &Held, name: impl Into<String>) -> LockRequest {
        let Contended { owner, party, .. } = outer.contended();
        LockRequest {
            owner: owner.clone(),
            party: if party.is_empty() { owner } else { party }.clone(),
            outer: Some(outer.token()),
            ..outer.session().lock(name)
        }
    }

    /// Sets the owner of the request: different owners are mutually exclusive, even within one
    /// session. At most 256 bytes. By default, each request from [`Client::lock`] has a new owner, and
    /// those from [`Session::lock`] all have the empty one.
    pub fn owner(mut self, owner: impl Into<String>) -> LockRequest {
        self.owner = owner.into();
        self
    }

    /// Shares the lock with other shared holders. A request still waits behind all earlier ones, so
    /// exclusive requests do not starve. A shared lock cannot be upgraded: the holder's exclusive
    /// request fails with [`Error::InvalidArgument`].
    pub fn shared(mut self) -> LockRequest {
        self.lock.shared = true;
        self
    }

    /// Uses the lock as a semaphore: shares it once the permits of all earlier requests plus its
    /// own are at most `limit`. The limit is not stored, and applies only to this request.
    pub fn limit(mut self, limit: u32) -> LockRequest {
        self.lock.limit = Some(limit);
        self
    }

    /// Sets how many permits to take, from 1 (the default) to the [limit](LockRequest::limit).
    pub fn permits(mut self, permits: u32) -> LockRequest {
        self.lock.permits = Some(permits);
        self
    }

    /// Adds a lock, up to 64 in total. All are granted together, with one token and one guard, and
    /// such requests cannot deadlock each other. `shared`, `limit` and `permits` apply only to the
    /// first lock; use a [`LockSpec`] to set the mode of another.
    ///
    /// If one lock is lost, the guard is lost, and the others stay blocked until it is released or
    /// dropped.
    pub fn with(mut self, lock: impl Into<LockSpec>) -> LockRequest {
        let LockSpec(mut lock) = lock.into();
        lock.name = self.source.namespace().name(lock.name);
        self.others.push(lock);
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

    /// Sets a minimum hold: nobody gets the lock again until this long after the grant, even if it
    /// is released or the session ends. A short job that several hosts start at about the same time
    /// then runs once. Time without a cluster leader lengthens the hold. Zero means none.
    ///
    /// It implies [`LockRequest::try_now`]. The request fails with [`Error::InvalidArgument`] above
    /// 24 h, with a nonzero wait, or unless it is for one exclusive lock.
    pub fn at_least(mut self, time: Duration) -> LockRequest {
        let ms = time.as_nanos().div_ceil(1_000_000);
        self.terms.at_least_ms = ms.try_into().unwrap_or(u64::MAX);
        self
    }

    /// Shares the lock with other reentrant requests from the same session and owner. While the
    /// lock is held, they are granted immediately with the same token; the lock is free once all
    /// their guards are released. At most 64 requests can share a lock. A request fails with
    /// [`Error::AlreadyContending`] while the first is still waiting, or if their modes differ.
    ///
    /// **Reentrant requests do not exclude each other**, even if different tasks make them. To let
    /// tasks wait for each other, use [`Client::lock`] without an owner. The holder can then take its
    /// lock again with `guard.lock(name).reentrant()`, if the first request was reentrant too.
    pub fn reentrant(mut self) -> LockRequest {
        self.terms.is_reentrant = true;
        self
    }

    /// Acquires the lock, runs `work`, and waits for the release. Returns the result of `work`, which
    /// may itself be an error. If the lock is lost, `work` is dropped at its next `await`, and until
    /// then its writes through this client fail with [`Error::LockLost`]; see
    /// [`despite_loss`](crate::despite_loss). Tasks that it has spawned must stop by themselves. Since
    /// `work` borrows the guard, write it as `async |guard| …`, and not as `|guard| async { … }`.
    ///
    /// ```no_run
    /// # async fn example(client: conclave_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// // The first `?` is for the lock, and the second for `deploy`.
    /// client.lock("deploy").run(async |guard| deploy(guard.token()).await).await??;
    /// # Ok(()) }
    /// # async fn deploy(_token: u64) -> std::io::Result<()> { Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Those of the request, in which case `work` has not run. [`Error::LockLost`] if the lock was
    /// lost between its grant and the release, even if `work` has finished.
    pub async fn run<T>(self, work: impl AsyncFnOnce(&LockGuard) -> T) -> Result<T, Error> {
        let guard = self.await?;
        let done = {
            let work = pin!(async { work(&guard).await });
            guard.0.enclose(Duration::ZERO, work).await
        };
        let done = done.map_err(|reason| guard.session().explain_loss(&reason.to_string()));
        // Also after a loss, since the successor waits for it, as do those of a set's other locks.
        let message = match (done, Box::pin(guard.release()).await) {
            (Ok(done), Ok(())) => return Ok(done),
            // The lock is still held, and its release continues in the background.
            (Ok(done), Err(error)) if error.is_turned_away() => return Ok(done),
            (Ok(_), Err(error)) => error.to_string(),
            (Err(loss), _) => loss,
        };
        Err(Error::LockLost { message })
    }

    async fn acquire(self) -> Result<LockGuard, Error> {
        let LockRequest {
            source,
            lock,
            others,
            mut owner,
            party,
            outer,
            wait,
            terms,
        } = self;
        source.transport().allow_write()?;
        if let (SessionSource::Fixed(session), Some(token)) = (&source, outer)
            && let Some(reason) = session.core().with_grants(|it| it.loss(token).cloned())
            && !block::is_exempt()
        {
            return Err(block::refusal(&reason));
        }
        if owner.is_empty() && matches!(source, SessionSource::Shared(_)) {
            owner = new_owner();
        }
        let has_mode = lock.shared || lock.limit.or(lock.permits).is_some();
        let contended = Contended {
            is_shared: has_mode,
            name: lock.name.clone(),
            others: others.iter().map(|other| other.name.clone()).collect(),
            owner,
            party,
        };
        let claim = if has_mode || !others.is_empty() {
            Claim::Set(std::iter::once(lock).chain(others).collect(), terms)
        } else {
            Claim::Lock(terms)
        };
        let wait = effective_wait(&claim, terms.at_least_ms, wait)?;
        let held = contend(source.session().await?, contended, claim, wait).await?;
        Ok(LockGuard(held))
    }
}

/// An owner that no other request of this process has.
fn new_owner() -> String {
    static LAST: AtomicU64 = AtomicU64::new(0);
    format!("rust-{}", LAST.fetch_add(1, Ordering::Relaxed) + 1)
}

/// Checks a minimum hold, which makes the request a try.
fn effective_wait(
    claim: &Claim,
    at_least_ms: u64,
    wait: Option<Duration>,
) -> Result<Option<Duration>, Error> {
    let problem = match claim {
        _ if at_least_ms == 0 => return Ok(wait),
        Claim::Set(..) => "needs one exclusive lock",
        _ if at_least_ms > AT_LEAST_MS_MAX => "is at most 24 h",
        _ if wait.is_some_and(|it| !it.is_zero()) => "cannot be combined with a wait",
        _ => return Ok(Some(Duration::ZERO)),
    };
    Err(Error::InvalidArgument {
        reason: "INVALID_ARGUMENT".to_owned(),
        message: format!("a minimum hold {problem}"),
    })
}

impl IntoFuture for LockRequest {
    type Output = Result<LockGuard, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

impl LockGuard {
    /// The name of the lock, or of the first of several.
    pub fn name(&self) -> &str {
        self.session().relative(&self.0.contended().name)
    }

    /// The names of all locks, in the order of the request.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let names = self.0.contended().names();
        names.map(|name| self.session().relative(name))
    }

    /// The fencing token, higher than that of every earlier holder that conflicts with this one.
    /// Pass it to the protected resource, which must reject lower tokens. Shared holders each have
    /// their own token: reject a reader's only if it is below the latest writer's, and verify a
    /// semaphore's with [`Client::check`].
    pub fn token(&self) -> u64 {
        self.0.token()
    }

    /// Whether others may hold the lock too: it is shared, a semaphore, or being downgraded. Of
    /// several locks, this describes the first.
    pub fn is_shared(&self) -> bool {
        self.0.is_shared()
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
    /// force-released it, or its key was deleted. Work under the lock must then stop. After a forced
    /// release, the successor waits until this guard is released or dropped. Cancel safe.
    pub async fn lost(&self) -> LossReason {
        self.0.lost().await
    }

    /// Requests another lock while holding this one. The request has this lock's owner by default,
    /// so [`Client::deadlocks`] knows that this lock's holder is waiting. If you set another owner,
    /// it knows that only if the outermost lock has a non-empty [owner](LockRequest::owner). Once this
    /// lock is lost, the request fails with [`Error::LockLost`] or [`Error::SessionLost`].
    pub fn lock(&self, name: impl Into<String>) -> LockRequest {
        LockRequest::nested(&self.0, name)
    }

    /// Makes the lock shared without releasing it, so that no exclusive holder comes in between.
    /// The token stays, but no longer passes exclusive guards. Of several locks, this affects the
    /// first. Does nothing to a shared lock. If the future is dropped, the lock may be either.
    ///
    /// # Errors
    /// [`Error::NotHolder`] or [`Error::SessionLost`] if the lock was lost, and
    /// [`Error::InvalidArgument`] if several reentrant requests hold it.
    pub async fn downgrade(&self) -> Result<(), Error> {
        self.0.downgrade().await
    }

    /// Releases the lock and waits for the cluster to confirm, for as long as the session lives. If
    /// the future is dropped, the release continues in the background.
    ///
    /// # Errors
    /// [`Error::NotHolder`] or [`Error::SessionLost`] if the lock was already lost.
    pub async fn release(self) -> Result<(), Error> {
        self.0.release().await
    }
}

impl Client {
    /// Finds cycles of (session, owner) pairs that wait for each other's locks. Linearizable. The
    /// cluster never breaks them, since tasks that share a pair may still release their locks.
    /// A request from [`LockGuard::lock`] counts for the owner of the outermost lock.
    /// In a namespace, cycles that include a lock outside it are omitted.
    pub async fn deadlocks(&self) -> Result<Deadlocks, Error> {
        let call = |line| async move {
            let mut client = LockClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
            client.deadlocks(v1::DeadlocksRequest {}).await
        };
        let mut found = self
            .transport
            .read(CALL_TIMEOUT, LIST_TIMEOUT, call)
            .await?;
        let is_inside = |it: &Deadlock| it.waits.iter().all(|it| self.namespace.contains(&it.lock));
        found.deadlocks.retain(is_inside);
        Ok(Deadlocks {
            cycles: self.namespace.stripped(found.deadlocks),
            truncated: found.truncated,
        })
    }
}
