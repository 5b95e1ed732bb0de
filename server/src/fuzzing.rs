//! Gives the targets in `fuzz/` the private code that they need, without a running
//! server. A server would keep state between inputs, and would dial the addresses in them.

use std::{error::Error, fs, io, net::TcpStream, sync::Arc};

use axum::Router;
use conclave_core::{
    auth::Auth,
    checkpoint::{FrozenState, Part},
    cluster_formation::Presence,
    node::Handle,
    payloads::Missing,
};
use conclave_primitives::Coordinator;
use conclave_proto::internal::PeerFrame;
use prost_reflect::MessageDescriptor;
use tokio::sync::mpsc;

use crate::{
    api::json,
    auth::{
        issuers::{Issuers, fetch::parse_discovery, keys::parse_key_set},
        logins::Logins,
        rejections::Rejection,
    },
    budget::Budget,
    config::options::Settings,
    metrics::Metrics,
    net::{
        self, Connection,
        acceptor::{Acceptor, TlsMode},
    },
    node::watchdog::Watchdog,
    peers::{CheckpointSender, Dialler, Peers, accept, standing},
    server::wiring::open_node,
    storage::{LINEAGE, REPLACED, Storage, snapshot::Export},
    wall_clock::now_ms,
};

/// The JSON gateway in front of these gRPC services, for request messages of up to `bytes_max`.
pub fn json_gateway(services: &Router, bytes_max: usize) -> Router {
    json::routes(services, &Budget::new(64 << 20), bytes_max)
}

/// The gateway's paths, each with the schema of its requests.
pub fn json_requests() -> Vec<(&'static str, MessageDescriptor)> {
    json::requests().collect()
}

/// What a starting server learns from a peer's response.
pub fn read_presence(frame: PeerFrame) -> Option<Presence> {
    standing::read(frame).ok()
}

/// The response with which a starting server describes itself.
pub fn write_presence(presence: Presence) -> Option<PeerFrame> {
    standing::write(presence)
}

/// The snapshot of a state, without a hash, and with all job bodies marked as lost.
pub fn export(state: FrozenState) -> io::Result<Vec<u8>> {
    let mut file = Vec::new();
    let topology = crate::config::options::Options::default().founders();
    let topology = topology.map_err(io::Error::other)?;
    Export::prepare([Part::Rest(Box::new(state))], &topology, false)?.write(
        0,
        |wanted| Ok(vec![Err(Missing::Lost); wanted.len()]),
        |pages| io::Write::write_all(&mut file, &pages),
    )?;
    Ok(file)
}

/// The URL of the keys, if this is the discovery document of `issuer`.
pub fn read_discovery(document: &[u8], issuer: &str) -> Option<String> {
    parse_discovery(document, issuer).ok().map(String::from)
}

/// A key set with the keys of this one, as a member saves them.
pub fn rewrite_key_set(document: &[u8]) -> Option<Vec<u8>> {
    let keys = parse_key_set(document).ok()?;
    serde_json::to_vec(&serde_json::json!({ "keys": keys })).ok()
}

/// Why a cluster without users rejects a token, if it has fetched this key set from the issuer
/// `https://a`, for the audience `us`.
pub async fn issuer_rejection(key_set: &[u8], token: &str) -> String {
    let settings = "name=a,audience=us,url=https://a".parse();
    let issuers = Issuers::open(&settings.expect("it is valid"), "m", now_ms());
    let issuers = issuers.expect("it names no file");
    issuers.all()[0]
        .keyring
        .end_fetch(parse_key_set(key_set), now_ms());
    let logins = Logins::new(4, None, issuers);
    let login = logins.login(&Auth::default(), token).await;
    let (Rejection::Invalid(why) | Rejection::Unknown(why) | Rejection::NoKeys(why)) =
        login.expect_err("there are no users");
    why
}

/// The peer port of a new member, whose replica never runs.
#[expect(missing_debug_implementations, reason = "`Storage` has none")]
pub struct PeerPort {
    settings: Settings,
    storage: Storage,
    handle: Handle<Coordinator>,
    acceptor: Arc<Acceptor>,
}

impl PeerPort {
    /// Creates its files below the data directory of the settings.
    pub fn open(settings: &Settings) -> Result<Self, Box<dyn Error>> {
        // The node consumes its storage, but each connection needs one.
        let [of_node, settings] = ["node", "peers"].map(|name| Settings {
            data_dir: settings.data_dir.join(name),
            ..settings.clone()
        });
        let storage = Storage::open(&of_node)?;
        let metrics = Arc::new(Metrics::new());
        let acceptor = Acceptor::for_peers(&settings, TlsMode::Plain, None, Arc::clone(&metrics));
        let logins = Logins::new(settings.bcrypt_cost, None, Issuers::default());
        let watchdog = Watchdog::start()?;
        let (context, _) = open_node(
            of_node,
            storage,
            &Arc::default(),
            &watchdog,
            metrics,
            logins,
        )?;
        let mut storage = Storage::open(&settings)?;
        // It is random, but an input must have the same effect in every process.
        storage.recovered.identity.incarnation = 1;
        Ok(Self {
            settings,
            storage,
            handle: context.handle.clone(),
            acceptor: Arc::new(acceptor),
        })
    }

    /// Spawns a task that serves a non-blocking stream as the member's first connection.
    pub async fn accept(&self, stream: TcpStream) -> Result<(), Box<dyn Error>> {
        for file in [LINEAGE, REPLACED] {
            fs::remove_file(self.settings.data_dir.join(file)).ok();
        }
        let dialler = Dialler::new(self.settings.peer_mode, None)?;
        let peers = Arc::new(Peers::new(&self.settings, &self.storage, 1, dialler));
        let handle = self.handle.clone();
        let checkpoints = self.storage.checkpoints.clone();
        let sender = CheckpointSender::new(checkpoints, handle.clone(), 0);
        let (accepted, connections) = net::connections();
        accepted.try_send(Connection {
            stream,
            acceptor: Arc::clone(&self.acceptor),
            place: None,
        })?;
        drop(accepted);
        let load = Arc::new(|_: Option<&str>| Default::default());
        let (applications, _) = mpsc::channel(1);
        accept::serve(peers, handle, sender, load, applications, connections).await;
        Ok(())
    }
}
