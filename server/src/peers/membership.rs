//! Both sides of the conversation with a server that has yet to become a member; see
//! [`conclave_core::cluster_formation`]. The server asks for the cluster configuration, and may
//! then send a *membership request* ([`SeatRequest`]): to be added, or to have its former member
//! removed.

use std::{sync::atomic::Ordering, time::Duration};

use conclave_core::{
    cluster_formation::{Presence, View},
    replica::Status,
    roster::Roster,
};
use conclave_proto::internal::{PeerFrame, PeerGreeting, SeatRequest, Standing};
use tokio::{
    sync::{mpsc, oneshot},
    time,
};

use super::{
    Dialler, PROTOCOL, Peers,
    accept::first_frame,
    dial::{LinkError, ask_for_configuration, greet},
    standing,
    wire::Wire,
};
use crate::{config::options::Url, net::Connection, releases};

/// A member may have to wait for a leader, and for other changes.
const GRANTED_WITHIN: Duration = Duration::from_secs(20);

/// A membership request, on its way to the part of the server that can change the members.
#[derive(Debug)]
pub(crate) struct Application {
    pub(crate) request: SeatRequest,
    pub(crate) origin: Origin,
    pub(crate) outcome: oneshot::Sender<Result<(), String>>,
}

/// Where a peer connection comes from.
#[derive(Debug)]
pub(crate) struct Origin {
    pub(crate) address: String,
    /// Whether it has a certificate from the peer CA.
    pub(crate) is_certified: bool,
}

/// What a listed server says about itself.
#[derive(Debug)]
pub(crate) struct Description {
    pub(crate) presence: Presence,
    /// Why it objects to the founding of an empty cluster, if it does.
    pub(crate) objection: Option<String>,
}

/// Asks what is at an address. A server that names no process is of a release that would grant a
/// request unchecked, if at all.
pub(crate) async fn ask(dialler: &Dialler, url: &Url) -> Result<Description, LinkError> {
    let (_, frame) = ask_for_configuration(dialler, url).await?;
    let Some(standing) = frame.standing.as_ref().filter(|it| it.process != 0) else {
        return Err(LinkError::Rejected(releases::rejection_of("that server")));
    };
    Ok(Description {
        objection: Some(standing.objection.clone()).filter(|it| !it.is_empty()),
        presence: standing::read(frame)?,
    })
}

/// Sends a request to the process that has sent `view`. It gets the password only if it needs one,
/// and nothing if it is too old to be a peer.
pub(crate) async fn request(
    dialler: &Dialler,
    url: &Url,
    view: &View,
    mut request: SeatRequest,
) -> Result<(), LinkError> {
    let (mut wire, theirs) = ask_for_configuration(dialler, url).await?;
    let standing = theirs.standing.unwrap_or_default();
    let cluster = theirs.greeting.map(|it| it.cluster_id);
    if (cluster, standing.process) != (Some(view.cluster), view.process) {
        let reason = "another process responds at its address now";
        return Err(LinkError::Rejected(reason.to_owned()));
    }
    let version = if theirs.version.is_empty() {
        // 0.1.7 names its release only in response to a greeting. This one is from no member.
        let nobody = PeerGreeting {
            cluster_id: view.cluster,
            protocol: PROTOCOL,
            ..PeerGreeting::default()
        };
        greet(dialler, url, nobody).await?.version
    } else {
        theirs.version
    };
    if releases::is_too_old(&version) {
        return Err(LinkError::Rejected(releases::rejection_of("that member")));
    }
    if !standing.needs_login {
        (request.user, request.password) = Default::default();
    }
    let frame = PeerFrame {
        seat_request: Some(request),
        ..PeerFrame::default()
    };
    wire.send(&frame).await.map_err(LinkError::Broken)?;
    let response = time::timeout(GRANTED_WITHIN, wire.next()).await;
    match response
        .or(Err(LinkError::Silent))?
        .map_err(LinkError::Broken)?
    {
        Some(response) if response.refusal.is_empty() => Ok(()),
        Some(response) => Err(LinkError::Rejected(response.refusal)),
        None => Err(LinkError::Closed),
    }
}

impl Peers {
    /// The number of voters that this member awaits before it serves clients, or 0. Even a cluster
    /// of one awaits its voter while that looks for rivals.
    pub(crate) fn voters_needed(&self) -> usize {
        let for_founding = self.voters_needed.load(Ordering::Relaxed);
        for_founding.max(usize::from(!self.has_started()))
    }

    pub(crate) fn finish_founding(&self) {
        self.voters_needed.store(0, Ordering::Relaxed);
    }

    /// Lets a member with a list serve clients and dial its peers, once it has found no rival.
    pub(crate) fn start(&self) {
        self.started.set(()).ok();
    }

    /// Whether [`Peers::start`] was called, or is not needed.
    pub(crate) fn has_started(&self) -> bool {
        self.started.initialized()
    }

    /// Resolves once it has.
    pub(crate) async fn started(&self) {
        self.started.wait().await;
    }

    /// The view of the member at an address, unless that is this process.
    pub(crate) async fn look_at(&self, url: &Url) -> Option<View> {
        let (_, frame) = ask_for_configuration(&self.dialler, url).await.ok()?;
        self.note_newer_configuration(&frame);
        match standing::read(frame).ok()? {
            Presence::Member(view) if view.process != self.greeting.boot => Some(view),
            _ => None,
        }
    }

    /// Checks that a request comes from the server at its address; see
    /// [`Presence::confirms_request_of`]. Otherwise returns why not, for that server's log.
    pub(crate) async fn confirm(&self, request: &SeatRequest) -> Result<(), String> {
        let url = Url::parse_peer("members", &request.peer_url).map_err(|it| it.to_string())?;
        let found = ask_for_configuration(&self.dialler, &url).await;
        match found.and_then(|(_, frame)| standing::read(frame)) {
            Ok(presence) if presence.confirms_request_of(request.process) => Ok(()),
            Ok(_) => Err(String::from(
                "it finds another server at this one's address; if that one has replaced this machine, stop \
                 this server for good, and otherwise correct the DNS",
            )),
            Err(error) => Err(format!(
                "it cannot reach this server at its address ({error}); check the DNS, the firewall and \
                 --listen-peer-urls"
            )),
        }
    }

    /// The members under their current names. The cluster configuration itself keeps the name of
    /// each member's first start.
    pub(crate) fn named_members(&self, status: &Status) -> Roster {
        let mut roster = self.known.borrow().membership.clone();
        for (id, name, _) in status.members.iter() {
            roster
                .seats
                .entry(*id)
                .and_modify(|member| member.name.clone_from(name));
        }
        roster
    }

    /// A member's side of the conversation. `None` if the other side ends it early, as most do.
    pub(super) async fn serve_candidate(
        &self,
        mut wire: Wire,
        origin: Origin,
        status: &Status,
        applications: &mpsc::Sender<Application>,
    ) -> Option<()> {
        let response = PeerFrame {
            greeting: Some(self.greeting),
            roster: Some(self.named_members(status).to_schema()),
            lineage: self.lineage().get().to_schema(),
            has_leader: status.leader.is_some(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            standing: Some(Standing {
                voters_needed: self.voters_needed() as u32,
                needs_login: status.auth.is_enabled() && !origin.is_certified,
                ..standing::of(self.greeting.boot, &self.list)
            }),
            ..PeerFrame::default()
        };
        wire.send(&response).await.ok()?;
        let (outcome, decided) = oneshot::channel();
        let application = Application {
            request: first_frame(&mut wire).await?.seat_request?,
            origin,
            outcome,
        };
        applications.try_send(application).ok()?;
        let decided = time::timeout(GRANTED_WITHIN, decided).await.ok()?.ok()?;
        let response = PeerFrame {
            refusal: decided.err().unwrap_or_default(),
            ..PeerFrame::default()
        };
        wire.send(&response).await.ok()
    }
}

/// Serves a connection to a server that is not running as a member. If a member has dialled it,
/// returns the cluster configuration of that member.
pub(crate) async fn serve_while_waiting(
    connection: Connection,
    describe: impl FnOnce() -> Description,
) -> Option<Roster> {
    let mut wire = Wire::new(connection.acceptor.open(connection.stream).await?);
    let first = first_frame(&mut wire).await?;
    if !first.asks_for_roster {
        return first.roster.and_then(Roster::from_schema);
    }
    let description = describe();
    let mut frame = standing::write(description.presence)?;
    frame.standing.as_mut()?.objection = description.objection.unwrap_or_default();
    wire.send(&frame).await.ok();
    None
}
