//! Elections: [`Campaign`], which waits for leadership, and [`Leadership`].

use std::{
    future::IntoFuture,
    panic::{AssertUnwindSafe, resume_unwind},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use conclave_proto::v1::ProclaimRequest;
use futures_util::FutureExt as _;
use tokio::sync::{Mutex, watch};

use crate::{
    clock,
    error::{Error, joined},
    primitives::{
        contention::{CampaignOptions, Claim, Contended, Held, contend},
        lock::LockRequest,
    },
    session::{
        Core, Session, grants::NO_DEADLINE, idempotent::retry_until_response,
        renewals::Renewable as _,
    },
    session_state::{LossReason, Micros},
    transport::{ATTEMPT_TIMEOUT, Failed},
};

/// An election campaign. Await it to become the leader. Created by [`Session::campaign`].
///
/// Dropping the campaign withdraws the candidate in the background, and resigns if it was already
/// elected.
///
/// ```no_run
/// # async fn example(session: conclave_client::Session) -> Result<(), conclave_client::Error> {
/// let leadership = session.campaign("primary").value("10.0.0.7:5432").await?;
/// tokio::select! {
///     reason = leadership.lost() => eprintln!("stop, somebody else may lead: {reason}"),
///     () = serve(leadership.term()) => leadership.resign().await?,
/// }
/// # Ok(()) }
/// # async fn serve(_term: u64) {}
/// ```
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless awaited"]
pub struct Campaign {
    session: Session,
    election: Contended,
    wait: Option<Duration>,
    options: CampaignOptions,
}

/// Leadership of an election. Dropping it resigns in the background and ignores errors;
/// [`Leadership::resign`] reports them.
#[derive(Debug)]
#[must_use = "dropping it resigns the leadership"]
pub struct Leadership {
    held: Held,
    /// Serializes calls to [`Leadership::proclaim`].
    proclaim_lock: Arc<Mutex<()>>,
    /// The deadline, once the leader is asked to step down.
    step_down: watch::Receiver<Option<Micros>>,
    /// Whether the leader's code has been told that it is stepping down, for whatever cause.
    is_told: AtomicBool,
}

impl Campaign {
    pub(crate) fn new(session: Session, name: String) -> Campaign {
        Campaign {
            session,
            election: Contended::new(name, String::new()),
            wait: None,
            options: CampaignOptions::default(),
        }
    }

    /// Sets the value the leader proclaims when elected, usually its address. At most 64 KiB.
    pub fn value(mut self, value: impl Into<Bytes>) -> Campaign {
        self.options.value = value.into();
        self
    }

    /// Sets the priority; the default is 0. Waiting candidates with a higher one lead first, and
    /// ties are FIFO. No candidate overtakes one that uses etcd's API. An election with priorities
    /// allows 256 other candidates.
    ///
    /// Give each instance its own [value](Campaign::value). After its second expiry or
    /// [failure](Leadership::mark_failed) in ten minutes, it is benched: it waits without its priority
    /// for two TTLs, and longer after a relapse.
    pub fn priority(mut self, priority: u32) -> Campaign {
        self.options.priority = priority;
        self
    }

    /// Once this candidate has waited this long and is next, a leader with a lower
    /// [priority](Campaign::priority) is asked to step down within 30 s, unless a
    /// [transfer](crate::Client::transfer) chose it. By default, the candidate only waits.
    pub fn preempt_after(mut self, wait: Duration) -> Campaign {
        self.options.preempt_after_ms = Some(wait.as_millis().try_into().unwrap_or(u64::MAX));
        self
    }

    /// Sets the candidate's owner: a session has one candidate per owner. At most 256 bytes.
    pub fn owner(mut self, owner: impl Into<String>) -> Campaign {
        self.election.owner = owner.into();
        self
    }

    /// Sets the wait timeout, measured by the cluster's clock. The call may take a few seconds
    /// longer while the cluster has no leader or a server hangs.
    pub fn wait(mut self, limit: Duration) -> Campaign {
        self.wait = Some(limit);
        self
    }

    /// Does not wait: fails with [`Error::LockHeld`] if there is another leader. If no server
    /// responds within five seconds, fails with [`Error::Unreachable`] and withdraws the candidate.
    pub fn try_now(self) -> Campaign {
        self.wait(Duration::ZERO)
    }

    async fn lead(self) -> Result<Leadership, Error> {
        let Campaign {
            session,
            election,
            wait,
            options,
        } = self;
        let held = contend(session, election, Claim::Lead(options), wait).await?;
        Ok(Leadership::new(held))
    }
}

impl IntoFuture for Campaign {
    type Output = Result<Leadership, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.lead())
    }
}

impl Leadership {
    pub(crate) fn new(held: Held) -> Leadership {
        let core = held.session().core();
        Leadership {
            step_down: core.with_grants(|grants| grants.step_downs_of(held.token())),
            held,
            proclaim_lock: Arc::default(),
            is_told: AtomicBool::new(false),
        }
    }

    /// The name of the election.
    pub fn name(&self) -> &str {
        self.session().relative(&self.held.contended().name)
    }

    /// The term, which is also the fencing token: later leaders have higher terms. Pass it to the
    /// resources the leader writes to, which must reject lower terms.
    pub fn term(&self) -> u64 {
        self.held.token()
    }

    /// The key that represents the leadership, visible to etcd clients.
    pub fn key(&self) -> &Bytes {
        self.held.key()
    }

    /// The session that the leadership is bound to.
    pub fn session(&self) -> &Session {
        self.held.session()
    }

    /// How long this client is guaranteed to remain leader, as far as it knows, unless an operator
    /// or [a transfer's deadline](Leadership::step_down_within) ends its leadership. Zero once leadership is lost.
    pub fn remaining(&self) -> Duration {
        self.held.remaining()
    }

    /// Resolves with the reason when leadership is lost: the session ended, an operator ended the
    /// leadership, or its key was deleted. Leader-only work must then stop. Cancel safe.
    pub async fn lost(&self) -> LossReason {
        self.held.lost().await
    }

    /// Whether the leader should finish its work and resign: it was asked to step down, or
    /// leadership is lost. After a request, it still leads, and its term still passes guards.
    pub fn is_stepping_down(&self) -> bool {
        let is_stepping_down = self.is_asked() || self.remaining().is_zero();
        self.is_told.fetch_or(is_stepping_down, Ordering::Relaxed);
        is_stepping_down
    }

    /// Resolves once [`Leadership::is_stepping_down`] is true. Cancel safe.
    pub async fn stepping_down(&self) {
        let mut step_down = self.step_down.clone();
        let asked = async { step_down.wait_for(Option::is_some).await.is_ok() };
        tokio::select! {
            true = asked => {}
            _ = self.lost() => {}
        }
        self.is_told.store(true, Ordering::Relaxed);
    }

    /// The time left to resign before a transfer forces the leader out, which a later transfer may
    /// shorten. `None` without such a request, as for a slot that moves to even out the shares.
    pub fn step_down_within(&self) -> Option<Duration> {
        let deadline = self.step_down.borrow().filter(|it| *it != NO_DEADLINE)?;
        Some(Duration::from_micros(deadline.saturating_sub(clock::now())))
    }

    /// Asks this leader to step down within `limit`, without telling the cluster.
    pub(crate) fn ask_to_step_down(&self, limit: Duration) {
        let limit = Micros::try_from(limit.as_micros()).unwrap_or(Micros::MAX);
        let deadline = clock::now().saturating_add(limit);
        let core = self.session().core();
        core.with_grants(|grants| grants.step_down(self.term(), deadline));
    }

    /// See [`Held::enclose`].
    pub(crate) async fn enclose<F: Future>(
        &self,
        grace: Duration,
        work: Pin<&mut F>,
    ) -> Result<F::Output, LossReason> {
        self.held.enclose(grace, work).await
    }

    fn is_asked(&self) -> bool {
        self.step_down.borrow().is_some()
    }

    /// Requests a lock as the leader; see [`LockGuard::lock`](crate::LockGuard::lock).
    pub fn lock(&self, name: impl Into<String>) -> LockRequest {
        LockRequest::nested(&self.held, name)
    }

    /// Publishes a new value of at most 64 KiB to all observers, and waits for the cluster to
    /// confirm. Concurrent calls are serialized. The call retries until the session is lost; use a
    /// timeout to bound the wait. If the future is dropped after the request is sent, the value is
    /// still published.
    ///
    /// # Errors
    /// [`Error::NotHolder`] or [`Error::SessionLost`] if leadership was lost.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<(), Error> {
        self.session().core().transport().allow_write()?;
        let guard = Arc::clone(&self.proclaim_lock).lock_owned().await;
        let core = Arc::clone(self.session().core());
        let proclamation = Proclamation {
            election: self.held.contended().clone(),
            term: self.term(),
            value: value.into(),
            request: core.begin_request()?,
        };
        let runtime = core.transport().runtime().clone();
        let proclaimed = runtime.spawn(async move {
            let attempt = || proclamation.attempt(&core);
            let proclaimed = retry_until_response(&core, proclamation.request, attempt).await;
            drop(guard);
            proclaimed
        });
        joined(proclaimed.await)
    }

    /// Notes that the leader's work has failed. When it then resigns, or is dropped, the cluster
    /// counts a failure. A second one benches a value with a [priority](Campaign::priority), so that a
    /// healthy candidate leads. Has no effect after a request to step down.
    pub fn mark_failed(&self) {
        if !self.is_asked() {
            self.held.mark_failed();
        }
    }

    /// Resigns and waits for the cluster to confirm, for as long as the session lives. If the
    /// future is dropped, the resignation continues in the background. If the leader was forced out,
    /// this lets the successor lead at once, so stop the leader's work first. After a transfer's
    /// deadline, it still succeeds.
    ///
    /// # Errors
    /// [`Error::NotHolder`] or [`Error::SessionLost`] if leadership was already lost.
    pub async fn resign(self) -> Result<(), Error> {
        self.held.release().await
    }

    /// Resigns even if clones remain, which would block the successor.
    pub(crate) async fn hand_over(self: Arc<Self>) -> Result<(), Error> {
        match Arc::try_unwrap(self) {
            Ok(leadership) => leadership.resign().await,
            Err(shared) => shared.held.resign_shared().await,
        }
    }
}

/// One proclamation, with its request ID.
struct Proclamation {
    election: Contended,
    term: u64,
    value: Bytes,
    request: u64,
}

impl Proclamation {
    async fn attempt(&self, core: &Core) -> Result<(), Failed> {
        let request = ProclaimRequest {
            name: self.election.name.clone(),
            session_id: core.id(),
            owner: self.election.owner.clone(),
            term: self.term,
            value: self.value.clone(),
            number: Some(core.number(self.request)),
        };
        let call = core.transport().call(ATTEMPT_TIMEOUT, request);
        call.await.map(drop)
    }
}

/// Runs a service on one of several processes at a time (active/standby). It campaigns, runs
/// `active` while leader, and campaigns again when leadership is lost. When `active` returns,
/// `stand_by` resigns and returns the result, even if leadership has since been lost.
///
/// A transfer or a candidate with a higher priority may ask the leader to step down. `active` should
/// then finish its work and return; see [`Leadership::stepping_down`]. `stand_by` discards that
/// result, even an error, resigns and campaigns again. So log errors within `active`.
///
/// `stand_by` cannot tell whether a result is an error, so `active` should call
/// [`Leadership::mark_failed`] before it returns one. A panic counts as a failure, and is resumed
/// after the resignation.
///
/// When leadership is lost, `stand_by` drops the future that `active` returned; tasks it spawned
/// must stop on their own. Until its next `await`, its writes through this client fail with
/// [`Error::LockLost`], and its result is then discarded. Writes to other storage are harmless only if
/// that checks the term.
///
/// ```no_run
/// # async fn example(session: conclave_client::Session) -> Result<(), conclave_client::Error> {
/// use conclave_client::stand_by;
///
/// let campaign = session.campaign("primary").value("10.0.0.7:5432");
/// stand_by(campaign, |leadership| async move {
///     println!("primary in term {}", leadership.term());
///     leadership.stepping_down().await;
/// })
/// .await
/// # }
/// ```
///
/// # Errors
/// Any error from the campaign, most often [`Error::SessionLost`].
/// [`Client::lead`](crate::Client::lead) continues in a new session instead.
pub async fn stand_by<T, F>(
    campaign: Campaign,
    mut active: impl FnMut(Arc<Leadership>) -> F,
) -> Result<T, Error>
where
    F: Future<Output = T>,
{
    loop {
        let leadership = Arc::new(campaign.clone().await?);
        // The function may panic before it returns its future.
        let call = &mut active;
        let shared = Arc::clone(&leadership);
        let ended = {
            let active = pin!(AssertUnwindSafe(async move { call(shared).await }).catch_unwind());
            leadership.enclose(Duration::ZERO, active).await
        };
        let done = match ended {
            Ok(done) => done,
            Err(reason) => {
                tracing::info!(election = leadership.name(), %reason, "leadership lost");
                continue;
            }
        };
        if done.is_err() {
            leadership.mark_failed();
        } else if leadership.is_asked() || leadership.is_told.load(Ordering::Relaxed) {
            let election = leadership.name();
            tracing::info!(election, "stepping down; discarding the result");
            if let Err(error) = leadership.hand_over().await {
                tracing::debug!(%error, "failed to resign the leadership");
            }
            continue;
        }
        // If `active` has kept a clone, leadership ends when the last clone is dropped.
        if let Some(leadership) = Arc::into_inner(leadership)
            && let Err(error) = leadership.resign().await
        {
            tracing::debug!(%error, "failed to resign the leadership");
        }
        return Ok(done.unwrap_or_else(|panic| resume_unwind(panic)));
    }
}
