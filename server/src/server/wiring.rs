//! Opens the node, and connects it to storage, peers and services.

use crate::{
    api::etcd::{Etcd, membership},
    auth::logins::Logins,
    config::options::{Address, Settings},
    metrics::Metrics,
    node::{
        context::{Parts, ServiceContext},
        event_loop, load,
        mailbox::Mailbox,
        session_hub::SessionHub,
        wal_writer::SyncTimer,
        watch_streams::WatchStreams,
        watchdog::Watchdog,
    },
    peers::{CheckpointSender, Dialler, Peers},
    random,
    server::{error::ServerError, listeners::Listener},
    storage::{CHECKPOINTS, PAYLOADS, Storage, members},
};
use conclave_core::{
    checkpoint::{FjallCheckpoints, Writer},
    limits,
    node::{self, Outlets, RosterOutlet, Stores},
    replica::{Config, Fatal},
};
use conclave_primitives::Coordinator;
use std::{
    future::Future,
    panic,
    sync::{Arc, atomic::AtomicBool},
};
use tokio::sync::{Notify, mpsc};

/// Opens the node. The returned future runs its event loop.
pub(crate) fn open_node(
    settings: Settings,
    storage: Storage,
    log_is_closed: &Arc<AtomicBool>,
    watchdog: &Watchdog,
    metrics: Arc<Metrics>,
    logins: Logins,
) -> Result<
    (
        ServiceContext,
        impl Future<Output = Result<(), Fatal>> + Send + 'static,
    ),
    ServerError,
> {
    let config = replica_config(&settings);
    let dialler = Dialler::new(settings.peer_mode, settings.peer_tls.as_ref())?;
    let peers = Peers::new(&settings, &storage, config.boot, dialler);
    let peers = Arc::new(peers);
    let hub = Arc::new(SessionHub::default());
    let readers = Arc::new(WatchStreams::default());
    let mailboxes: Vec<Arc<Mailbox>> = (0..=settings.io_threads.max(1))
        .map(|_| Arc::default())
        .collect();
    let arrived = Arc::new(Notify::new());
    let membership = follow_membership(&settings, &peers, watchdog.clone());
    let outlets = outlets(membership, &arrived, &peers, &hub, &readers, &mailboxes);
    let stores = Stores {
        log: storage.log,
        recovered: storage.recovered,
        state: storage.state,
        checkpoints: Writer::start(storage.checkpoints).map_err(ServerError::Thread)?,
        checkpoint_every: settings.snapshot_count,
        log_bytes_max: settings.log_retention_bytes,
    };
    let on_disk = (storage.evicted, storage.log_reader);
    let opened = node::open(config, settings.allowance(), on_disk, stores, outlets);
    let (handle, mut node) = opened.map_err(ServerError::Thread)?;
    if settings.scales_snapshot_count {
        node.scale_checkpoint_interval();
    }
    let store = Arc::clone(&storage.payloads);
    let directory = settings.data_dir.join(PAYLOADS);
    let checkpoints = settings.data_dir.join(CHECKPOINTS);
    node.keep_payloads(store, directory, checkpoints, settings.queue_disk_bytes)
        .map_err(ServerError::Thread)?;
    let context = ServiceContext::new(Parts {
        payloads: storage.payloads,
        handle,
        settings: Arc::new(settings),
        hub,
        readers,
        peers,
        metrics,
        logins,
        mailboxes,
    });
    node.limit_watch_buffer(context.budget.watch_bytes());
    node.set_leader_priority(context.settings.leader_priority);
    let timer = SyncTimer::new(Arc::clone(&context.metrics), watchdog.clone());
    let event_loop = event_loop::run(node, arrived, Arc::clone(log_is_closed), timer);
    Ok((context, event_loop))
}

fn replica_config(settings: &Settings) -> Config {
    Config {
        node: settings.topology.own().id,
        boot: random::random(),
        seed: random::random(),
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
        roster: Arc::new(settings.topology.membership()),
        login_key: random::random_key(),
    }
}

/// Persists each new cluster configuration and updates the peer links.
fn follow_membership(settings: &Settings, peers: &Arc<Peers>, watchdog: Watchdog) -> RosterOutlet {
    let at_start = settings.topology.clone();
    let peers = Arc::clone(peers);
    Box::new(move |membership| {
        let topology = at_start.with(membership);
        watchdog.during(|| members::write(peers.directory.checked_path()?, &topology))?;
        peers.follow(&topology);
        let members = topology.current_members();
        let members = members.map(|it| format!("{} {} {:?}", it.id, it.peer_url, it.suffrage));
        tracing::info!(members = ?members.collect::<Vec<_>>(), "cluster membership changed");
        Ok(())
    })
}

/// The node's output callbacks.
fn outlets(
    membership: RosterOutlet,
    arrived: &Arc<Notify>,
    peers: &Arc<Peers>,
    hub: &Arc<SessionHub>,
    readers: &Arc<WatchStreams>,
    mailboxes: &[Arc<Mailbox>],
) -> Outlets<Coordinator> {
    let post = {
        let mailboxes = mailboxes.to_vec();
        move || mailboxes.iter().for_each(|mailbox| mailbox.post())
    };
    Outlets {
        roster: membership,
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

/// Returns the peer links, and spawns the task that adds members once `prepare` has finished.
pub(crate) fn serve_peers(
    context: &Arc<ServiceContext>,
    checkpoints: FjallCheckpoints,
    listeners: Vec<Listener>,
    prepare: impl Future<Output = ()> + Send + 'static,
) -> impl Future<Output = ()> + Send + 'static {
    let (applications, received) = mpsc::channel(limits::VOTERS_MAX);
    let etcd = Etcd(Arc::clone(context));
    tokio::spawn(async {
        prepare.await;
        membership::grant_all(etcd, received).await;
    });
    let handle = context.handle.clone();
    let load = load::reporter(context);
    let rate = context.settings.transfer_bytes_per_second;
    let sender = CheckpointSender::new(checkpoints, handle.clone(), rate);
    Arc::clone(&context.peers).run(handle, sender, load, applications, listeners)
}

/// The node thread's work: the event loop, the peer links and, without I/O threads, clients.
pub(crate) async fn run_node(
    event_loop: impl Future<Output = Result<(), Fatal>> + Send + 'static,
    links: impl Future<Output = ()> + Send + 'static,
    clients: Option<impl Future<Output = ()> + Send + 'static>,
) -> Result<(), Fatal> {
    // The links end with the runtime.
    tokio::spawn(links);
    let clients = clients.map(tokio::spawn);
    // Spawn it: waking `block_on`'s future costs an eventfd write and read, even on this thread.
    match tokio::spawn(event_loop).await {
        Ok(ended) => ended?,
        Err(error) => panic::resume_unwind(error.into_panic()),
    }
    if let Some(clients) = clients {
        // Let clients get their responses. Ignore the result: a panic aborts release builds.
        clients.await.ok();
    }
    Ok(())
}
