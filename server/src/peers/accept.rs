//! Serves incoming peer connections.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use async_trait::async_trait;
use conclave_core::{ids::NodeId, node::Handle};
use conclave_primitives::Coordinator;
use conclave_proto::internal::{
    FetchRequest, ForwardRefused, PayloadRequest, PeerFrame, PeerGreeting, PeerMessage,
    peer_message::Message,
    peer_server::{Peer, PeerServer},
};
use conclave_tls::Stream;
use hyper::server::conn::http2;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use prost::Message as _;
use tokio::{net::TcpStream, sync::mpsc, time};
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::{Request, Response, Status};

use super::{
    PROTOCOL, Peers,
    fetch::{Chunks, KEEPALIVE, Sender, WINDOW_BYTES},
    membership::{Application, Origin},
    payloads,
    survey::Reporter,
    wire::{self, Wire},
};
use crate::net::{
    self, Connection, ConnectionReceiver,
    acceptor::{self, Acceptor, RejectionLog},
};

/// Timeout for the greeting. Members send it immediately, so this only allows for a slow link, and
/// a silent connection does not stay open.
const GREETING_WITHIN: Duration = Duration::from_secs(2);

/// The first frame of a connection; `None` if it does not come in time.
pub(super) async fn first_frame(wire: &mut Wire) -> Option<PeerFrame> {
    time::timeout(GREETING_WITHIN, wire.next())
        .await
        .ok()?
        .ok()?
}

/// Serves peer connections forever.
pub(crate) async fn serve(
    peers: Arc<Peers>,
    handle: Handle<Coordinator>,
    sender: Arc<Sender>,
    load: Reporter,
    applications: mpsc::Sender<Application>,
    connections: ConnectionReceiver,
) {
    let service = Arc::new(PeerService {
        peers,
        handle,
        sender,
        load,
        applications,
        rejections: RejectionLog::default(),
    });
    let mut connections = std::pin::pin!(net::incoming(connections));
    while let Some(connection) = connections.next().await {
        if let Ok(Connection {
            stream, acceptor, ..
        }) = connection
        {
            tokio::spawn(Arc::clone(&service).serve_one(stream, acceptor));
        }
    }
}

struct PeerService {
    peers: Arc<Peers>,
    handle: Handle<Coordinator>,
    sender: Arc<Sender>,
    load: Reporter,
    applications: mpsc::Sender<Application>,
    rejections: RejectionLog,
}

#[async_trait]
impl Peer for PeerService {
    type FetchStream = Chunks;

    async fn fetch(&self, request: Request<FetchRequest>) -> Result<Response<Chunks>, Status> {
        let FetchRequest { greeting, at_least } = request.into_inner();
        let from = self.check(greeting).map_err(Status::failed_precondition)?;
        let link = self.peers.link(from);
        let name = link.as_ref().map_or("", |link| link.member.name.as_str());
        Ok(Response::new(self.sender.send(at_least, from, name)?))
    }

    type ReadPayloadsStream = payloads::Chunks;

    async fn read_payloads(
        &self,
        request: Request<PayloadRequest>,
    ) -> Result<Response<payloads::Chunks>, Status> {
        let request = request.into_inner();
        self.check(request.greeting)
            .map_err(Status::failed_precondition)?;
        Ok(Response::new(self.peers.payloads.send(request).await?))
    }
}

impl PeerService {
    /// Serves one connection, using either the frame protocol or HTTP/2.
    async fn serve_one(self: Arc<Self>, stream: TcpStream, acceptor: Arc<Acceptor>) {
        wire::limit_unsent(&stream);
        let address = acceptor::address(&stream);
        let Some(stream) = acceptor.open(stream).await else {
            return;
        };
        let _counted = acceptor.count(&stream);
        let origin = Origin {
            address,
            is_certified: acceptor.certifies(&stream),
        };
        match time::timeout(GREETING_WITHIN, wire::carries_frames(&stream)).await {
            Ok(Ok(true)) => self.read(Wire::new(stream), origin).await,
            Ok(Ok(false)) => self.serve_grpc(stream).await,
            // The other side has closed the connection or sent nothing.
            Ok(Err(_)) | Err(_) => {}
        }
    }

    async fn serve_grpc(self: Arc<Self>, stream: Stream) {
        let mut http = http2::Builder::new(TokioExecutor::new());
        http.timer(TokioTimer::new())
            .keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(KEEPALIVE)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(2 * WINDOW_BYTES);
        let service = TowerToHyperService::new(PeerServer::from_arc(self));
        if let Err(error) = http.serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(%error, "peer connection failed");
        }
    }

    /// Passes a peer's messages to the replica until the connection ends.
    async fn read(&self, mut wire: Wire, origin: Origin) {
        let Some(first) = first_frame(&mut wire).await else {
            return;
        };
        if first.asks_for_roster {
            let status = self.handle.status();
            self.peers
                .serve_candidate(wire, origin, &status, &self.applications)
                .await;
            return;
        }
        let (response, from) = self.greet(&first);
        // If the peer has disconnected, the next read fails.
        wire.send(&response).await.ok();
        let Some(from) = from else {
            return;
        };
        let (echo, echoes) = mpsc::channel(1);
        let deliver = |frame: PeerFrame| match frame.ping_us {
            0 => self.deliver(from, frame),
            // A dropped ping only loses one measurement.
            _ => drop(echo.try_send(frame)),
        };
        let progress = || self.handle.peer_is_sending(from);
        tokio::select! {
            ended = wire.carry_with_progress(ReceiverStream::new(echoes), deliver, progress) => {
                tracing::debug!(peer = %from, ?ended, "peer connection closed");
            }
            // The peer redials and learns of its removal from the rejection.
            () = self.peers.until(|known| known.membership.removed.contains(&from)) => {}
        }
        self.handle.peer_lost(from);
    }

    /// Returns the response to a connection's first frame, and the peer if it is accepted.
    fn greet(&self, first: &PeerFrame) -> (PeerFrame, Option<NodeId>) {
        let own = self.peers.greeting;
        let mut response = PeerFrame::default();
        let greeted = match first.greeting.filter(|it| it.cluster_id == own.cluster_id) {
            Some(theirs) => {
                self.peers.introduce(&mut response);
                // Runs before the check, so a new member rejected now is known when it redials.
                self.peers
                    .handle_greeting(&self.handle, NodeId(theirs.node), first)
            }
            None => {
                self.peers.handle_foreign_greeting(first);
                Ok(())
            }
        };
        let greeted = greeted.inspect_err(|reason| self.log_rejection(reason));
        let checked = greeted.and_then(|()| self.check(first.greeting));
        response.greeting = checked.is_ok().then_some(own);
        response.refusal = checked.clone().err().unwrap_or_default();
        (response, checked.ok())
    }

    fn deliver(&self, from: NodeId, frame: PeerFrame) {
        // An empty frame is a keepalive.
        if frame.messages.is_empty() {
            return;
        }
        if let Some(link) = self.peers.known.borrow().links.get(&from) {
            let counters = link.outbox.counters();
            let count = frame.messages.len() as u64;
            let bytes = frame.encoded_len() as u64;
            counters.received.fetch_add(count, Ordering::Relaxed);
            counters.received_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        for message in &frame.messages {
            self.peers.handle_survey(from, message, &self.load);
        }
        if !self.peers.rejects_commands.load(Ordering::Relaxed) {
            return self.handle.peer(from, frame.messages);
        }
        let (messages, rejections) = without_commands(frame.messages);
        self.handle.peer(from, messages);
        let rejections = rejections.into_iter().map(|rejection| (from, rejection));
        // A rejection that cannot be sent is treated as a lost message.
        self.peers.send(rejections.collect());
    }

    /// Identifies the sender of a greeting, or logs and returns why it is rejected.
    fn check(&self, greeting: Option<PeerGreeting>) -> Result<NodeId, String> {
        self.identify(greeting)
            .inspect_err(|reason| self.log_rejection(reason))
    }

    fn identify(&self, greeting: Option<PeerGreeting>) -> Result<NodeId, String> {
        let own = &self.peers.greeting;
        let Some(theirs) = greeting else {
            return Err("the connection must start with a greeting".to_owned());
        };
        let node = NodeId(theirs.node);
        let mismatch = if theirs.protocol != own.protocol {
            format!(
                "member {node} uses peer protocol version {}, not {PROTOCOL}",
                theirs.protocol
            )
        } else if theirs.cluster_id != own.cluster_id {
            let other_cause = if self.peers.list.is_empty() {
                ", or --initial-cluster or --initial-cluster-token differ"
            } else {
                ""
            };
            format!(
                "member {node} belongs to cluster {:x}, but this member belongs to {:x}: one of \
                 them was started with --force-new-cluster or restored without the other{other_cause}",
                theirs.cluster_id, own.cluster_id
            )
        } else if theirs.node == own.node {
            format!("member {node} dialed itself, or another process uses its ID")
        } else if self.peers.known.borrow().membership.removed.contains(&node) {
            format!("member {node} was removed from the cluster")
        } else if self.peers.link(node).is_none() {
            format!("member {node} is not in this cluster, or not yet known to this member")
        } else {
            return self.peers.check_directory(&theirs).map(|()| node);
        };
        Err(mismatch)
    }

    fn log_rejection(&self, reason: &str) {
        if self.rejections.is_new(reason.to_owned(), Instant::now()) {
            tracing::warn!(reason, "rejected a peer");
        }
    }
}

/// Separates forwarded commands from other messages and builds rejections for them. Delivery is at
/// most once, so none of these commands has been proposed.
fn without_commands(messages: Vec<PeerMessage>) -> (Vec<PeerMessage>, Vec<PeerMessage>) {
    let mut others = Vec::new();
    let mut rejections = Vec::new();
    for message in messages {
        let Some(Message::Forward(forward)) = message.message else {
            others.push(message);
            continue;
        };
        let origins = forward.commands.into_iter().filter_map(|it| it.origin);
        let rejection = ForwardRefused {
            boot: forward.boot,
            numbers: origins.map(|origin| origin.number).collect(),
        };
        let message = Some(Message::ForwardRefused(rejection));
        rejections.push(PeerMessage { message });
    }
    (others, rejections)
}

#[cfg(test)]
mod tests {
    use conclave_proto::internal::{Command, Forward, Origin};

    use super::*;

    #[test]
    fn forwarded_commands_are_rejected_and_other_messages_pass() {
        let message = |message| PeerMessage {
            message: Some(message),
        };
        let command = |number| Command {
            origin: Some(Origin {
                number,
                ..Origin::default()
            }),
            ..Command::default()
        };
        let forward = message(Message::Forward(Forward {
            boot: 7,
            commands: vec![command(3), Command::default(), command(5)],
            ..Forward::default()
        }));
        let raft = || message(Message::Raft(vec![1].into()));
        let rejection = message(Message::ForwardRefused(ForwardRefused {
            boot: 7,
            numbers: vec![3, 5],
        }));
        assert_eq!(
            without_commands(vec![raft(), forward, raft()]),
            (vec![raft(), raft()], vec![rejection])
        );
    }
}
