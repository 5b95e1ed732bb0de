//! Starts a server, runs it, and shuts it down in order.
//!
//! Threads: `conclave-loop` runs the node and the peer links; `conclave-log` writes the log
//! concurrently; `conclave-io-N` serve clients (`conclave-loop` does on machines with few cores);
//! each of those has a `conclave-worker` for long computations; `conclave-read` reads old log
//! entries; `conclave-checkpoint` writes checkpoints, and `conclave-export` snapshots;
//! `conclave-pauses` runs after a slow sync, and `conclave-watchdog` notices one that hangs. The
//! control thread, which calls [`Server::wait`], accepts connections and supervises the others.

mod backups;
mod error;
mod eviction;
pub mod formation;
mod halt;
mod has_run;
mod issuers;
mod listeners;
mod log;
mod memory_limit;
pub mod preflight;
mod protection;
mod repair;
pub mod shutdown;
mod space;
mod startup;
pub mod systemd;
mod upgrade;
pub(crate) mod wiring;

use std::{
    future::{Future, pending},
    panic,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use conclave_core::{
    cluster_formation::Listed,
    replica::{Fatal, Role, Status},
};
use tokio::{
    runtime::{Builder, Runtime},
    sync::watch,
    time,
};
use tokio_util::task::TaskTracker;

pub use self::{
    error::{ServerError, is_missing},
    listeners::Addresses,
};
use self::{
    halt::Halt,
    listeners::{Listener, bind_all, client_acceptors, listen_all, peer_acceptors},
    log::{log_leader, log_start, warn_if_unreached, warn_of_absent_founders, warn_of_exposures},
    shutdown::{Requests, Shutdown},
    wiring::{open_node, run_node, serve_peers},
};
use crate::{
    api::{connections, http, routes::Routes},
    config::options::{Options, Settings},
    metrics::Metrics,
    net::{self, ConnectionReceiver, ConnectionSender},
    node::{caller, context::ServiceContext, mailbox::Mailbox, schedules, watchdog::Watchdog},
    storage::{self, Storage, restore},
    time_slice,
};

/// How often the control thread checks the node thread and the leader. It bounds how late a stop or
/// a new leader is noticed, at the cost of a wakeup each time.
const WATCH_EVERY: Duration = Duration::from_millis(100);
/// How long shutdown waits for an interrupted backup to remove its file. Short, since a backup
/// whose storage hangs must not block the exit.
const BACKUP_ENDS_WITHIN: Duration = Duration::from_secs(1);
/// How often the health status is refreshed. Each check is a linearizable read, so this weighs load
/// on the leader against a stale status.
const HEALTH_EVERY: Duration = Duration::from_secs(1);
/// Grace period on shutdown for clients to move to another member and for leases of waiting calls
/// to be revoked. Enough for a round trip. Calls that wait for a lock would never end on their own.
const LEAVE_WITHIN: Duration = Duration::from_secs(1);
/// How long requests may take to finish on shutdown. It covers a leadership transfer and a commit,
/// while a stalled client delays a restart by no more.
const DRAIN_WITHIN: Duration = Duration::from_secs(3);
/// How often the control thread checks whether the other threads have exited. Short, since it adds
/// to the time of every shutdown.
const END_EVERY: Duration = Duration::from_millis(10);
/// How long the threads may take to exit after [`DRAIN_WITHIN`]. It leaves time for a last write of
/// the log, but a thread that hangs must not block the exit.
const END_WITHIN: Duration = Duration::from_secs(2);

/// A started server. Dropping it is like an immediate stop; see [`Server::wait`].
#[derive(Debug)]
pub struct Server {
    context: Arc<ServiceContext>,
    /// The control thread's runtime. Runs only inside [`Server::wait`].
    control: Runtime,
    clients: Vec<Listener>,
    client_threads: Vec<ConnectionSender>,
    /// Completes when all client connections are closed.
    clients_served: TaskTracker,
    /// Limits the number of client connections.
    places: Arc<net::Places>,
    metrics: Vec<Listener>,
    addresses: Addresses,
    /// Publishes to the health service whether this member is serving.
    serves: watch::Sender<bool>,
    phase: watch::Sender<Phase>,
    replica: LoopThread,
    log_is_closed: Arc<AtomicBool>,
    io: Vec<JoinHandle<()>>,
    threads: StopOnDrop,
}

/// Stops the node and the I/O threads, at the latest when the server is dropped: a process that
/// embeds it goes on running.
#[derive(Debug)]
struct StopOnDrop {
    context: Arc<ServiceContext>,
    phase: watch::Sender<Phase>,
    watchdog: Watchdog,
}

impl StopOnDrop {
    fn new(
        context: &Arc<ServiceContext>,
        phase: &watch::Sender<Phase>,
        watchdog: &Watchdog,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            phase: phase.clone(),
            watchdog: watchdog.clone(),
        }
    }

    fn stop(&self) {
        self.watchdog.shut_down();
        self.context.handle.stop();
        self.context.hub.close();
        self.phase.send_replace(Phase::Stopped);
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The node thread. Its result is the reason that it exited.
type LoopThread = JoinHandle<Result<(), Fatal>>;

/// The server's shutdown phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Serving,
    /// No new connections; in-flight requests finish.
    Draining,
    Stopped,
}

impl Server {
    /// Binds the addresses, opens the data directory, and starts the threads.
    pub fn start(options: &Options) -> Result<Self, ServerError> {
        Self::start_listed(options, Vec::new(), 0, async |_| ())
    }

    /// Starts with the `list` of `--members`, and serves once `voters_needed` members vote. `prepare`
    /// runs once the server does. No starting server is added before it has finished.
    fn start_listed<F: Future<Output = ()> + Send + 'static>(
        options: &Options,
        list: Vec<Listed>,
        voters_needed: usize,
        prepare: impl FnOnce(Arc<ServiceContext>) -> F,
    ) -> Result<Self, ServerError> {
        let _lock = storage::lock_if_exists(&options.data_dir())?;
        let mut settings = startup::settings(options)?;
        settings.list = list;
        settings.voters_needed = voters_needed;
        let logins = startup::logins(&settings)?;
        let control = runtime()?;
        let inside = control.enter();
        // Bind first, so that an address in use fails before a data directory is created. Listen
        // last, so that nobody connects before the log has been read.
        let clients = bind_all(&settings.listen_client)?;
        let peers = bind_all(&settings.listen_peer)?;
        let metrics = bind_all(&settings.listen_metrics)?;
        memory_limit::warn_if_too_low(&settings);
        startup::force_if_asked(options, &mut settings)?;
        let storage = Storage::open(&settings)?;
        upgrade::check(&settings, &storage)?;
        issuers::restore(&logins.issuers, &settings.data_dir);
        let metered = Arc::new(Metrics::new().timing_calls(options.times_calls));
        let acceptor = client_acceptors(&settings, &metered)?;
        let peer_acceptor = peer_acceptors(&settings, &metered)?;
        let clients = listen_all(clients, &acceptor)?;
        let peer_listeners = listen_all(peers, peer_acceptor)?;
        let metrics = listen_all(metrics, &acceptor)?;
        let addresses = Addresses::of(&clients, &peer_listeners, &metrics);
        restore::clear_markers(options)?;
        log_start(&settings, &addresses);
        let (phase, phases) = watch::channel(Phase::Serving);
        let (serves, health) = watch::channel(false);
        let checkpoints = storage.checkpoints.clone();
        let log_is_closed = Arc::default();
        let watchdog = Watchdog::start().map_err(ServerError::Thread)?;
        let (context, event_loop) = open_node(
            settings,
            storage,
            &log_is_closed,
            &watchdog,
            metered,
            logins,
        )?;
        let context = Arc::new(context);
        let threads = StopOnDrop::new(&context, &phase, &watchdog);
        let prepare = prepare(Arc::clone(&context));
        let links = serve_peers(&context, checkpoints, peer_listeners, prepare);
        let clients_served = TaskTracker::new();
        let (client_threads, mut services): (Vec<_>, Vec<_>) = context
            .client_mailboxes()
            .map(|mailbox| serve_clients(&context, mailbox, &health, phases.clone()))
            .map(|(sender, service)| (sender, clients_served.track_future(service)))
            .unzip();
        let here = services.pop_if(|_| context.settings.io_threads == 0);
        let replica = spawn(
            "conclave-loop".to_owned(),
            run_node(event_loop, links, here),
        )?;
        let io = spawn_io_threads(services, &watchdog)?;
        drop(inside);
        Ok(Self {
            context,
            control,
            clients,
            client_threads,
            clients_served,
            places: net::Places::for_clients(),
            metrics,
            addresses,
            serves,
            phase,
            replica,
            log_is_closed,
            io,
            threads,
        })
    }

    /// Checks a first start without contacting other members: the options, the files that they
    /// name, and that the addresses are free. Creates no data directory.
    pub fn check(options: &Options) -> Result<(), ServerError> {
        let (settings, _) = options.split_cluster()?;
        startup::check_resources(&settings)
    }

    /// Where the server listens.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Serves until shutdown is requested or the replica fails. After an immediate stop, the node
    /// ends in the background, and keeps the data directory locked for up to an election timeout.
    pub fn wait(self, shutdown: Shutdown) -> Result<(), ServerError> {
        let listening = self.control.block_on(async { shutdown.listen() });
        let handle = self.context.handle.clone();
        let data_dir = self.context.settings.data_dir.clone();
        let halt = halt::watch(Arc::clone(&self.context));
        if let Some(halt) = self.run(&mut listening.map_err(ServerError::Signals)?, halt)? {
            return Err(halt.into_error(&data_dir));
        }
        if handle.status().is_removed {
            tracing::warn!(
                data_dir = %data_dir.display(),
                "to rejoin, delete the data directory, and start with --members or --join"
            );
        }
        Ok(())
    }

    /// Serves until the server is stopped or removed, or until `halt` resolves, which it returns.
    fn run(
        mut self,
        shutdown: &mut Requests,
        halt: impl Future<Output = Halt>,
    ) -> Result<Option<Halt>, ServerError> {
        let control = std::mem::replace(&mut self.control, runtime()?);
        let served = control.block_on(async {
            tokio::select! {
                served = self.serve(shutdown) => Ok(served),
                halt = halt => Err(halt),
            }
        });
        self.threads.stop();
        let is_immediate = matches!(served, Ok(false));
        if !is_immediate {
            // Ignore a timeout: the code below checks which threads have exited.
            control.block_on(async { time::timeout(END_WITHIN, self.drained()).await.ok() });
        }
        // Tell a backup to stop, but do not wait for one that hangs.
        self.context.pending_cleanup.close();
        control.shutdown_timeout(BACKUP_ENDS_WITHIN);
        if let Err(halt) = served {
            return Ok(Some(halt));
        }
        if !self.replica.is_finished() {
            self.log_unfinished(is_immediate);
            return Ok(None);
        }
        match self.replica.join() {
            Ok(ended) => Ok(ended.map(|()| None)?),
            Err(_) => Err(ServerError::LoopPanicked),
        }
    }

    /// Logs the work that is left unfinished if the process exits now. None of it is needed.
    fn log_unfinished(&self, is_immediate: bool) {
        if is_immediate {
            tracing::info!("stopped at once, as requested; no acknowledged data is lost");
        } else if self.log_is_closed.load(Ordering::Relaxed) {
            tracing::info!(
                "stopped before freeing all memory or finishing a checkpoint; the log is intact, \
                 and the next start needs neither"
            );
        } else {
            tracing::warn!(
                "stopped during a log write; the log may lack the newest entries, none of which \
                 this member has acknowledged"
            );
        }
    }

    /// Returns whether to wait for the threads to exit.
    async fn serve(&mut self, shutdown: &mut Requests) -> bool {
        issuers::keep_keys(&self.context);
        let own = &self.context.settings.topology.own().peer_url;
        self.context.peers.wait_for_former_peers(own).await;
        self.accept();
        systemd::notify(systemd::READY);
        let context = Arc::clone(&self.context);
        let mailbox = Arc::clone(&context.mailbox);
        tokio::spawn(async move { mailbox.deliver().await });
        tokio::spawn(caller::as_member(schedules::keep(Arc::clone(&context))));
        tokio::spawn(caller::as_member(backups::keep_saving(Arc::clone(
            &context,
        ))));
        tokio::spawn(caller::as_member(space::warn_while_short(Arc::clone(
            &context,
        ))));
        tokio::spawn(repair::keep_repairing(Arc::clone(&context)));
        tokio::spawn(eviction::evict_stalled_readers(Arc::clone(&context)));
        let serves = std::mem::take(&mut self.serves);
        tokio::spawn(warn_of_exposures(Arc::clone(&context)));
        tokio::spawn(has_run::note(Arc::clone(&context)));
        tokio::spawn(Arc::clone(&context.peers).store_grants_wait());
        tokio::spawn(warn_of_absent_founders(Arc::clone(&context)));
        tokio::spawn(warn_if_unreached(Arc::clone(&context)));
        tokio::spawn(report_health(context, serves, self.phase.subscribe()));
        tokio::select! {
            () = self.watch_replica() => true,
            () = self.removed() => self.drain(shutdown).await,
            () = shutdown.next() => self.drain(shutdown).await,
        }
    }

    /// Starts accepting connections. The tasks end with the runtime.
    fn accept(&mut self) {
        for (listener, acceptor) in self.clients.drain(..) {
            let context = Arc::clone(&self.context);
            let count = move || {
                context.metrics.connections.fetch_add(1, Ordering::Relaxed);
            };
            let threads = self.client_threads.clone();
            let places = Arc::clone(&self.places);
            let accept = net::accept(listener, acceptor, threads, Some(places), count);
            tokio::spawn(until(self.phase.subscribe(), Phase::Draining, accept));
        }
        for (listener, acceptor) in self.metrics.drain(..) {
            let (sender, connections) = net::connections();
            tokio::spawn(net::accept(listener, acceptor, vec![sender], None, || ()));
            let routes = Routes::of_metrics(&self.context);
            tokio::spawn(serve_connections(
                routes,
                connections,
                Arc::clone(&self.context.settings),
                self.phase.subscribe(),
            ));
        }
        // Drop the senders, so that the I/O threads notice when no more connections can arrive.
        self.client_threads.clear();
    }

    /// Logs leader, term and role changes until the node thread exits.
    async fn watch_replica(&self) {
        let mut seen = Status::default();
        while !self.replica.is_finished() {
            let status = self.context.handle.status();
            if (status.leader, status.term, status.role) != (seen.leader, seen.term, seen.role) {
                log_leader(&status, seen.leader.is_some());
                seen = Status::clone(&status);
            }
            time::sleep(WATCH_EVERY).await;
        }
    }

    /// Resolves when this member knows that it was removed.
    async fn removed(&self) {
        while !self.context.handle.status().is_removed {
            time::sleep(WATCH_EVERY).await;
        }
        tracing::warn!("this member was removed from the cluster");
    }

    /// Runs [`Server::leave`]. Returns false if a second shutdown request forces an immediate stop.
    async fn drain(&self, shutdown: &mut Requests) -> bool {
        tracing::info!("stopping");
        // Tell systemd only of a requested shutdown. The process may outlive a removed member, and
        // systemd would then kill it.
        if shutdown.has_come {
            systemd::notify(systemd::STOPPING);
        }
        tokio::select! {
            () = self.leave() => true,
            () = shutdown.next() => false,
        }
    }

    /// Tells clients to reconnect elsewhere and serves them until they have left. Only then does
    /// the node reject work and transfer leadership, because clients do not retry rejected writes.
    async fn leave(&self) {
        self.phase.send_replace(Phase::Draining);
        self.threads.watchdog.shut_down();
        self.context.handle.abstain();
        self.context.hub.close();
        let clients = &self.clients_served;
        let pending_cleanup = &self.context.pending_cleanup;
        clients.close();
        pending_cleanup.close();
        let left = async { tokio::join!(clients.wait(), pending_cleanup.wait()) };
        time::timeout(LEAVE_WITHIN, left).await.ok();
        self.finish_for_others().await;
        self.context.handle.stop();
        time::timeout(DRAIN_WITHIN, self.drained()).await.ok();
    }

    /// Lets a leader finish forwarded commands before it steps down. Otherwise they would have to
    /// be retried.
    async fn finish_for_others(&self) {
        let ServiceContext {
            handle,
            peers,
            settings,
            ..
        } = &*self.context;
        let status = handle.status();
        if status.role == Role::Leader && status.roster.seats.len() > 1 {
            peers.reject_commands();
            // The peers learn of the commits with the next heartbeat at the latest.
            time::sleep(Duration::from_millis(2 * settings.heartbeat_ms)).await;
        }
    }

    async fn drained(&self) {
        while !self.replica.is_finished() || !self.io.iter().all(JoinHandle::is_finished) {
            time::sleep(END_EVERY).await;
        }
    }
}

pub(crate) fn runtime() -> Result<Runtime, ServerError> {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(ServerError::Thread)
}

/// Returns the connection channel and the service for one thread's share of the clients.
fn serve_clients(
    context: &ServiceContext,
    mailbox: &Arc<Mailbox>,
    health: &watch::Receiver<bool>,
    phases: watch::Receiver<Phase>,
) -> (ConnectionSender, impl Future<Output = ()> + Send + 'static) {
    let context = Arc::new(context.with_mailbox(Arc::clone(mailbox)));
    let (sender, connections) = net::connections();
    let routes = Routes::new(&context, health.clone());
    let serve = async move {
        tokio::spawn(time_slice::run(time_slice::SLICE));
        tokio::select! {
            () = context.mailbox.deliver() => {}
            () = serve_connections(routes, connections, Arc::clone(&context.settings), phases) => {}
        }
    };
    (sender, serve)
}

/// Spawns a thread for each service.
fn spawn_io_threads(
    services: Vec<impl Future<Output = ()> + Send + 'static>,
    watchdog: &Watchdog,
) -> Result<Vec<JoinHandle<()>>, ServerError> {
    let mut threads = Vec::new();
    for (number, service) in services.into_iter().enumerate() {
        let blocks = watchdog.clone().block_during_hangs();
        let work = async {
            tokio::spawn(blocks);
            service.await;
        };
        threads.push(spawn(format!("conclave-io-{number}"), work)?);
    }
    Ok(threads)
}

/// Spawns a thread that runs `work` on its own runtime.
fn spawn<T: Send + 'static>(
    name: String,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<JoinHandle<T>, ServerError> {
    let runtime = runtime()?;
    let run = move || {
        let result = runtime.block_on(work);
        // Do not wait for a blocking DNS lookup that may still be running.
        runtime.shutdown_background();
        result
    };
    thread::Builder::new()
        .name(name)
        .spawn(run)
        .map_err(ServerError::Thread)
}

/// Serves connections until the channel closes or the server stops.
async fn serve_connections(
    routes: Routes,
    connections: ConnectionReceiver,
    settings: Arc<Settings>,
    phases: watch::Receiver<Phase>,
) {
    let draining = until(phases.clone(), Phase::Draining, pending::<()>());
    let keepalive = settings.keepalive;
    let streams = settings.max_concurrent_streams;
    let served = connections::serve(routes, connections, keepalive, streams, draining);
    until(phases, Phase::Stopped, served).await;
}

/// Runs `work` until it completes or the server reaches `phase`.
async fn until<T>(mut phases: watch::Receiver<Phase>, phase: Phase, work: impl Future<Output = T>) {
    tokio::select! {
        _ = work => {}
        // An error means that the server was dropped.
        _ = phases.wait_for(|now| *now >= phase) => {}
    }
}

async fn report_health(
    context: Arc<ServiceContext>,
    serves: watch::Sender<bool>,
    phases: watch::Receiver<Phase>,
) {
    let set_health = |now| {
        serves.send_if_modified(|known| std::mem::replace(known, now) != now);
    };
    let report = async {
        let mut every = time::interval(HEALTH_EVERY);
        loop {
            every.tick().await;
            set_health(http::is_ready(&context).await.is_ok());
        }
    };
    until::<()>(phases, Phase::Draining, report).await;
    set_health(false);
}
