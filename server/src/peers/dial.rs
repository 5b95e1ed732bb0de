//! Maintains an outgoing connection to each peer.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use conclave_core::{ids::NodeId, log::Recovered, node::Handle, roster::Roster};
use conclave_primitives::Coordinator;
use conclave_proto::internal::{PeerFrame, PeerGreeting};
use conclave_tls::explain;
use tokio::time::{self, Instant, MissedTickBehavior};
use tokio_stream::{StreamExt as _, wrappers::IntervalStream};

use super::{
    Link, Peers,
    dialler::{CONNECT_WITHIN, Dialler},
    greeting,
    outbox::Frames,
    wire::Wire,
};
use crate::{
    config::{
        options::{Member, Url},
        tls::FRAMES,
    },
    random::random,
    releases,
};

/// Initial reconnect backoff. Short, because a refused redial shows that a leader has died.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// Maximum reconnect backoff, and so about how long a restarted member waits to hear from its
/// peers. A shorter one would only dial an absent member more often.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Interval between round-trip time measurements. It matches the keepalive interval, so pings add
/// little traffic.
const PING_EVERY: Duration = Duration::from_secs(1);

/// Maintains a link to every current and future peer.
pub(super) async fn keep_links(peers: Arc<Peers>, handle: Handle<Coordinator>) {
    // Dial only once this member has started. A learner would otherwise serve its clients through a
    // leader that may have a rival.
    peers.started().await;
    let mut dialled = BTreeSet::new();
    loop {
        let members: BTreeSet<_> = peers.known.borrow().links.keys().copied().collect();
        for peer in members.difference(&dialled) {
            tokio::spawn(keep_link(Arc::clone(&peers), *peer, handle.clone()));
        }
        dialled = members;
        peers.until(|known| known.links.keys().ne(&dialled)).await;
    }
}

/// Reconnects to one peer until it is removed.
async fn keep_link(peers: Arc<Peers>, peer: NodeId, handle: Handle<Coordinator>) {
    let mut reported = Reported::Nothing;
    let mut pause = PAUSE_MIN;
    while let Some(link) = peers.link(peer) {
        let mut log = LinkLog {
            link: &link,
            reported,
        };
        let began = Instant::now();
        let is_elsewhere = |now: &Link| now.member.peer_url != link.member.peer_url;
        let connection = async {
            let (wire, frames) = connect(&link, &peers, &handle).await?;
            log.connected();
            carry(&link, wire, frames).await.map_err(LinkError::Broken)
        };
        let failure = tokio::select! {
            ended = connection => Some(ended.err().unwrap_or(LinkError::Closed)),
            () = peers.until(|known| known.links.get(&peer).is_none_or(is_elsewhere)) => None,
        };
        failure.iter().for_each(|failure| log.failed(failure));
        reported = log.reported;
        link.outbox.close();
        handle.peer_lost(peer);
        // Repeated for a while, since a late message from the dead leader cancels the hint.
        if pause < PAUSE_MAX && failure.is_some_and(|it| it.finds_no_process()) {
            handle.peer_died(peer);
        }
        pause = if began.elapsed() > PAUSE_MAX {
            PAUSE_MIN
        } else {
            (pause * 2).clamp(PAUSE_MIN, PAUSE_MAX)
        };
        time::sleep(pause).await;
    }
}

/// Sends frames and pings until the connection ends.
async fn carry(link: &Link, wire: Wire, frames: Frames) -> io::Result<()> {
    let began = Instant::now();
    link.outbox.counters().note_response();
    let mut every = time::interval(PING_EVERY);
    every.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let pings = IntervalStream::new(every).map(|_| PeerFrame {
        ping_us: began.elapsed().as_micros() as u64,
        ..PeerFrame::default()
    });
    let on_frame = |frame: PeerFrame| {
        if frame.ping_us != 0 {
            let took = began
                .elapsed()
                .saturating_sub(Duration::from_micros(frame.ping_us));
            link.outbox.counters().round_trips.observe(took);
            link.outbox.counters().note_response();
        }
    };
    wire.carry(frames.merge(pings), on_frame).await
}

/// Dials and exchanges greetings. Returns the connection and the frames to send on it.
async fn connect(
    link: &Link,
    peers: &Peers,
    handle: &Handle<Coordinator>,
) -> Result<(Wire, Frames), LinkError> {
    let mut wire = dial(&peers.dialler, &link.member.peer_url).await?;
    let mut frames = link.outbox.open(peers.greeting);
    let mut first = frames.next().await.ok_or(LinkError::Closed)?;
    first.dialled = link.member.id.0;
    first.has_leader = handle.status().leader.is_some();
    peers.introduce(&mut first);
    let response = exchange(&mut wire, &first).await?;
    if let Some(theirs) = response.greeting
        && (theirs.node != first.dialled || theirs.cluster_id != peers.greeting.cluster_id)
    {
        return Err(LinkError::Rejected(format!(
            "the address belongs to member {:x} of cluster {:x}",
            theirs.node, theirs.cluster_id
        )));
    }
    let greeted = peers.handle_greeting(handle, link.member.id, &response);
    greeted.map_err(LinkError::Rejected)?;
    let own = peers.greeting.node;
    match response.greeting {
        Some(theirs) => {
            peers.boots().insert(link.member.id, theirs.boot);
            Ok((wire, frames))
        }
        // Not a misconfiguration; the server reports its own removal.
        None if response.roster.iter().any(|it| it.removed.contains(&own)) => {
            Err(LinkError::Closed)
        }
        None => Err(LinkError::Rejected(response.refusal)),
    }
}

/// Whether the peer at this address accepts the member with this log, and is too old for it. The
/// greeting is all that it gets, so it changes nothing.
pub(crate) async fn runs_old_release(dialler: &Dialler, url: &Url, log: &Recovered) -> bool {
    let response = greet(dialler, url, greeting(log, random())).await;
    response.is_ok_and(|it| it.greeting.is_some() && releases::is_too_old(&it.version))
}

/// Returns the response to a greeting. A member of the same cluster names its release in that, even
/// if it rejects the sender.
pub(super) async fn greet(
    dialler: &Dialler,
    url: &Url,
    greeting: PeerGreeting,
) -> Result<PeerFrame, LinkError> {
    let first = PeerFrame {
        greeting: Some(greeting),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..PeerFrame::default()
    };
    exchange(&mut dial(dialler, url).await?, &first).await
}

/// Queries a member for its cluster ID and cluster configuration.
pub(crate) async fn request_membership(
    dialler: &Dialler,
    url: &Url,
) -> Result<(u64, Roster), LinkError> {
    let (_, response) = ask_for_configuration(dialler, url).await?;
    let cluster = response.greeting.map(|greeting| greeting.cluster_id);
    cluster
        .zip(response.roster.and_then(Roster::from_schema))
        .ok_or_else(|| LinkError::Rejected("it belongs to no cluster".to_owned()))
}

/// Returns the connection, and the response.
pub(super) async fn ask_for_configuration(
    dialler: &Dialler,
    url: &Url,
) -> Result<(Wire, PeerFrame), LinkError> {
    let request = PeerFrame {
        asks_for_roster: true,
        ..PeerFrame::default()
    };
    let mut wire = dial(dialler, url).await?;
    let response = exchange(&mut wire, &request).await?;
    Ok((wire, response))
}

async fn dial(dialler: &Dialler, url: &Url) -> Result<Wire, LinkError> {
    let stream = dialler.dial(url, FRAMES).await;
    stream.map(Wire::new).map_err(LinkError::in_dialling)
}

/// Sends a connection's first frame and waits for the peer's.
async fn exchange(wire: &mut Wire, first: &PeerFrame) -> Result<PeerFrame, LinkError> {
    let response = async {
        wire.send(first).await.map_err(LinkError::Broken)?;
        let response = wire.next().await.map_err(LinkError::in_greeting)?;
        response.ok_or(LinkError::Closed)
    };
    let response = time::timeout(CONNECT_WITHIN, response).await;
    response.unwrap_or(Err(LinkError::Silent))
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("unreachable: {0}")]
    Unreachable(io::Error),
    #[error("timed out waiting for a response")]
    Silent,
    #[error("connection closed by the peer")]
    Closed,
    #[error("connection failed: {0}")]
    Broken(io::Error),
    /// Retries cannot succeed until the configuration changes.
    #[error("{0}")]
    Rejected(String),
}

impl LinkError {
    /// Whether the peer's host responded that nothing listens at its address.
    fn finds_no_process(&self) -> bool {
        matches!(self, Self::Unreachable(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// A rejected certificate stays rejected until it is replaced.
    fn in_dialling(error: io::Error) -> Self {
        match explain(&error) {
            Some(reason) => Self::Rejected(reason),
            None => Self::Unreachable(error),
        }
    }

    /// A malformed greeting means that another service listens there, so retries will not help.
    fn in_greeting(error: io::Error) -> Self {
        match (explain(&error), error.kind()) {
            (Some(reason), _) => Self::Rejected(reason),
            (None, io::ErrorKind::InvalidData) => {
                let reason = "the remote endpoint is not a cluster member; check that this is its \
                    peer port, and compare the TLS settings of both";
                Self::Rejected(reason.to_owned())
            }
            _ => Self::Broken(error),
        }
    }
}

/// Logs a link's state changes rather than every attempt.
struct LinkLog<'a> {
    link: &'a Link,
    reported: Reported,
}

#[derive(PartialEq)]
enum Reported {
    Nothing,
    Connected,
    Down,
    Rejected(String),
}

impl LinkLog<'_> {
    fn connected(&mut self) {
        if self.reported != Reported::Connected {
            let Member { name, peer_url, .. } = &self.link.member;
            tracing::info!(peer = name, address = %peer_url, "connected to a peer");
            self.reported = Reported::Connected;
        }
    }

    fn failed(&mut self, error: &LinkError) {
        let now = match error {
            LinkError::Rejected(reason) => Reported::Rejected(reason.clone()),
            _ => Reported::Down,
        };
        if now == self.reported {
            return;
        }
        let Member {
            name: peer,
            peer_url: address,
            ..
        } = &self.link.member;
        match error {
            LinkError::Rejected(reason) => tracing::error!(
                peer, %address, reason,
                "a peer rejected this member; retrying until the cause is fixed"
            ),
            _ if self.reported == Reported::Nothing => {
                tracing::info!(peer, %address, %error, "a peer is not reachable yet");
            }
            _ => tracing::warn!(peer, %address, %error, "lost the connection to a peer"),
        }
        self.reported = now;
    }
}
