//! Code shared by locks and elections: [`Pending`], a waiting idempotent request, and [`Held`], its
//! grant.
//!
//! Dropping either cleans up in the background: it cancels the request or releases the grant,
//! retrying until the cluster responds or the session has ended.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use conclave_proto::v1::{
    self, AcquireRequest, AcquireResponse, AcquireSetRequest, CampaignRequest, CampaignResponse,
    CancelRequest, DowngradeRequest, LockSpec, ReleaseRequest, ResignRequest, ResponseHeader,
};
use tokio::time::{Instant, timeout};

use crate::{
    error::Error,
    primitives::obstacle,
    queue::stop,
    session::{
        Core, Session,
        idempotent::{
            despite_rejected_login, execute_now, long_poll, retry, retry_until_response, split,
            wait_ms,
        },
        renewals::Renewable as _,
        requests::{Acquire, Granted, Next, Outcome},
        window::log_if_lasting,
    },
    session_state::LossReason,
    transport::{
        ATTEMPT_TIMEOUT, Backoff, CALL_TIMEOUT, Failed, block::Block, impl_with_header,
        multiplexer::named_calls,
    },
};

named_calls! {
    "Lock/AcquireSet": AcquireSetRequest => AcquireResponse,
    "Lock/Downgrade": DowngradeRequest => DowngradeResponse,
}

impl_with_header! {
    Native, v1: DowngradeResponse,
}

/// The name of a lock or election, and the owner on whose behalf the session contends for it.
#[derive(Clone, Debug)]
pub(crate) struct Contended {
    pub(crate) name: String,
    /// The other locks of the same request.
    pub(crate) others: Vec<String>,
    /// Whether the first lock was shared when it was requested or resumed.
    pub(crate) is_shared: bool,
    pub(crate) owner: String,
    /// Who waits, for the deadlock report; empty: the owner.
    pub(crate) party: String,
}

#[derive(Clone, Debug)]
pub(crate) enum Claim {
    /// A lock, with these options.
    Lock(LockOptions),
    /// Locks that are shared or several.
    Set(Vec<LockSpec>, LockOptions),
    /// Leadership, with these options.
    Lead(CampaignOptions),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct CampaignOptions {
    pub(crate) value: Bytes,
    pub(crate) priority: u32,
    pub(crate) preempt_after_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LockOptions {
    pub(crate) lock_delay_ms: u64,
    pub(crate) at_least_ms: u64,
    pub(crate) is_reentrant: bool,
}

/// A pending request with an ID. Dropping it before the response arrives cancels it.
#[derive(Debug)]
pub(crate) struct Pending {
    core: Arc<Core>,
    contended: Contended,
    claim: Claim,
    acquire: Acquire,
    is_over: bool,
}

/// A grant. Dropping it releases it in the background.
#[derive(Debug)]
pub(crate) struct Held {
    session: Session,
    contended: Contended,
    granted: Granted,
    kind: Kind,
    is_downgraded: AtomicBool,
    /// Whether a leader resigns as failed.
    has_failed: AtomicBool,
    is_released: bool,
    /// The ID of the release request, once allocated.
    release_request: Option<u64>,
    is_over: bool,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// `entry` is the request ID of this guard's acquire, since reentrant ones share a grant.
    Lock {
        entry: u64,
    },
    Leader,
}

impl Contended {
    pub(crate) fn new(name: String, owner: String) -> Contended {
        Contended {
            name,
            others: Vec::new(),
            is_shared: false,
            owner,
            party: String::new(),
        }
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let others = self.others.iter().map(String::as_str);
        std::iter::once(self.name.as_str()).chain(others)
    }

    /// Each name with the owner.
    pub(crate) fn each(&self) -> impl Iterator<Item = (String, String)> {
        self.names()
            .map(|name| (name.to_owned(), self.owner.clone()))
    }
}

/// Sends a request and waits up to `wait` for the grant. Zero means do not wait.
pub(crate) async fn contend(
    session: Session,
    contended: Contended,
    claim: Claim,
    wait: Option<Duration>,
) -> Result<Held, Error> {
    session.core().transport().allow_write()?;
    let line = || match &claim {
        Claim::Lock(terms) | Claim::Set(_, terms) if terms.is_reentrant => {
            format!("reentrant {contended:?}")
        }
        Claim::Set(locks, _) => format!("locks {locks:?}"),
        Claim::Lock(_) | Claim::Lead(_) => format!("lock {}", contended.name),
    };
    let request = |wait| contend_now(session.clone(), contended.clone(), claim.clone(), wait);
    let kind = match claim {
        Claim::Lead(_) => "leadership of",
        Claim::Lock(_) | Claim::Set(..) => "lock",
    };
    tokio::select! {
        biased;
        error = stop::requested(), if wait != Some(Duration::ZERO) => Err(error),
        held = session.core().window.wait(line, wait, request) => held,
        never = log_if_lasting(kind, &contended.name) => never,
        never = obstacle::keep_asking(session.core().transport(), &contended) => never,
    }
}

async fn contend_now(
    session: Session,
    contended: Contended,
    claim: Claim,
    wait: Option<Duration>,
) -> Result<Held, Error> {
    let core = session.core();
    let started = Instant::now();
    let cleaned_up = core.cleaned_up(&contended);
    match wait.filter(|wait| !wait.is_zero()) {
        Some(wait) => timeout(wait, cleaned_up)
            .await
            .map_err(|_| Error::WaitTimedOut)?,
        None if wait.is_none() => cleaned_up.await,
        None => timeout(CALL_TIMEOUT, cleaned_up).await.map_err(|_| {
            let cause = core.transport().failure_since(0);
            let message = cause.unwrap_or_else(|| core.transport().with_servers("no response"));
            Error::Unreachable { message }
        })?,
    }
    let request = core.begin_request()?;
    let pending = Pending::new(core, contended, claim, request);
    pending.granted_within(session, wait, started).await
}

impl Pending {
    fn new(core: &Arc<Core>, contended: Contended, claim: Claim, request: u64) -> Pending {
        Pending {
            core: Arc::clone(core),
            contended,
            claim,
            acquire: Acquire::new(request),
            is_over: false,
        }
    }

    /// Resumes a request from an earlier process. The cluster retains its original options and
    /// value, so placeholders suffice here.
    pub(crate) fn resumed(
        core: &Arc<Core>,
        contended: Contended,
        is_candidate: bool,
        request: u64,
    ) -> Pending {
        let claim = if is_candidate {
            Claim::Lead(CampaignOptions::default())
        } else {
            Claim::Lock(LockOptions::default())
        };
        Pending::new(core, contended, claim, request)
    }

    pub(crate) fn contended(&self) -> &Contended {
        &self.contended
    }

    /// Retries the request until the cluster responds or the wait times out.
    pub(crate) async fn granted_within(
        self,
        session: Session,
        wait: Option<Duration>,
        started: Instant,
    ) -> Result<Held, Error> {
        let core = session.core();
        let mut backoff = Backoff::default();
        let mut may_be_waiting = false;
        loop {
            let left = wait.map(|wait| wait.saturating_sub(started.elapsed()));
            let attempted = tokio::select! {
                biased;
                attempted = self.send_attempt(wait, left) => attempted,
                reason = core.lost() => return Err(Error::SessionLost(reason)),
            };
            let cause = attempted.as_ref().err().map(|it| it.failure.message());
            let (outcome, moved) = split(attempted);
            may_be_waiting |= matches!(outcome, Outcome::Unknown);
            match self.acquire.acquire_ended(outcome) {
                Next::Done(Ok(granted)) => return Ok(self.granted(session, granted)),
                // The rejection says nothing about an earlier attempt, so dropping `self` cancels that.
                Next::Done(Err(error)) if may_be_waiting && error.is_turned_away() => {
                    return Err(error);
                }
                Next::Done(Err(error)) => return Err(self.rejected(error)),
                Next::Repeat => {}
            }
            match wait {
                Some(Duration::ZERO) if started.elapsed() >= CALL_TIMEOUT => {
                    let message = cause.unwrap_or_default();
                    return Err(core.transport().unreachable(message));
                }
                Some(wait) if !wait.is_zero() && started.elapsed() >= wait => {
                    return Err(Error::WaitTimedOut);
                }
                _ => {}
            }
            backoff.pause(moved).await;
        }
    }

    async fn send_attempt(
        &self,
        wait: Option<Duration>,
        left: Option<Duration>,
    ) -> Result<Granted, Failed> {
        let name = self.contended.name.clone();
        let owner = self.contended.owner.clone();
        let session_id = self.core.id();
        let number = Some(self.core.number(self.acquire.request()));
        let wait_ms = wait_ms(wait, left);
        match &self.claim {
            Claim::Lock(terms) => {
                let request = AcquireRequest {
                    name,
                    session_id,
                    owner,
                    number,
                    wait_ms,
                    lock_delay_ms: terms.lock_delay_ms,
                    reentrant: terms.is_reentrant,
                    party: self.contended.party.clone(),
                    at_least_ms: terms.at_least_ms,
                };
                let response = long_poll(self.core.transport(), wait, left, request).await?;
                let AcquireResponse { header, key, token } = response;
                Ok(granted(header, key, token))
            }
            Claim::Set(locks, terms) => {
                let request = AcquireSetRequest {
                    locks: locks.clone(),
                    session_id,
                    owner,
                    number,
                    wait_ms,
                    lock_delay_ms: terms.lock_delay_ms,
                    reentrant: terms.is_reentrant,
                    party: self.contended.party.clone(),
                };
                let response = long_poll(self.core.transport(), wait, left, request).await?;
                let AcquireResponse { header, key, token } = response;
                Ok(granted(header, key, token))
            }
            Claim::Lead(terms) => {
                let request = CampaignRequest {
                    name,
                    session_id,
                    owner,
                    number,
                    wait_ms,
                    value: terms.value.clone(),
                    priority: terms.priority,
                    preempt_after_ms: terms.preempt_after_ms.filter(|_| terms.priority != 0),
                };
                let response = long_poll(self.core.transport(), wait, left, request).await?;
                let CampaignResponse { header, key, term } = response;
                Ok(granted(header, key, term))
            }
        }
    }

    fn granted(mut self, session: Session, granted: Granted) -> Held {
        self.is_over = true;
        let Granted {
            token, revision, ..
        } = granted;
        self.core.granted(self.acquire.request(), token, revision);
        let kind = match &self.claim {
            Claim::Lead(_) => Kind::Leader,
            Claim::Lock(_) | Claim::Set(..) => Kind::Lock {
                entry: self.acquire.request(),
            },
        };
        Held::new(session, self.contended.clone(), granted, kind)
    }

    fn rejected(mut self, error: Error) -> Error {
        self.is_over = true;
        self.core.end_request(self.acquire.request());
        self.core.note_error(error)
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        let core = Arc::clone(&self.core);
        let contended = self.contended.clone();
        let mut acquire = self.acquire.clone();
        acquire.withdraw();
        let runtime = core.transport().runtime().clone();
        core.begin_cleanup(&contended);
        runtime.spawn(async move {
            cancel(&core, &contended, &acquire).await;
            core.end_request(acquire.request());
            core.end_cleanup(&contended);
        });
    }
}

/// Retries cancelling the request until the cluster responds or the session ends.
async fn cancel(core: &Core, contended: &Contended, acquire: &Acquire) {
    let mut backoff = Backoff::default();
    loop {
        let request = CancelRequest {
            name: contended.name.clone(),
            session_id: core.id(),
            owner: contended.owner.clone(),
            request: acquire.request(),
            attachment: core.attachment(),
        };
        let call = despite_rejected_login(core.transport().call(ATTEMPT_TIMEOUT, request));
        let (outcome, moved) = tokio::select! {
            biased;
            attempted = call => split(attempted.map(|_| ())),
            _ = core.lost() => return,
        };
        match acquire.cancel_ended(outcome) {
            Next::Done(Err(error)) => {
                core.note_error(error);
                return;
            }
            Next::Done(Ok(())) => return,
            Next::Repeat => backoff.pause(moved).await,
        }
    }
}

impl Held {
    fn new(session: Session, contended: Contended, mut granted: Granted, kind: Kind) -> Held {
        granted.key = session.core().namespace.stripped(granted.key);
        Held {
            session,
            contended,
            granted,
            kind,
            is_downgraded: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
            is_released: false,
            release_request: None,
            is_over: false,
        }
    }

    /// Adopts a grant that an earlier process held at `granted.revision`. `entry` is the request ID
    /// of one of its acquires; `None` for leadership.
    pub(crate) fn adopted(
        session: Session,
        contended: Contended,
        granted: Granted,
        entry: Option<u64>,
    ) -> Held {
        session.core().adopted(granted.token, granted.revision);
        let kind = match entry {
            Some(entry) => Kind::Lock { entry },
            None => Kind::Leader,
        };
        Held::new(session, contended, granted, kind)
    }

    /// Creates the guard of a slot, which the session has already added to its grants.
    pub(crate) fn slot(session: Session, grant: v1::Grant) -> Held {
        let contended = Contended::new(grant.lock, grant.owner);
        let granted = granted(None, grant.key, grant.token);
        Held::new(session, contended, granted, Kind::Leader)
    }

    pub(crate) fn contended(&self) -> &Contended {
        &self.contended
    }

    pub(crate) fn token(&self) -> u64 {
        self.granted.token
    }

    pub(crate) fn key(&self) -> &Bytes {
        &self.granted.key
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    /// How long the grant is guaranteed to last, barring a forced release. Zero once it is lost.
    pub(crate) fn remaining(&self) -> Duration {
        match self.session.core().loss_of(self.granted.token) {
            Some(_) => Duration::ZERO,
            None => self.session.remaining(),
        }
    }

    pub(crate) async fn lost(&self) -> LossReason {
        self.session.core().lost_grant(self.granted.token).await
    }

    /// Runs `work` as a [block](Block) of this grant, until at most `grace` after its loss.
    pub(crate) async fn enclose<F: Future>(
        &self,
        grace: Duration,
        work: Pin<&mut F>,
    ) -> Result<F::Output, LossReason> {
        let (core, token) = (Arc::clone(self.session.core()), self.granted.token);
        let block = Block::new(Arc::clone(core.transport()), move || core.loss_of(token));
        block.run(self.lost(), grace, work).await
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.contended.is_shared || self.is_downgraded.load(Ordering::Relaxed)
    }

    pub(crate) async fn downgrade(&self) -> Result<(), Error> {
        // Set first, since the request may take effect even if this future is dropped.
        let was_downgraded = self.is_downgraded.swap(true, Ordering::Relaxed);
        let core = self.session.core();
        let attempt = |number| {
            let request = DowngradeRequest {
                name: self.contended.name.clone(),
                session_id: core.id(),
                owner: self.contended.owner.clone(),
                token: self.granted.token,
                number: Some(number),
            };
            core.transport().call(ATTEMPT_TIMEOUT, request)
        };
        let result = execute_now(core, attempt).await.map(drop);
        if result.is_err() && !was_downgraded {
            self.is_downgraded.store(false, Ordering::Relaxed);
        }
        result
    }

    pub(crate) fn mark_failed(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }

    /// Releases the grant and waits for the cluster to confirm. After a rejected login, the release
    /// continues in the background.
    pub(crate) async fn release(mut self) -> Result<(), Error> {
        self.mark_released();
        let release = self.begin_release()?;
        let core = Arc::clone(self.session.core());
        let result = retry(&core, || release.attempt(&core)).await;
        if !result.as_ref().is_err_and(Error::is_turned_away) {
            self.is_over = true;
            core.end_request(release.request);
        }
        if result? {
            let message = "it was lost, and what it still blocked is now released".to_owned();
            return Err(Error::NotHolder { message });
        }
        Ok(())
    }

    /// Resigns a leadership that others still refer to. They see it as lost.
    pub(crate) async fn resign_shared(&self) -> Result<(), Error> {
        let core = self.session.core();
        core.lose_grants(|grants| grants.lost(self.granted.token, LossReason::KeyDeleted));
        let attempt = |number| {
            let request = ResignRequest {
                name: self.contended.name.clone(),
                session_id: core.id(),
                owner: self.contended.owner.clone(),
                term: self.granted.token,
                number: Some(number),
                failed: self.has_failed.load(Ordering::Relaxed),
            };
            despite_rejected_login(core.transport().call(ATTEMPT_TIMEOUT, request))
        };
        execute_now(core, attempt).await.map(drop)
    }

    /// Returns the release request, always with the same ID so that the cluster applies it once.
    fn begin_release(&mut self) -> Result<Release, Error> {
        let request = match self.release_request {
            Some(request) => request,
            None => self.session.core().begin_request()?,
        };
        self.release_request = Some(request);
        Ok(Release {
            contended: self.contended.clone(),
            token: self.granted.token,
            kind: self.kind,
            has_failed: *self.has_failed.get_mut(),
            request,
        })
    }

    /// Marks the grant as released in the session, so that its end is not reported as a loss.
    fn mark_released(&mut self) {
        if !self.is_released {
            self.is_released = true;
            self.session.core().grant_released(self.granted.token);
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.mark_released();
        if self.is_over {
            return;
        }
        // This fails only if the session is lost, and the grant with it.
        let Ok(release) = self.begin_release() else {
            return;
        };
        let core = Arc::clone(self.session.core());
        let session = self.session.clone();
        core.begin_cleanup(&release.contended);
        core.transport().runtime().spawn(async move {
            let core = session.core();
            let attempt = || despite_rejected_login(release.attempt(core));
            if let Err(error) = retry_until_response(core, release.request, attempt).await {
                let name = &release.contended.name;
                tracing::debug!(%error, name, "failed to release a dropped lock or leadership");
            }
            core.end_cleanup(&release.contended);
        });
    }
}

/// One release or resignation, with its request ID.
struct Release {
    contended: Contended,
    token: u64,
    kind: Kind,
    has_failed: bool,
    request: u64,
}

impl Release {
    /// Returns whether the grant had been lost.
    async fn attempt(&self, core: &Core) -> Result<bool, Failed> {
        let name = self.contended.name.clone();
        let owner = self.contended.owner.clone();
        let session_id = core.id();
        let number = Some(core.number(self.request));
        let transport = core.transport();
        match self.kind {
            Kind::Lock { entry } => {
                let request = ReleaseRequest {
                    name,
                    session_id,
                    owner,
                    token: self.token,
                    entry,
                    number,
                };
                Ok(transport.call(ATTEMPT_TIMEOUT, request).await?.lost)
            }
            Kind::Leader => {
                let request = ResignRequest {
                    name,
                    session_id,
                    owner,
                    term: self.token,
                    number,
                    failed: self.has_failed,
                };
                transport
                    .call(ATTEMPT_TIMEOUT, request)
                    .await
                    .map(|_| false)
            }
        }
    }
}

fn granted(header: Option<ResponseHeader>, key: Bytes, token: u64) -> Granted {
    // Without a revision, a list of held grants must not mark this one as lost.
    let revision = header.map_or(u64::MAX, |header| header.revision);
    Granted {
        key,
        token,
        revision,
    }
}
