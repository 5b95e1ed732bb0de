//! Sessions, which renew in the background, report their status, and close when the last handle is
//! dropped. [`crate::session_state`] decides when to renew and when the session is lost; this
//! module adds the clock and the network.

pub(crate) mod claims;
mod closing;
pub(crate) mod credentials;
pub(crate) mod events;
pub(crate) mod fallback;
pub(crate) mod grants;
pub(crate) mod idempotent;
mod name;
pub(crate) mod pins;
pub(crate) mod renewals;
pub mod requests;
pub(crate) mod resume;
pub(crate) mod shared;
pub mod state;
pub(crate) mod window;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use conclave_proto::v1::{
    CloseSessionRequest, OpenSessionRequest, RenewSessionRequest, RequestNumber, SpaceNotice,
    StatusRequest, WatchSessionsRequest, cluster_client::ClusterClient,
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use self::{
    claims::Claims,
    credentials::{Credentials, Secret},
    events::Events,
    grants::Grants,
    pins::Pins,
    renewals::{Renewable, keep_alive},
    requests::Requests,
    shared::SessionSource,
    window::Window,
};
use crate::{
    client::Client,
    clock,
    error::{Error, incomplete},
    namespace::Namespace,
    primitives::{
        barrier::Barrier, contention::Contended, counter::Counter, election::Campaign,
        lock::LockRequest, safe_point::SafePoint, sequence::Sequence, timestamps::Timestamps,
    },
    queue::{Queue, merge::Merger, progress::Saver, set::QueueSet},
    session_state::{LossReason, SessionState, Status},
    transport::{ATTEMPT_TIMEOUT, CALL_TIMEOUT, Failed, Transport, connections::Api},
};

/// Options for opening a session.
#[derive(Clone, Debug)]
pub struct SessionOptions {
    /// How long the session outlives its client: 500 ms to 24 h. A short TTL frees its locks soon
    /// after a crash. A long TTL lets the session survive longer network or cluster outages.
    pub ttl: Duration,
    /// A display name for listings; at most 256 bytes. If it is empty, the name is `HOST/PID`.
    pub name: String,
    /// Free-form metadata for people and tools; at most 16 entries, 4 KiB in total.
    pub metadata: BTreeMap<String, String>,
}

/// A live session. Cheap to clone. It is closed by [`Session::close`], or when the last clone and
/// the last [`crate::LockGuard`] are dropped.
///
/// Any number of calls may be in progress. Beyond 1,024 waits, further ones may queue in the client,
/// where other clients can overtake them, and they miss a counter's momentary values.
/// Renewals, releases and reports on jobs never queue.
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// use conclave_client::{SessionOptions, Status};
///
/// let session = client.session(SessionOptions::default()).await?;
/// let mut changes = session.changes();
/// while changes.changed().await.is_ok() {
///     match &*changes.borrow() {
///         Status::Active => println!("all is well"),
///         Status::Suspect { left } => println!("no contact, {left:?} left"),
///         Status::Lost(reason) => println!("lost: {reason}"),
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Session {
    handle: Arc<Handle>,
}

/// Closes the session when dropped. Shared by all clones and guards.
#[derive(Debug)]
struct Handle {
    core: Arc<Core>,
}

/// The state shared by a session's handles, guards and background tasks.
pub(crate) struct Core {
    id: i64,
    ttl: Duration,
    attachment: u64,
    credentials: Credentials,
    transport: Arc<Transport>,
    events: Arc<Events>,
    timestamps: Arc<Timestamps>,
    pins: Pins,
    pub(crate) namespace: Namespace,
    pub(crate) window: Window,
    pub(crate) claims: Claims,
    pub(crate) merger: Merger,
    pub(crate) progress: Saver,
    life: Mutex<SessionInner>,
    status: watch::Sender<Status>,
    /// Wakes tasks that wait for the loss of the session or of a grant.
    losses: Notify,
    /// Wakes tasks that wait for a dropped lock to be released.
    cleanup_ended: Notify,
    /// How many dropped requests for jobs are being withdrawn.
    pub(crate) dropped_takes: watch::Sender<usize>,
    /// Wakes the renewal task.
    changed: Notify,
}

#[derive(Debug)]
struct SessionInner {
    state: SessionState,
    requests: Requests,
    grants: Grants,
    /// Background releases and cancellations in progress, counted per name and owner.
    cleanups: BTreeMap<(String, String), usize>,
}

impl SessionInner {
    fn is_cleaning_up(&self, lock: &Contended) -> bool {
        !self.cleanups.is_empty() && lock.each().any(|each| self.cleanups.contains_key(&each))
    }

    fn end_request(&mut self, request: u64) {
        self.requests.end(request);
        if self.requests.is_idle() {
            self.grants.no_response_outstanding();
        }
    }
}

impl Default for SessionOptions {
    /// A TTL of 10 s, the name of this process, no metadata.
    fn default() -> SessionOptions {
        SessionOptions {
            ttl: Duration::from_secs(10),
            name: String::new(),
            metadata: BTreeMap::new(),
        }
    }
}

impl Session {
    /// Opens one session, even if responses are lost: all attempts send the same secret, so the
    /// cluster deduplicates them. If no server responds within half the TTL, the session may be
    /// close to expiry; later attempts then open a new one, and the first expires unrenewed.
    pub(crate) async fn open(client: &Client, options: SessionOptions) -> Result<Session, Error> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let retry_timeout = left.min(options.ttl / 2);
            let opened =
                Session::open_with(client, &options, Secret::random(), retry_timeout).await;
            let is_done = match &opened {
                Ok(session) => session.core().lost_now().is_none(),
                Err(Error::SessionLost(_)) => false,
                Err(error) => !error.is_retryable(),
            };
            if is_done || Instant::now() >= deadline {
                return opened;
            }
        }
    }

    async fn open_with(
        client: &Client,
        options: &SessionOptions,
        secret: Secret,
        retry_timeout: Duration,
    ) -> Result<Session, Error> {
        let request = OpenSessionRequest {
            // Zero would mean the default TTL; 1 ms makes the server reject it instead.
            ttl_ms: u64::try_from(options.ttl.as_millis())
                .unwrap_or(u64::MAX)
                .max(1),
            name: match &options.name[..] {
                "" => name::of_process(),
                name => name.to_owned(),
            },
            metadata: options.metadata.clone().into_iter().collect(),
            secret: secret.to_bytes(),
        };
        // The time of the first attempt, since that attempt may have opened the session.
        let sent = clock::now();
        let opening = client
            .transport
            .retry_call(retry_timeout, || request.clone())
            .await;
        let opened = opening?;
        if opened.session_id == 0 || opened.ttl_ms == 0 {
            return Err(incomplete("session_id"));
        }
        let credentials = Credentials {
            session_id: opened.session_id,
            secret,
        };
        let state = SessionState::opened(sent, opened.ttl_ms.saturating_mul(1_000));
        let ttl = Duration::from_millis(opened.ttl_ms);
        Ok(Session::start(
            client,
            credentials,
            ttl,
            state,
            Requests::default(),
        ))
    }

    /// Starts keeping a session alive.
    pub(crate) fn start(
        client: &Client,
        credentials: Credentials,
        ttl: Duration,
        state: SessionState,
        requests: Requests,
    ) -> Session {
        client.transport.note_session();
        let core = Arc::new(Core {
            id: credentials.session_id,
            ttl,
            attachment: requests.attachment(),
            credentials,
            transport: Arc::clone(&client.transport),
            events: Arc::clone(&client.events),
            timestamps: Arc::clone(&client.timestamps),
            pins: Pins::default(),
            namespace: client.namespace.clone(),
            window: Window::default(),
            claims: Claims::default(),
            merger: Merger::default(),
            progress: Saver::default(),
            life: Mutex::new(SessionInner {
                state,
                requests,
                grants: Grants::default(),
                cleanups: BTreeMap::new(),
            }),
            status: watch::Sender::new(Status::Active),
            losses: Notify::new(),
            cleanup_ended: Notify::new(),
            dropped_takes: watch::Sender::new(0),
            changed: Notify::new(),
        });
        // Add the session first: the task below removes it on loss, possibly immediately.
        core.events.add(&core.transport, &core);
        let kept = Arc::clone(&core);
        let renewals = keep_alive(Arc::clone(&core));
        core.transport.runtime().spawn(async move {
            renewals.await;
            kept.events.remove(&kept);
        });
        Session {
            handle: Arc::new(Handle { core }),
        }
    }

    /// The session ID, which is also an etcd lease ID. Listings and logs show it in hexadecimal.
    pub fn id(&self) -> i64 {
        self.core().id
    }

    /// The credentials another run of this program needs to resume the session; see
    /// [`Client::resume`]. Anyone who has them can act as the session.
    pub fn credentials(&self) -> Credentials {
        self.core().credentials.clone()
    }

    /// The TTL that the cluster granted.
    pub fn ttl(&self) -> Duration {
        self.core().ttl
    }

    /// The session's current status.
    pub fn status(&self) -> Status {
        self.core().life().state.status(clock::now())
    }

    /// Time until the client considers the session lost unless a renewal succeeds first; zero once
    /// it is lost. Correct even if the process was paused.
    pub fn remaining(&self) -> Duration {
        self.core().life().state.remaining(clock::now())
    }

    /// Subscribes to changes of [`Session::status`]: active, suspect, lost.
    pub fn changes(&self) -> watch::Receiver<Status> {
        self.core().changes()
    }

    /// Resolves when the session is lost, with the reason.
    pub async fn lost(&self) -> LossReason {
        self.core().lost().await
    }

    /// Appends to the description of a loss why the servers reject the client's token, if they do.
    #[doc(hidden)]
    pub fn explain_loss(&self, loss: &str) -> String {
        match self.core().transport().login_rejection() {
            Some(rejection) => format!("{loss}: {rejection}"),
            None => loss.to_owned(),
        }
    }

    /// Requests the lock with this name (1 to 1,024 bytes), once awaited. A session's requests have
    /// one [owner](LockRequest::owner) by default, so tasks that share it do not wait for each other.
    /// With [`Client::lock`], they do.
    pub fn lock(&self, name: impl Into<String>) -> LockRequest {
        LockRequest::new(SessionSource::Fixed(self.clone()), name)
    }

    /// Campaigns in the election with this name (1 to 1,024 bytes), once awaited.
    pub fn campaign(&self, name: impl Into<String>) -> Campaign {
        Campaign::new(self.clone(), self.core().namespace.name(name))
    }

    /// Returns the counter with this name (1 to 1,024 bytes). Sends no request.
    pub fn counter(&self, name: impl Into<String>) -> Counter {
        Counter::new(self.clone(), self.core().namespace.name(name))
    }

    /// Returns the barrier with this name (1 to 1,024 bytes), which opens when this many parties
    /// (1 to 10,000) wait. Sends no request.
    pub fn barrier(&self, name: impl Into<String>, parties: u32) -> Barrier {
        Barrier::new(self.clone(), self.core().namespace.name(name), parties)
    }

    /// Returns the job queue with this name (1 to 1,024 bytes). Sends no request. Its calls fail
    /// in a [namespace](Client::namespace), and for good once this session is lost. A long-running
    /// program needs [`Client::queue`] instead.
    pub fn queue(&self, name: impl Into<String>) -> Queue {
        Queue::new(SessionSource::Fixed(self.clone()), name.into())
    }

    /// Like [`Session::queue`], but to claim jobs from 1 to 100 queues at once. Repeated names are
    /// dropped.
    pub fn queue_set<N: Into<String>>(&self, names: impl IntoIterator<Item = N>) -> QueueSet {
        QueueSet::new(SessionSource::Fixed(self.clone()), names)
    }

    /// Returns the key sequence with this name (1 to 1,024 bytes). Sends no request.
    pub fn sequence(&self, name: impl Into<String>) -> Sequence {
        Sequence::new(self.clone(), self.core().namespace.name(name))
    }

    /// Returns the safe point with this name (1 to 1,024 bytes). Sends no request.
    pub fn safe_point(&self, name: impl Into<String>) -> SafePoint {
        SafePoint::new(self.clone(), self.core().namespace.name(name))
    }

    /// Closes the session. The cluster immediately releases everything bound to it, and its guards
    /// are lost. Jobs claimed for dropped requests are released first, so that they do not use up
    /// an attempt. Dropping the future during that step is like dropping this handle. If it is
    /// dropped later, the close continues in the background.
    ///
    /// # Errors
    /// If no server responds, or the token in the client's [file](crate::ClientBuilder::token_file) is
    /// rejected, the session still ends for this client. The close is then repeated in the background
    /// for up to a TTL.
    pub async fn close(self) -> Result<(), Error> {
        let core = Arc::clone(self.core());
        core.takes_withdrawn().await;
        core.ended(LossReason::SessionClosed);
        core.close().await
    }

    /// Strips the namespace from the full name of a lock or election.
    pub(crate) fn relative<'a>(&self, name: &'a str) -> &'a str {
        self.core().namespace.relative(name)
    }

    /// What the current server says about a lack of space; nothing if it does not respond promptly.
    #[doc(hidden)]
    pub async fn space_notices(&self) -> Vec<SpaceNotice> {
        let call = |line| async move { ClusterClient::new(line).status(StatusRequest {}).await };
        let status = self.core().transport.once(ATTEMPT_TIMEOUT, call).await;
        status.map(|it| it.space_notices).unwrap_or_default()
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.handle.core
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let core = Arc::clone(&self.core);
        if core.lost_now().is_some() {
            return;
        }
        core.ended(LossReason::SessionClosed);
        let runtime = core.transport.runtime().clone();
        runtime.spawn(async move {
            if let Err(error) = core.close().await {
                tracing::debug!(%error, session = core.id, "close failed; the session will expire");
            }
        });
    }
}

impl Core {
    pub(crate) fn id(&self) -> i64 {
        self.id
    }

    pub(crate) fn attachment(&self) -> u64 {
        self.attachment
    }

    pub(crate) fn watch_request(&self) -> WatchSessionsRequest {
        WatchSessionsRequest {
            session_id: self.id,
            attachment: self.attachment,
        }
    }

    /// Allocates a request ID, unless the session is lost.
    pub(crate) fn begin_request(&self) -> Result<u64, Error> {
        let mut life = self.life();
        match life.state.lost_at(clock::now()) {
            Some(reason) => Err(Error::SessionLost(reason)),
            None => Ok(life.requests.begin()),
        }
    }

    /// The ID to send with a request, which also acknowledges finished requests.
    pub(crate) fn number(&self, request: u64) -> RequestNumber {
        self.life().requests.next_number(request)
    }

    pub(crate) fn end_request(&self, request: u64) {
        self.life().end_request(request);
    }

    /// Ends a granted request; `revision` is that of the response.
    pub(crate) fn granted(&self, request: u64, token: u64, revision: u64) {
        let mut life = self.life();
        life.grants.granted(token, revision);
        life.end_request(request);
    }

    /// Adds a grant from before this attachment, which was held at this revision.
    pub(crate) fn adopted(&self, token: u64, revision: u64) {
        self.life().grants.granted(token, revision);
    }

    pub(crate) fn grant_released(&self, token: u64) {
        self.life().grants.released(token);
    }

    /// Records a background release or cancellation for this lock, until [`Core::end_cleanup`].
    pub(crate) fn begin_cleanup(&self, lock: &Contended) {
        let mut life = self.life();
        for each in lock.each() {
            *life.cleanups.entry(each).or_default() += 1;
        }
    }

    /// Undoes [`Core::begin_cleanup`] once the cluster has responded or the session has ended.
    pub(crate) fn end_cleanup(&self, lock: &Contended) {
        let mut life = self.life();
        for each in lock.each() {
            if let Some(times) = life.cleanups.get_mut(&each) {
                *times -= 1;
                if *times == 0 {
                    life.cleanups.remove(&each);
                }
            }
        }
        drop(life);
        self.cleanup_ended.notify_waiters();
    }

    /// Resolves when no background release or cancellation for this lock remains. Until then, a new
    /// request would fail, since this session and owner is still contending.
    pub(crate) async fn cleaned_up(&self, lock: &Contended) {
        loop {
            let notified = self.cleanup_ended.notified();
            if !self.life().is_cleaning_up(lock) {
                return;
            }
            notified.await;
        }
    }

    /// Resolves when all dropped requests for jobs are withdrawn, or on timeout.
    pub(crate) async fn takes_withdrawn(&self) {
        let mut dropped = self.dropped_takes.subscribe();
        let none = async { dropped.wait_for(|dropped| *dropped == 0).await.is_ok() };
        timeout(CALL_TIMEOUT, none).await.ok();
    }

    /// Makes a change that may lose grants, and wakes the tasks that wait for a loss.
    pub(crate) fn lose_grants(&self, change: impl FnOnce(&mut Grants)) {
        let mut life = self.life();
        change(&mut life.grants);
        if life.requests.is_idle() {
            life.grants.no_response_outstanding();
        }
        drop(life);
        self.losses.notify_waiters();
    }

    /// Accesses the grants, for what needs no notification of a loss.
    pub(crate) fn with_grants<T>(&self, access: impl FnOnce(&mut Grants) -> T) -> T {
        access(&mut self.life().grants)
    }

    /// Ends the session if the error reports its loss, and returns the error.
    pub(crate) fn note_error(&self, error: Error) -> Error {
        if let Error::SessionLost(reason) = &error {
            self.ended(reason.clone());
        }
        error
    }

    pub(crate) async fn lost(&self) -> LossReason {
        self.until(Core::lost_now).await
    }

    /// Resolves when the grant with this token is lost, alone or with the session.
    pub(crate) async fn lost_grant(&self, token: u64) -> LossReason {
        self.until(|core| core.loss_of(token)).await
    }

    /// Why the grant with this token is lost, if it is.
    pub(crate) fn loss_of(&self, token: u64) -> Option<LossReason> {
        let life = self.life();
        life.grants
            .loss(token)
            .cloned()
            .or_else(|| life.state.lost_at(clock::now()))
    }

    async fn until(&self, loss: impl Fn(&Core) -> Option<LossReason>) -> LossReason {
        loop {
            let notified = self.losses.notified();
            if let Some(reason) = loss(self) {
                return reason;
            }
            // Poll the clock, since the notification may be late after a suspend.
            timeout(clock::POLL_INTERVAL, notified).await.ok();
        }
    }

    /// Closes the session in the cluster.
    async fn close(&self) -> Result<(), Error> {
        let request = CloseSessionRequest {
            session_id: self.id,
            attachment: self.attachment,
        };
        closing::close(&self.transport, request, self.ttl).await
    }

    fn life(&self) -> MutexGuard<'_, SessionInner> {
        self.life.lock().expect("the session mutex is not poisoned")
    }
}

impl Renewable for Core {
    const API: Api = Api::Native;

    fn transport(&self) -> &Arc<Transport> {
        &self.transport
    }

    fn with_state<T>(&self, look: impl FnOnce(&mut SessionState) -> T) -> T {
        look(&mut self.life().state)
    }

    fn status(&self) -> &watch::Sender<Status> {
        &self.status
    }

    fn changed(&self) -> &Notify {
        &self.changed
    }

    async fn renew(
        &self,
        transport: &Arc<Transport>,
        server: usize,
        limit: Duration,
    ) -> Result<(), Failed> {
        let request = RenewSessionRequest {
            session_id: self.id,
            attachment: self.attachment,
        };
        let renewed = transport.call_at(server, limit, request).await?;
        // Before the renewal counts, or it would extend a grant that is lost.
        if let (Some(attached), Some(header)) = (renewed.attached, renewed.header) {
            events::deliver_list(self, attached, header.revision);
        }
        Ok(())
    }

    fn on_loss(&self) {
        self.losses.notify_waiters();
    }
}

impl fmt::Debug for Core {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Core")
            .field("id", &format_args!("{:x}", self.id))
            .field("ttl", &self.ttl)
            .field("life", &self.life)
            .finish_non_exhaustive()
    }
}
