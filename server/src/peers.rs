//! Connections between members.
//!
//! Each member dials every other one and sends on that connection; messages on accepted connections
//! go to the replica. Both sides start with a greeting, and a mismatch closes the connection with a
//! reason. Greetings carry the cluster configuration, so a returning member learns the current
//! membership even if it is rejected. `handshake` and `lineage` reject members from a different
//! history. `wire` defines the format, and `survey` collects the members' load. `fetch` and
//! `payloads` transfer checkpoints and job bodies, on connections of their own. `membership` is
//! for servers that are not members yet, and `standing` converts the responses that they get.
//! `grants_wait` passes on the wait after a restore.
//!
//! All of this runs on the node thread between event loop iterations, so a message costs no context
//! switch. The node only enqueues messages and never waits for the network.

pub(crate) mod accept;
pub mod bootstrap;
mod dial;
mod dialler;
mod fetch;
mod grants_wait;
mod handshake;
pub mod joining;
mod lineage;
pub(crate) mod membership;
mod outbox;
mod payloads;
pub(crate) mod standing;
mod survey;
mod wire;

use std::{
    collections::BTreeMap,
    net::TcpListener as StdListener,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Instant,
};

use conclave_core::{
    checkpoint::Sink, cluster_formation::Listed, disk::OpenDirectory, ids::NodeId, log::Recovered,
    node::Handle, replica::Fetch, roster::Roster, state::State,
};
use conclave_primitives::Coordinator;
use conclave_proto::internal::{PeerGreeting, PeerMessage};
use tokio::sync::{SetOnce, mpsc, watch};

pub(crate) use self::fetch::{FetchError, Sender as CheckpointSender};
use crate::{
    config::options::{Member, Settings, Topology},
    metrics::LinkReport,
    net::{self, acceptor::Acceptor},
    storage::{Storage, founding},
};
pub(crate) use dial::{request_membership, runs_old_release};
pub(crate) use dialler::Dialler;
use grants_wait::GrantsWait;
use lineage::LineageFile;
use outbox::Outbox;
pub(crate) use survey::Reporter;
use survey::Survey;

/// The peer protocol version.
const PROTOCOL: u32 = 2;

#[derive(Debug)]
pub(crate) struct Peers {
    greeting: PeerGreeting,
    name: String,
    /// The entries of `--members`, if any.
    list: Vec<Listed>,
    /// The data directory.
    pub(crate) directory: Arc<OpenDirectory>,
    /// Whether this member's state began with an operator's restore or forced start.
    is_restored: bool,
    /// When this process started, if its log was empty.
    began_empty: Option<Instant>,
    grants_wait: GrantsWait,
    known: watch::Sender<Known>,
    lineage: Mutex<LineageFile>,
    /// The release that each peer ran when it last sent a greeting.
    releases: Mutex<BTreeMap<NodeId, String>>,
    /// The process of each peer that last responded at its address.
    boots: Mutex<BTreeMap<NodeId, u64>>,
    replaced: SetOnce<NodeId>,
    /// The highest version of the cluster configuration that a peer has shown this member while
    /// this member was the only voter.
    newer_configuration: watch::Sender<u64>,
    /// See [`Peers::start`].
    started: SetOnce<()>,
    pub(crate) dialler: Arc<Dialler>,
    /// Whether this leader rejects forwarded commands.
    rejects_commands: AtomicBool,
    voters_needed: AtomicUsize,
    /// The size of each link's queue.
    queue_bytes: u64,
    survey: Survey,
    payloads: payloads::Sender,
}

/// The latest durable cluster configuration, and a link to each peer in it.
#[derive(Debug, Default)]
struct Known {
    membership: Roster,
    links: BTreeMap<NodeId, Link>,
}

#[derive(Clone, Debug)]
struct Link {
    member: Member,
    outbox: Arc<Outbox>,
}

/// How the process `boot` of the member with this log introduces itself.
fn greeting(log: &Recovered, boot: u64) -> PeerGreeting {
    PeerGreeting {
        cluster_id: log.identity.cluster,
        node: log.identity.node.0,
        incarnation: log.identity.incarnation,
        boot,
        protocol: PROTOCOL,
    }
}

impl Peers {
    /// Creates the links without starting them.
    pub(crate) fn new(settings: &Settings, storage: &Storage, boot: u64, dialler: Dialler) -> Self {
        let topology = &settings.topology;
        let log = &storage.recovered;
        let greeting = greeting(log, boot);
        let peers = Self {
            greeting,
            name: settings.name.clone(),
            list: settings.list.clone(),
            directory: Arc::clone(&storage.directory),
            is_restored: storage.state.as_ref().is_some_and(State::is_restored)
                && !founding::is_founder(&settings.data_dir, topology.cluster),
            began_empty: (log.hard_state.term == 0).then(Instant::now),
            grants_wait: GrantsWait::open(&settings.data_dir),
            known: watch::Sender::default(),
            lineage: LineageFile::open(&settings.data_dir, log, &topology.membership()).into(),
            releases: Mutex::default(),
            boots: Mutex::default(),
            replaced: SetOnce::new(),
            newer_configuration: watch::Sender::default(),
            started: SetOnce::new_with(settings.list.is_empty().then_some(())),
            dialler: Arc::new(dialler),
            rejects_commands: AtomicBool::new(false),
            voters_needed: settings.voters_needed.into(),
            queue_bytes: settings.allowance().peer_queue_bytes(),
            survey: Survey::new(),
            payloads: payloads::Sender::new(
                Arc::clone(&storage.payloads),
                settings.transfer_bytes_per_second,
            ),
        };
        peers.follow(topology);
        peers
    }

    /// Replaces the links with those to the peers in `topology`.
    pub(crate) fn follow(&self, topology: &Topology) {
        self.known.send_modify(|known| {
            let links = topology.others().map(|member| {
                let mut member = member.clone();
                if member.name.is_empty() {
                    member.name = member.id.to_string();
                }
                let outbox = known.links.remove(&member.id).map(|link| link.outbox);
                let outbox = outbox.unwrap_or_else(|| Outbox::new(self.queue_bytes));
                (member.id, Link { member, outbox })
            });
            known.links = links.collect();
            known.membership = topology.membership();
        });
    }

    fn link(&self, peer: NodeId) -> Option<Link> {
        self.known.borrow().links.get(&peer).cloned()
    }

    /// Resolves once the membership satisfies `is_so`.
    async fn until(&self, is_so: impl FnMut(&Known) -> bool) {
        // Cannot fail, since `self` owns the sender.
        self.known.subscribe().wait_for(is_so).await.ok();
    }

    /// Rejects a member that has lost its data directory, and thus its votes.
    fn check_directory(&self, theirs: &PeerGreeting) -> Result<(), String> {
        let node = NodeId(theirs.node);
        if self
            .known
            .borrow()
            .membership
            .is_taken_from(node, theirs.incarnation)
        {
            Err(format!(
                "member {node} is registered with another data directory"
            ))
        } else {
            Ok(())
        }
    }

    /// Starts rejecting forwarded commands, as the node itself would. Peers can then resend them to
    /// the next leader; otherwise the leader change would leave their outcome unknown.
    pub(crate) fn reject_commands(&self) {
        self.rejects_commands.store(true, Ordering::Relaxed);
    }

    /// Queues messages for peers without blocking. Returns those that could not be queued.
    pub(crate) fn send(&self, messages: Vec<(NodeId, PeerMessage)>) -> Vec<(NodeId, PeerMessage)> {
        let links = &self.known.borrow().links;
        let mut unsent = Vec::new();
        for (to, message) in messages {
            let rejected = match links.get(&to) {
                Some(link) => link.outbox.push(message).err(),
                None => Some(message),
            };
            unsent.extend(rejected.map(|message| (to, message)));
        }
        links.values().for_each(|link| link.outbox.wake());
        unsent
    }

    /// Fetches a checkpoint from a peer without blocking; see
    /// [`Outlets::fetch`](conclave_core::node::Outlets::fetch).
    pub(crate) fn fetch(&self, fetch: Fetch, sink: Sink) {
        if let Some(link) = self.link(fetch.from) {
            fetch::start(&link, self, fetch, sink);
        }
    }

    /// The links to the other members, for metrics.
    pub(crate) fn reports(&self) -> Vec<LinkReport> {
        let report = |link: &Link| LinkReport {
            id: link.member.id,
            name: link.member.name.clone(),
            is_connected: link.outbox.is_open(),
            counters: Arc::clone(link.outbox.counters()),
        };
        self.known.borrow().links.values().map(report).collect()
    }

    /// Dials peers and serves their connections forever. The tasks end with the runtime.
    pub(crate) async fn run(
        self: Arc<Self>,
        handle: Handle<Coordinator>,
        sender: Arc<CheckpointSender>,
        load: Reporter,
        applications: mpsc::Sender<membership::Application>,
        listeners: Vec<(StdListener, Arc<Acceptor>)>,
    ) {
        tokio::spawn(dial::keep_links(Arc::clone(&self), handle.clone()));
        let (accepted, connections) = net::connections();
        for (listener, acceptor) in listeners {
            let accept = net::accept(listener, acceptor, vec![accepted.clone()], None, || ());
            tokio::spawn(accept);
        }
        accept::serve(self, handle, sender, load, applications, connections).await;
    }
}
