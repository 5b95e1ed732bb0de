//! Runs real servers in the test process, on free ports and with temporary data directories.

#![allow(dead_code, reason = "each test file uses a part of it")]

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    thread::{self, JoinHandle},
    time::Duration,
};

use conclave_proto::v1::{
    AcquireRequest, OpenSessionRequest, cluster_client::ClusterClient,
    election_client::ElectionClient, keys_client::KeysClient, lock_client::LockClient,
    queue_client::QueueClient, session_client::SessionClient,
};
use conclave_server::{
    options::Options,
    server::{
        Addresses, Server, ServerError,
        shutdown::{Shutdown, Stopper},
    },
};
use conclave_testkit::{ELECTION_TIMEOUT_MS, Scratch, becomes_true, free_ports};
use tonic::{Status, transport::Channel};
use tonic_types::StatusExt as _;

/// Operations take milliseconds, so reaching this timeout indicates a bug.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct Node {
    pub(crate) addresses: Addresses,
    stopper: Stopper,
    thread: Option<JoinHandle<Result<(), ServerError>>>,
    /// The parent of the data directory, unless the test owns it.
    directory: Option<Scratch>,
}

impl Node {
    pub(crate) fn start(options: &Options) -> Result<Self, ServerError> {
        let server = Server::start(options)?;
        let addresses = server.addresses().clone();
        let (stopper, shutdown) = Shutdown::on_request();
        let thread = Some(thread::spawn(|| server.wait(shutdown)));
        Ok(Self {
            addresses,
            stopper,
            thread,
            directory: None,
        })
    }

    /// Starts a single-member cluster and waits until it is ready.
    pub(crate) fn alone(directory: &Scratch) -> Self {
        let node = Self::start(&alone(directory)).unwrap();
        node.await_ready();
        node
    }

    /// Like [`Node::alone`], in a directory of its own and with a connected client.
    pub(crate) async fn with_client() -> (Self, Client) {
        let directory = Scratch::new("server");
        let mut node = Self::alone(&directory);
        node.directory = Some(directory);
        let client = node.connect().await;
        (node, client)
    }

    /// Starts all members and waits until they are ready.
    pub(crate) fn start_all(members: &[Options]) -> Vec<Self> {
        let nodes = Vec::from_iter(members.iter().map(|member| Self::start(member).unwrap()));
        nodes.iter().for_each(Self::await_ready);
        nodes
    }

    pub(crate) fn client(&self) -> SocketAddr {
        self.addresses.clients[0]
    }

    pub(crate) fn await_ready(&self) {
        // The checks run in turn, so the first election may fall between those of one request.
        eventually("the server is ready", || {
            (0..2).all(|_| get(self.client(), "/readyz").0 == 200)
        });
    }

    pub(crate) fn leads(&self) -> bool {
        let (_, metrics) = get(self.client(), "/metrics");
        metrics.contains("\nconclave_is_leader 1\n")
    }

    pub(crate) async fn connect(&self) -> Client {
        let endpoint = Channel::from_shared(format!("http://{}", self.client())).unwrap();
        Client {
            channel: endpoint.connect().await.unwrap(),
        }
    }

    /// Waits until the server exits on its own.
    pub(crate) fn ended(mut self) -> Result<(), ServerError> {
        self.thread.take().unwrap().join().unwrap()
    }

    /// Sends one stop request without waiting.
    pub(crate) fn request_stop(&self) {
        self.stopper.stop();
    }

    /// Stops the server gracefully.
    pub(crate) fn stop(mut self) -> Result<(), ServerError> {
        self.stopper.stop();
        self.thread.take().unwrap().join().unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            self.stopper.stop();
            self.stopper.stop();
            let ended = thread.join();
            if !thread::panicking() {
                ended.unwrap().unwrap();
            }
        }
    }
}

/// Options for a single-member cluster.
pub(crate) fn alone(directory: &Scratch) -> Options {
    let anywhere = || vec!["http://127.0.0.1:0".to_owned()];
    Options {
        data_dir: Some(directory.join("alone")),
        listen_client_urls: anywhere(),
        listen_peer_urls: anywhere(),
        listen_metrics_urls: anywhere(),
        // At any other host, it would first wait for former peers.
        initial_advertise_peer_urls: vec!["http://localhost:1".to_owned()],
        heartbeat_interval_ms: 20,
        election_timeout_ms: ELECTION_TIMEOUT_MS,
        io_threads: Some(2),
        ..Options::default()
    }
}

/// Options for each member of a three-member cluster.
pub(crate) fn three(directory: &Scratch) -> Vec<Options> {
    let ports = Vec::from_iter(free_ports(3).into_iter().zip(free_ports(3)));
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let initial_cluster: Vec<String> = ports
        .iter()
        .zip("abc".chars())
        .map(|((_, peer), name)| format!("{name}={}", url(*peer)))
        .collect();
    let member = |((client, peer), name): (&(u16, u16), char)| Options {
        name: name.to_string(),
        data_dir: Some(directory.join(name.to_string())),
        listen_client_urls: vec![url(*client)],
        listen_peer_urls: vec![url(*peer)],
        initial_cluster: initial_cluster.clone(),
        heartbeat_interval_ms: 50,
        election_timeout_ms: ELECTION_TIMEOUT_MS,
        // Cover both ways of serving clients: on the node's thread and on an I/O thread.
        io_threads: Some(usize::from(name == 'b')),
        ..Options::default()
    };
    ports.iter().zip("abc".chars()).map(member).collect()
}

/// Creates service clients that share one connection.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) channel: Channel,
}

impl Client {
    pub(crate) fn sessions(&self) -> SessionClient<Channel> {
        SessionClient::new(self.channel.clone())
    }

    pub(crate) fn locks(&self) -> LockClient<Channel> {
        LockClient::new(self.channel.clone())
    }

    pub(crate) fn elections(&self) -> ElectionClient<Channel> {
        ElectionClient::new(self.channel.clone())
    }

    pub(crate) fn keys(&self) -> KeysClient<Channel> {
        KeysClient::new(self.channel.clone())
    }

    pub(crate) fn queues(&self) -> QueueClient<Channel> {
        QueueClient::new(self.channel.clone())
    }

    pub(crate) fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel.clone())
    }

    /// Opens a session whose TTL outlasts the test.
    pub(crate) async fn open(&self, name: &str) -> i64 {
        let request = OpenSessionRequest {
            ttl_ms: 60_000,
            name: name.to_owned(),
            ..Default::default()
        };
        let opened = self.sessions().open(request).await;
        opened.unwrap().into_inner().session_id
    }

    /// Acquires a lock and returns its token.
    pub(crate) async fn acquire(&self, request: AcquireRequest) -> Result<u64, Status> {
        Ok(self.locks().acquire(request).await?.into_inner().token)
    }
}

/// An acquire request without a request ID.
pub(crate) fn acquire(name: &str, session_id: i64, wait_ms: Option<u64>) -> AcquireRequest {
    AcquireRequest {
        name: name.to_owned(),
        session_id,
        wait_ms,
        ..Default::default()
    }
}

/// The reason in the `ErrorInfo` of a status.
pub(crate) fn reason(status: &Status) -> String {
    status
        .get_details_error_info()
        .map(|info| info.reason)
        .unwrap_or_default()
}

/// Sends an HTTP/1 GET and returns the status and body.
pub(crate) fn get(address: SocketAddr, path: &str) -> (u16, String) {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    let response = exchange(address, request.as_bytes());
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    let status = head
        .split(' ')
        .nth(1)
        .and_then(|code| code.parse().ok())
        .unwrap_or(0);
    (status, body.to_owned())
}

/// Sends bytes, then reads until the server closes the connection or the read times out.
pub(crate) fn exchange(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(3)))
        .unwrap();
    // The server may close at any time.
    stream.write_all(bytes).ok();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).ok();
    response
}

/// Polls until the condition holds. Panics on timeout.
pub(crate) fn eventually(what: &str, holds: impl FnMut() -> bool) {
    assert!(becomes_true(TIMEOUT, holds), "{what}: not in time");
}
