//! Starts a server, runs it, and stops its parts in the right order.
//!
//! Threads: `conclave-loop` runs the node and carries messages between members; `conclave-log`
//! writes the log while the node goes on; `conclave-io-N` serve clients, or `conclave-loop` does if
//! the machine has too few cores; `conclave-checkpoint` writes checkpoints. The thread that calls
//! [`Server::wait`] accepts connections and watches the others.

use std::{
    future::{Future, pending},
    io,
    net::{SocketAddr, TcpListener as StdListener},
    panic,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use conclave_core::{
    checkpoint::Writer,
    limits,
    node::{self, Outlets, RosterOutlet, Stores},
    replica::{Config, Fatal, Role, Status},
};
use conclave_primitives::Primitives;
use conclave_tls::Acceptor;
use tokio::{
    runtime::{Builder, Runtime},
    sync::{Notify, Semaphore, watch},
    time,
};
use tokio_util::task::TaskTracker;

use crate::{
    caller,
    cluster::role_name,
    connections,
    etcd::Snapshots,
    events::SessionHub,
    exposure,
    gate::{Gate, Speech},
    gateway::{Gateway, Parts},
    http,
    joining::JoinError,
    jwt::{Jwt, JwtError},
    logins::Logins,
    mailbox::Mailbox,
    members,
    metrics::Metrics,
    net::{self, BindError, Bound, ConnectionReceiver, ConnectionSender},
    options::{Address, ExtraOptions, Options, OptionsError, Settings},
    peers::{Dialler, Peers},
    readers::Readers,
    restore::{self, RestoreError},
    routes::Routes,
    schedules,
    shutdown::{Requests, Shutdown},
    snapshot, startup,
    storage::{self, Storage, StorageError},
    supervisor,
    tls::{Port, Tls},
    turns,
};

/// How often the control thread checks the node's thread and who leads.
const WATCH_EVERY: Duration = Duration::from_millis(100);
/// How often the health service learns whether this member serves.
const HEALTH_EVERY: Duration = Duration::from_secs(1);
/// When the server stops, clients have this long to move to another member, and leases granted for
/// waiting calls have this long to be given back. A round trip fits. Calls that wait for a lock
/// would not end by themselves.
const LEAVE_WITHIN: Duration = Duration::from_secs(1);
/// How long requests have to finish when the server stops.
const DRAIN_WITHIN: Duration = Duration::from_secs(3);
/// How often the control thread checks whether the other threads have ended.
const END_EVERY: Duration = Duration::from_millis(10);
/// How long the threads have to end after [`DRAIN_WITHIN`].
const END_WITHIN: Duration = Duration::from_secs(2);

/// Runs a server until it is asked to stop or cannot go on. The caller must report the error; it is
/// not logged.
pub fn run(options: &Options, shutdown: Shutdown) -> Result<(), ServerError> {
    Server::start(options)?.wait(shutdown)
}

/// A started server.
#[derive(Debug)]
pub struct Server {
    gateway: Arc<Gateway>,
    /// The runtime that accepts connections and watches the threads; runs only inside
    /// [`Server::wait`].
    control: Runtime,
    clients: Vec<Listener>,
    client_threads: Vec<ConnectionSender>,
    /// Done when no thread has a client connection any more.
    clients_served: TaskTracker,
    /// Limits the number of client connections.
    places: Arc<Semaphore>,
    metrics: Vec<Listener>,
    addresses: Addresses,
    /// Tells the health service whether this member serves.
    serves: watch::Sender<bool>,
    phase: watch::Sender<Phase>,
    replica: LoopThread,
    log_is_closed: Arc<AtomicBool>,
    io: Vec<JoinHandle<()>>,
}

/// A listener, and what is spoken there.
type Listener = (StdListener, Arc<Gate>);
/// Its result says why the node ended.
type LoopThread = JoinHandle<Result<(), Fatal>>;

/// The addresses at which a server listens, with the ports that the system chose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// For clients.
    pub clients: Vec<SocketAddr>,
    /// For the other members.
    pub peers: Vec<SocketAddr>,
    /// Those that serve only metrics and health.
    pub metrics: Vec<SocketAddr>,
}

/// How far a server has come in stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Serving,
    /// No new connections; requests in progress finish.
    Draining,
    Stopped,
}

impl Server {
    /// Binds the addresses, opens the data directory, and starts the threads.
    pub fn start(options: &Options) -> Result<Self, ServerError> {
        Self::start_with(options, &ExtraOptions::default())
    }

    /// Like [`Server::start`], with further options.
    pub fn start_with(options: &Options, extra: &ExtraOptions) -> Result<Self, ServerError> {
        let _lock = storage::lock_if_exists(&options.data_dir())?;
        let mut settings = startup::settings(options)?;
        settings.extra = extra.clone();
        let jwt = settings.jwt.as_ref().map(Jwt::open).transpose()?;
        let logins = Logins::new(settings.bcrypt_cost, jwt).with_ttl(extra.auth_token_ttl);
        let control = runtime()?;
        let inside = control.enter();
        // Binding comes first: if an address is taken, the start fails before it creates a data
        // directory. Listening comes last: nobody can connect before the log was read.
        let clients = bind_all(&settings.listen_client)?;
        let peers = bind_all(&settings.listen_peer)?;
        let metrics = bind_all(&settings.listen_metrics)?;
        startup::force_if_asked(options, &mut settings)?;
        let storage = Storage::open(&settings)?;
        let metered = Arc::new(Metrics::new().timing_calls(options.times_calls));
        let gate = client_gates(&settings, &metered)?;
        let peer_gate = peer_gates(&settings, &metered)?;
        let clients = listen_all(clients, &gate)?;
        let peer_listeners = listen_all(peers, peer_gate)?;
        let metrics = listen_all(metrics, &gate)?;
        let addresses = Addresses {
            clients: local_addresses(&clients),
            peers: local_addresses(&peer_listeners),
            metrics: local_addresses(&metrics),
        };
        restore::clear_markers(options)?;
        log_start(&settings, &addresses);
        let (phase, phases) = watch::channel(Phase::Serving);
        let (serves, health) = watch::channel(false);
        let checkpoints = storage.checkpoints.clone();
        let log_is_closed = Arc::default();
        let (gateway, turns) = open_node(settings, storage, &log_is_closed, metered, logins)?;
        let gateway = Arc::new(gateway);
        let peers = Arc::clone(&gateway.peers);
        let links = peers.run(gateway.handle.clone(), checkpoints, peer_listeners);
        let clients_served = TaskTracker::new();
        let (client_threads, mut services): (Vec<_>, Vec<_>) = gateway
            .client_mailboxes()
            .map(|mailbox| serve_clients(&gateway, mailbox, &health, phases.clone()))
            .map(|(sender, service)| (sender, clients_served.track_future(service)))
            .unzip();
        let here = services.pop_if(|_| gateway.settings.io_threads == 0);
        let replica = spawn("conclave-loop".to_owned(), run_node(turns, links, here))?;
        let io = services
            .into_iter()
            .enumerate()
            .map(|(number, service)| spawn(format!("conclave-io-{number}"), service))
            .collect::<Result<_, _>>()?;
        drop(inside);
        Ok(Self {
            gateway,
            control,
            clients,
            client_threads,
            clients_served,
            places: net::places_for_clients(),
            metrics,
            addresses,
            serves,
            phase,
            replica,
            log_is_closed,
            io,
        })
    }

    /// Checks what can be checked of a first start without the other members: options, the files
    /// that they name, and that the addresses are free. Creates no data directory.
    pub fn check(options: &Options) -> Result<(), ServerError> {
        let (settings, _) = options.split_cluster()?;
        startup::check_files(&settings)?;
        bind_all(&settings.listen_client)?;
        bind_all(&settings.listen_peer)?;
        bind_all(&settings.listen_metrics).map(drop)
    }

    /// Where the server listens.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Serves until asked to stop, or until the replica cannot go on.
    pub fn wait(mut self, shutdown: Shutdown) -> Result<(), ServerError> {
        let control = std::mem::replace(&mut self.control, runtime()?);
        let peers = Arc::clone(&self.gateway.peers);
        let served = control.block_on(async {
            tokio::select! {
                served = self.serve(shutdown) => served,
                node = peers.replaced() => Err(Fatal::Replaced { node }.into()),
            }
        });
        if served.is_err() {
            self.gateway.handle.stop();
        }
        self.gateway.hub.close();
        self.phase.send_replace(Phase::Stopped);
        if !matches!(served, Ok(false)) {
            // A timeout is no error here: the code below checks which threads have ended.
            control.block_on(async { time::timeout(END_WITHIN, self.drained()).await.ok() });
        }
        served?;
        if !self.replica.is_finished() {
            self.log_unfinished();
            return Ok(());
        }
        match self.replica.join() {
            Ok(ended) => Ok(ended?),
            Err(_) => Err(ServerError::LoopPanicked),
        }
    }

    /// Logs what is left unfinished when the process ends now. None of it is needed.
    fn log_unfinished(&self) {
        if self.log_is_closed.load(Ordering::Relaxed) {
            tracing::info!(
                "stopped before all memory was freed, or a checkpoint finished: the log is whole, \
                 and the next start needs neither"
            );
        } else {
            tracing::warn!(
                "stopped while the disk was busy with the log: it may end without the newest \
                 entries, none of which this member has acknowledged"
            );
        }
    }

    /// Returns whether the threads should get time to end.
    async fn serve(&mut self, shutdown: Shutdown) -> Result<bool, ServerError> {
        let mut shutdown = shutdown.listen().map_err(ServerError::Signals)?;
        let own = &self.gateway.settings.topology.own().peer_url;
        self.gateway.peers.wait_for_former_peers(own).await;
        self.accept();
        supervisor::notify(supervisor::READY);
        let gateway = Arc::clone(&self.gateway);
        let mailbox = Arc::clone(&gateway.mailbox);
        tokio::spawn(async move { mailbox.deliver().await });
        tokio::spawn(caller::as_member(schedules::keep(Arc::clone(&gateway))));
        tokio::spawn(caller::as_member(snapshot::keep_saving(Arc::clone(
            &gateway,
        ))));
        let serves = std::mem::take(&mut self.serves);
        tokio::spawn(warn_of_dangers(
            Arc::clone(&gateway),
            self.addresses.clone(),
        ));
        tokio::spawn(warn_if_unreached(Arc::clone(&gateway)));
        tokio::spawn(report_health(gateway, serves, self.phase.subscribe()));
        tokio::select! {
            () = self.watch_replica() => Ok(true),
            () = self.removed() => Ok(self.drain(&mut shutdown).await),
            () = shutdown.next() => Ok(self.drain(&mut shutdown).await),
        }
    }

    /// Begins to accept connections. The tasks end with the runtime.
    fn accept(&mut self) {
        for (listener, gate) in self.clients.drain(..) {
            let gateway = Arc::clone(&self.gateway);
            let count = move || {
                gateway.metrics.connections.fetch_add(1, Ordering::Relaxed);
            };
            let (threads, places) = (self.client_threads.clone(), Arc::clone(&self.places));
            let accept = net::accept(listener, gate, threads, Some(places), count);
            tokio::spawn(until(self.phase.subscribe(), Phase::Draining, accept));
        }
        for (listener, gate) in self.metrics.drain(..) {
            let (sender, connections) = net::connections();
            tokio::spawn(net::accept(listener, gate, vec![sender], None, || ()));
            let routes = Routes::of_metrics(&self.gateway);
            tokio::spawn(serve_connections(
                routes,
                connections,
                Arc::clone(&self.gateway.settings),
                self.phase.subscribe(),
            ));
        }
        // Drops these senders, so that the I/O threads notice when no more connections can come.
        self.client_threads.clear();
    }

    /// Runs until the loop thread ends; logs changes of leader, term and role.
    async fn watch_replica(&self) {
        let mut seen = Status::default();
        while !self.replica.is_finished() {
            let status = self.gateway.handle.status();
            if (status.leader, status.term, status.role) != (seen.leader, seen.term, seen.role) {
                log_leader(&status, seen.leader.is_some());
                seen = Status::clone(&status);
            }
            time::sleep(WATCH_EVERY).await;
        }
    }

    /// Resolves when this member knows that it was removed.
    async fn removed(&self) {
        while !self.gateway.handle.status().is_removed {
            time::sleep(WATCH_EVERY).await;
        }
        tracing::warn!(
            data_dir = %self.gateway.settings.data_dir.display(),
            "this member was removed from the cluster; to come back, delete the data directory, \
             and start with --join"
        );
    }

    /// Stops as [`Server::leave`] does. Returns false if a second request to stop came meanwhile,
    /// which means "at once".
    async fn drain(&self, shutdown: &mut Requests) -> bool {
        tracing::info!("stopping");
        supervisor::notify(supervisor::STOPPING);
        tokio::select! {
            () = self.leave() => true,
            () = shutdown.next() => false,
        }
    }

    /// Tells clients to go elsewhere, and keeps serving them until they have left. Only then does
    /// the node refuse work and hand leadership over, because clients do not repeat writes that
    /// were refused.
    async fn leave(&self) {
        self.phase.send_replace(Phase::Draining);
        self.gateway.hub.close();
        let (clients, on_loan) = (&self.clients_served, &self.gateway.on_loan);
        clients.close();
        on_loan.close();
        let left = async { tokio::join!(clients.wait(), on_loan.wait()) };
        time::timeout(LEAVE_WITHIN, left).await.ok();
        self.finish_for_others().await;
        self.gateway.handle.stop();
        time::timeout(DRAIN_WITHIN, self.drained()).await.ok();
    }

    /// Lets a leader finish the commands that other members have forwarded, before it gives up
    /// leadership. Otherwise these commands fail, and their clients cannot know whether they were
    /// applied.
    async fn finish_for_others(&self) {
        let Gateway {
            handle,
            peers,
            settings,
            ..
        } = &*self.gateway;
        let status = handle.status();
        if status.role == Role::Leader && status.roster.seats.len() > 1 {
            peers.refuse_commands();
            // The next heartbeat tells the other members at the latest which commands were
            // committed.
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

/// Reserves each address. One that is given with and without TLS is one socket that speaks both.
fn bind_all(addresses: &[Address]) -> Result<Vec<(Bound, Speech)>, ServerError> {
    let mut bound: Vec<(Bound, Speech)> = Vec::new();
    for (index, address) in addresses.iter().enumerate() {
        let other = address.clone().with_tls(!address.is_tls());
        let is_chosen_later = address.url().is_some_and(|url| url.port() == 0);
        let is_first = !addresses[..index].contains(&other);
        let speech = match address.is_tls() {
            _ if addresses.contains(&other) && !is_chosen_later => Speech::Both,
            true => Speech::Tls,
            false => Speech::Plain,
        };
        if is_first || is_chosen_later {
            bound.push((net::bind(address)?, speech));
        }
    }
    Ok(bound)
}

fn listen_all(
    bound: Vec<(Bound, Speech)>,
    gate: impl Fn(Speech) -> Arc<Gate>,
) -> Result<Vec<Listener>, ServerError> {
    let listen = |(bound, speech): (Bound, Speech)| Ok((bound.listen()?, gate(speech)));
    bound.into_iter().map(listen).collect()
}

fn acceptor(tls: &Option<Tls>, data_dir: &Path) -> Result<Option<Arc<Acceptor>>, ServerError> {
    let acceptor = tls.as_ref().map(|tls| tls.acceptor(data_dir)).transpose()?;
    Ok(acceptor.map(Arc::new))
}

fn local_addresses(listeners: &[Listener]) -> Vec<SocketAddr> {
    let addresses = listeners.iter().map(|(listener, _)| listener.local_addr());
    addresses.filter_map(Result::ok).collect()
}

/// Opens the node. The returned future runs its turns.
fn open_node(
    settings: Settings,
    storage: Storage,
    log_is_closed: &Arc<AtomicBool>,
    metrics: Arc<Metrics>,
    logins: Logins,
) -> Result<
    (
        Gateway,
        impl Future<Output = Result<(), Fatal>> + Send + 'static,
    ),
    ServerError,
> {
    let config = Config {
        node: settings.topology.own().id,
        boot: storage::random(),
        seed: storage::random(),
        heartbeat_ms: settings.heartbeat_ms,
        election_ms: settings.election_ms,
        name: settings.name.clone(),
        client_urls: settings
            .advertise_client
            .iter()
            .map(Address::to_string)
            .collect(),
        retention: settings.retention,
        quota_bytes: settings.quota_bytes,
        watch_queue_bytes: limits::WATCH_QUEUE_BYTES_MAX,
        hold_upgrade: settings.hold_upgrade,
        roster: Arc::new(settings.topology.roster()),
        login_key: storage::random_key(),
    };
    let dialler = Dialler::new(settings.peer_mode, settings.peer_tls.as_ref())?;
    let peers = Peers::new(&settings, &storage, config.boot, dialler);
    let peers = Arc::new(peers);
    let hub = Arc::new(SessionHub::default());
    let readers = Arc::new(Readers::default());
    let mailboxes: Vec<Arc<Mailbox>> = (0..=settings.io_threads.max(1))
        .map(|_| Arc::default())
        .collect();
    let arrived = Arc::new(Notify::new());
    let roster = follow_roster(&settings, &peers);
    let outlets = outlets(roster, &arrived, &peers, &hub, &readers, &mailboxes);
    let snapshots = Snapshots::new(storage.checkpoints.clone());
    let stores = Stores {
        log: storage.log,
        recovered: storage.recovered,
        state: storage.state,
        checkpoints: Writer::start(storage.checkpoints).map_err(ServerError::Thread)?,
        checkpoint_every: settings.snapshot_count,
        log_bytes_max: settings.log_retention_bytes,
    };
    let (handle, node) = node::open(config, stores, outlets);
    let gateway = Gateway::new(Parts {
        handle,
        settings: Arc::new(settings),
        hub,
        readers,
        peers,
        metrics,
        snapshots,
        logins,
        mailboxes,
    });
    let turns = turns::run(
        node,
        arrived,
        Arc::clone(log_is_closed),
        Arc::clone(&gateway.metrics),
    );
    Ok((gateway, turns))
}

/// Writes each new roster to the data directory, and has the links follow it.
fn follow_roster(settings: &Settings, peers: &Arc<Peers>) -> RosterOutlet {
    let (at_start, data_dir) = (settings.topology.clone(), settings.data_dir.clone());
    let peers = Arc::clone(peers);
    Box::new(move |roster| {
        let topology = at_start.with(roster);
        members::write(&data_dir, &topology)?;
        peers.follow(&topology);
        let members = topology.seated();
        let members = members.map(|it| format!("{} {} {:?}", it.id, it.peer_url, it.suffrage));
        tracing::info!(members = ?members.collect::<Vec<_>>(), "the members have changed");
        Ok(())
    })
}

/// The callbacks through which the node sends everything.
fn outlets(
    roster: RosterOutlet,
    arrived: &Arc<Notify>,
    peers: &Arc<Peers>,
    hub: &Arc<SessionHub>,
    readers: &Arc<Readers>,
    mailboxes: &[Arc<Mailbox>],
) -> Outlets<Primitives> {
    let post = {
        let mailboxes = mailboxes.to_vec();
        move || mailboxes.iter().for_each(|mailbox| mailbox.post())
    };
    Outlets {
        roster,
        wake: Box::new({
            let arrived = Arc::clone(arrived);
            move || arrived.notify_one()
        }),
        answered: Box::new(post.clone()),
        send: Box::new({
            let peers = Arc::clone(peers);
            move |messages| peers.send(messages)
        }),
        publish: Box::new({
            let hub = Arc::clone(hub);
            move |events| hub.publish(events)
        }),
        missed: Box::new({
            let hub = Arc::clone(hub);
            move || hub.missed()
        }),
        notify: Box::new({
            let readers = Arc::clone(readers);
            move |notices| {
                readers.notify(notices);
                post();
            }
        }),
        fetch: Box::new({
            let peers = Arc::clone(peers);
            move |fetch, sink| peers.fetch(fetch, sink)
        }),
    }
}

/// The work of the loop thread: the node's turns, the links to other members, and, if there are no
/// I/O threads, clients.
async fn run_node(
    turns: impl Future<Output = Result<(), Fatal>> + Send + 'static,
    links: impl Future<Output = ()> + Send + 'static,
    clients: Option<impl Future<Output = ()> + Send + 'static>,
) -> Result<(), Fatal> {
    // The links end with the runtime.
    tokio::spawn(links);
    let clients = clients.map(tokio::spawn);
    // Spawned as a task: waking the future that `block_on` runs costs a write and a read of an
    // eventfd, even from the same thread.
    match tokio::spawn(turns).await {
        Ok(ended) => ended?,
        Err(error) => panic::resume_unwind(error.into_panic()),
    }
    if let Some(clients) = clients {
        // Clients still get their answers. The result is ignored, since a panic ends the process in
        // release builds.
        clients.await.ok();
    }
    Ok(())
}

/// The service for one thread's share of the clients, and the channel that brings it connections.
fn serve_clients(
    gateway: &Gateway,
    mailbox: &Arc<Mailbox>,
    health: &watch::Receiver<bool>,
    phases: watch::Receiver<Phase>,
) -> (ConnectionSender, impl Future<Output = ()> + Send + 'static) {
    let gateway = Arc::new(gateway.with_mailbox(Arc::clone(mailbox)));
    let (sender, connections) = net::connections();
    let routes = Routes::new(&gateway, health.clone());
    let serve = async move {
        tokio::select! {
            () = gateway.mailbox.deliver() => {}
            () = serve_connections(routes, connections, Arc::clone(&gateway.settings), phases) => {}
        }
    };
    (sender, serve)
}

/// Starts a thread with a runtime of its own that runs until the future is done.
fn spawn<T: Send + 'static>(
    name: String,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<JoinHandle<T>, ServerError> {
    let runtime = runtime()?;
    let run = move || {
        let result = runtime.block_on(work);
        // A blocking name lookup may still run; do not wait for it.
        runtime.shutdown_background();
        result
    };
    thread::Builder::new()
        .name(name)
        .spawn(run)
        .map_err(ServerError::Thread)
}

/// Serves connections until there are no more, or the server stops.
async fn serve_connections(
    routes: Routes,
    connections: ConnectionReceiver,
    settings: Arc<Settings>,
    phases: watch::Receiver<Phase>,
) {
    let draining = until(phases.clone(), Phase::Draining, pending::<()>());
    let (keepalive, streams) = (settings.keepalive, settings.max_concurrent_streams);
    let served = connections::serve(routes, connections, keepalive, streams, draining);
    until(phases, Phase::Stopped, served).await;
}

/// Runs a future until it is done, or until the server has reached `phase`.
async fn until<T>(mut phases: watch::Receiver<Phase>, phase: Phase, work: impl Future<Output = T>) {
    tokio::select! {
        _ = work => {}
        // An error means that the server was dropped.
        _ = phases.wait_for(|now| *now >= phase) => {}
    }
}

async fn report_health(
    gateway: Arc<Gateway>,
    serves: watch::Sender<bool>,
    phases: watch::Receiver<Phase>,
) {
    let tell = |now| {
        serves.send_if_modified(|known| std::mem::replace(known, now) != now);
    };
    let report = async {
        let mut every = time::interval(HEALTH_EVERY);
        loop {
            every.tick().await;
            tell(http::is_ready(&gateway).await.is_ok());
        }
    };
    until::<()>(phases, Phase::Draining, report).await;
    tell(false);
}

/// What lets clients in at an address, by what is spoken there.
fn client_gates(
    settings: &Settings,
    metrics: &Arc<Metrics>,
) -> Result<impl Fn(Speech) -> Arc<Gate> + use<>, ServerError> {
    let tls = acceptor(&settings.client_tls, &settings.data_dir)?;
    let names_users = settings
        .client_tls
        .as_ref()
        .is_some_and(|tls| tls.names_users);
    let metrics = Arc::clone(metrics);
    Ok(move |speech| {
        let (tls, metrics) = (tls.clone(), Arc::clone(&metrics));
        let mut gate = Gate::new(Port::Clients, speech, tls, metrics);
        gate.names_users = names_users;
        Arc::new(gate)
    })
}

/// What lets in the other members.
fn peer_gates(
    settings: &Settings,
    metrics: &Arc<Metrics>,
) -> Result<impl Fn(Speech) -> Arc<Gate>, ServerError> {
    let tls = acceptor(&settings.peer_tls, &settings.data_dir)?;
    Ok(move |speech| Gate::for_peers(settings, speech, tls.clone(), Arc::clone(metrics)).into())
}

/// A new member with a wrong address reaches the others, so nothing else in its log looks wrong.
async fn warn_if_unreached(gateway: Arc<Gateway>) {
    time::sleep(Duration::from_millis(10 * gateway.settings.election_ms)).await;
    if !gateway.votes() && gateway.handle.status().leader.is_none() {
        let own = gateway.settings.topology.own();
        tracing::warn!(
            "no leader has reached this member at {}; if that address is wrong, run `conclave \
             member update {} --peer-urls URL`",
            own.peer_url,
            own.id
        );
    }
}

/// Once this member knows whether the cluster has users.
async fn warn_of_dangers(gateway: Arc<Gateway>, addresses: Addresses) {
    while http::is_ready(&gateway).await.is_err() {
        time::sleep(HEALTH_EVERY).await;
    }
    let has_users = gateway.handle.status().auth.is_enabled();
    for danger in exposure::dangers(&gateway.settings, &addresses, has_users) {
        tracing::warn!("{danger}");
    }
}

fn log_start(settings: &Settings, addresses: &Addresses) {
    let topology = &settings.topology;
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        name = settings.name,
        member = %topology.own().id,
        cluster = %format_args!("{:x}", topology.cluster),
        members = topology.members().len(),
        data_dir = %settings.data_dir.display(),
        clients = ?addresses.clients,
        peers = ?addresses.peers,
        peer_tls = %settings.peer_mode,
        "starting"
    );
    log_idle_tls(settings);
    for gap in exposure::certificate_gaps(settings) {
        tracing::warn!("{gap}");
    }
    for url in settings.advertised_wildcards() {
        tracing::warn!(%url, "advertises an address that other machines cannot dial");
    }
}

/// As in etcd, certificates that no address uses are no error.
fn log_idle_tls(settings: &Settings) {
    for (is_idle, port) in [
        (settings.idle_client_tls, "client"),
        (settings.idle_peer_tls, "peer"),
    ] {
        if is_idle {
            tracing::warn!(
                "the TLS settings for {port}s have no effect, since no {port} address begins with \
                 https"
            );
        }
    }
}

fn log_leader(status: &Status, had_leader: bool) {
    let (term, role) = (status.term, role_name(status.role));
    let Some(leader) = status.leader else {
        if had_leader {
            tracing::warn!(term, role, "no leader is known any more");
        } else {
            tracing::info!(term, role, "no leader is known yet");
        }
        return;
    };
    let name = status
        .roster
        .seats
        .get(&leader)
        .map_or("", |member| member.name.as_str());
    let leads = status.role == Role::Leader;
    tracing::info!(term = status.term, leader = name, id = %leader, leads, "a leader is known");
}

/// Why a server did not start, or could not go on.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The options are invalid.
    #[error(transparent)]
    Options(#[from] OptionsError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The server has an empty data directory, and cannot join the cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The server cannot make a new cluster of its data.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The directory for snapshots cannot be written.
    #[error("--snapshot-dir cannot be written")]
    Backups(#[source] io::Error),
    /// The server cannot listen on an address.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// A certificate or key cannot be used.
    #[error("TLS cannot be used")]
    Tls(#[from] conclave_tls::Error),
    /// A key for login tokens cannot be used.
    #[error(transparent)]
    Jwt(#[from] JwtError),
    /// The system gave no thread or no runtime.
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
    /// Signals cannot be received.
    #[error("cannot listen for signals")]
    Signals(#[source] io::Error),
    /// The replica cannot go on.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// A bug in the replica.
    #[error("the replica's thread panicked")]
    LoopPanicked,
}
