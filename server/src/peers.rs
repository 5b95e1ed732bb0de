//! The links between members.
//!
//! Each member dials every other one and sends on its own connection. What arrives on accepted
//! connections goes to the replica. Both sides first send a greeting; if the greetings do not
//! match, the connection ends with a reason. Greetings come with the roster, so a member that was
//! away learns who the members are now, even if it is refused. `wire` has the format.
//!
//! All of this runs on the node's thread, between its turns, so that a message costs no thread
//! switch. The node only puts messages into a queue, so it never waits for the network.

mod accept;
mod dial;
mod dialler;
mod fetch;
mod outbox;
mod wire;

use std::{
    collections::BTreeMap,
    net::TcpListener as StdListener,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use conclave_core::{
    checkpoint::{FjallCheckpoints, Sink},
    ids::NodeId,
    node::Handle,
    replica::Fetch,
    roster::Roster,
};
use conclave_primitives::Primitives;
use conclave_proto::internal::{self, PeerGreeting, PeerMessage, peer_message::Message};
use tokio::sync::watch;

use crate::{
    gate::Gate,
    metrics::LinkReport,
    net,
    options::{Member, Topology},
};
pub(crate) use dial::ask_for_roster;
pub(crate) use dialler::Dialler;
use outbox::Outbox;

/// The version of the protocol between members.
const PROTOCOL: u32 = 2;

#[derive(Debug)]
pub(crate) struct Peers {
    greeting: PeerGreeting,
    known: watch::Sender<Known>,
    dialler: Arc<Dialler>,
    /// Whether this leader refuses commands that other members forward.
    refuses_commands: AtomicBool,
}

/// The newest durable roster, and a link for each other member in it.
#[derive(Debug, Default)]
struct Known {
    roster: Roster,
    links: BTreeMap<NodeId, Link>,
}

#[derive(Clone, Debug)]
struct Link {
    member: Member,
    outbox: Arc<Outbox>,
}

impl Peers {
    /// Links that do not run yet.
    pub(crate) fn new(topology: &Topology, incarnation: u64, boot: u64, dialler: Dialler) -> Self {
        let greeting = PeerGreeting {
            cluster_id: topology.cluster,
            node: topology.own().id.0,
            incarnation,
            boot,
            protocol: PROTOCOL,
        };
        let peers = Self {
            greeting,
            known: watch::Sender::default(),
            dialler: Arc::new(dialler),
            refuses_commands: AtomicBool::new(false),
        };
        peers.follow(topology);
        peers
    }

    /// Has links to these members from now on, and to no others.
    pub(crate) fn follow(&self, topology: &Topology) {
        self.known.send_modify(|known| {
            let links = topology.others().map(|member| {
                let mut member = member.clone();
                if member.name.is_empty() {
                    member.name = member.id.to_string();
                }
                let outbox = known.links.remove(&member.id).map(|link| link.outbox);
                let outbox = outbox.unwrap_or_default();
                (member.id, Link { member, outbox })
            });
            known.links = links.collect();
            known.roster = topology.roster();
        });
    }

    fn link(&self, peer: NodeId) -> Option<Link> {
        self.known.borrow().links.get(&peer).cloned()
    }

    /// For the first frame of a connection. Every member knows the founders.
    fn changed_roster(&self) -> Option<internal::Roster> {
        let roster = &self.known.borrow().roster;
        (roster.version > 0).then(|| roster.to_schema())
    }

    /// Resolves once the members are such.
    async fn until(&self, is_so: impl FnMut(&Known) -> bool) {
        // Fails only without the sender, which is in `self`.
        self.known.subscribe().wait_for(is_so).await.ok();
    }

    /// Refuses a member that has lost its directory, and with it its votes.
    fn check_directory(&self, theirs: &PeerGreeting) -> Result<(), String> {
        let node = NodeId(theirs.node);
        match self
            .known
            .borrow()
            .roster
            .is_taken_from(node, theirs.incarnation)
        {
            true => Err(format!(
                "member {node} is known with another data directory"
            )),
            false => Ok(()),
        }
    }

    /// From now on refuses commands that other members forward to this leader, with the same answer
    /// as the node's own. The other members can send refused commands to the next leader. Without
    /// this, a change of leadership would leave them unsure whether the commands were applied.
    pub(crate) fn refuse_commands(&self) {
        self.refuses_commands.store(true, Ordering::Relaxed);
    }

    /// Queues messages for other members. Never waits; returns the messages that a link cannot
    /// take.
    pub(crate) fn send(&self, messages: Vec<(NodeId, PeerMessage)>) -> Vec<(NodeId, PeerMessage)> {
        let links = &self.known.borrow().links;
        let mut unsent = Vec::new();
        for (to, message) in messages {
            let refused = match links.get(&to) {
                Some(link) => link.outbox.push(message).err(),
                None => Some(message),
            };
            unsent.extend(refused.map(|message| (to, message)));
        }
        links.values().for_each(|link| link.outbox.wake());
        unsent
    }

    /// Fetches a checkpoint from another member, see
    /// [`Outlets::fetch`](conclave_core::node::Outlets::fetch). Never waits.
    pub(crate) fn fetch(&self, fetch: Fetch, sink: Sink) {
        if let Some(link) = self.link(fetch.from) {
            fetch::start(&link, &self.dialler, self.greeting, fetch, sink);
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

    /// Dials the other members and serves their connections, for ever. The tasks end with the
    /// runtime.
    pub(crate) async fn run(
        self: Arc<Self>,
        handle: Handle<Primitives>,
        checkpoints: FjallCheckpoints,
        listeners: Vec<(StdListener, Arc<Gate>)>,
    ) {
        tokio::spawn(dial::keep_links(Arc::clone(&self), handle.clone()));
        let (sender, connections) = net::connections();
        for (listener, gate) in listeners {
            let accept = net::accept(listener, gate, vec![sender.clone()], None, || ());
            tokio::spawn(accept);
        }
        let sender = fetch::Sender::new(checkpoints, handle.clone());
        accept::serve(self, handle, sender, connections).await;
    }
}

/// Passes the roster of a greeting to the replica.
fn deliver_roster(handle: &Handle<Primitives>, from: NodeId, roster: Option<internal::Roster>) {
    if let Some(roster) = roster {
        let message = Some(Message::Roster(roster));
        handle.peer(from, [PeerMessage { message }]);
    }
}
