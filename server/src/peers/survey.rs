//! Asks the other members for their load, since a client behind a load balancer reaches only one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use conclave_core::ids::NodeId;
use conclave_proto::{
    internal::{LoadRequest, LoadResponse, PeerMessage, peer_message::Message},
    v1::MemberLoad,
};
use prost::Message as _;
use tokio::{
    sync::{Semaphore, broadcast},
    time::{self, Instant},
};

use super::Peers;
use crate::{random, worker};

/// How long to wait for the other members. Clients wait for a second, and must still get
/// the other loads if one member is silent.
const RESPONSES_WITHIN: Duration = Duration::from_millis(500);
/// Reports in progress, and responses that nobody has read yet. It allows several surveys of a full
/// cluster at once. Further ones are dropped, which only leaves a member out of a survey.
const PENDING_MAX: usize = 64;

/// Reports this member's load, with the callers of one user or of all.
pub(crate) type Reporter = Arc<dyn Fn(Option<&str>) -> MemberLoad + Send + Sync>;

#[derive(Debug)]
pub(super) struct Survey {
    next_number: AtomicU64,
    responses: broadcast::Sender<LoadResponse>,
    reporting: Arc<Semaphore>,
}

impl Survey {
    pub(super) fn new() -> Self {
        Self {
            // A response to an earlier process must not match.
            next_number: AtomicU64::new(random::random()),
            responses: broadcast::Sender::new(PENDING_MAX),
            reporting: Arc::new(Semaphore::new(PENDING_MAX)),
        }
    }
}

impl Peers {
    /// The loads of the other members that respond in time, with the callers of one user or of all.
    pub(crate) async fn loads(&self, user: Option<String>) -> Vec<MemberLoad> {
        let number = self.survey.next_number.fetch_add(1, Ordering::Relaxed);
        let mut responses = self.survey.responses.subscribe();
        let request = message(Message::LoadRequest(LoadRequest { number, user }));
        let reachable = self.reports().into_iter().filter(|it| it.is_reachable());
        let requests = Vec::from_iter(reachable.map(|link| (link.id, request.clone())));
        let expected = requests.len() - self.send(requests).len();
        let mut loads = Vec::new();
        let deadline = Instant::now() + RESPONSES_WITHIN;
        while loads.len() < expected
            && let Ok(received) = time::timeout_at(deadline, responses.recv()).await
        {
            let own = received.ok().filter(|it| it.number == number);
            loads.extend(own.and_then(|it| MemberLoad::decode(it.load).ok()));
        }
        loads
    }

    /// Handles a message if it belongs to a survey. It does not block.
    pub(super) fn handle_survey(self: &Arc<Self>, from: NodeId, it: &PeerMessage, load: &Reporter) {
        match &it.message {
            Some(Message::LoadRequest(request)) => {
                self.report(from, request.clone(), Arc::clone(load))
            }
            Some(Message::LoadResponse(response)) => {
                // Fails if the client has gone.
                self.survey.responses.send(response.clone()).ok();
            }
            _ => {}
        }
    }

    fn report(
        self: &Arc<Self>,
        to: NodeId,
        LoadRequest { number, user }: LoadRequest,
        load: Reporter,
    ) {
        let Ok(permit) = Arc::clone(&self.survey.reporting).try_acquire_owned() else {
            return;
        };
        let peers = Arc::clone(self);
        tokio::spawn(async move {
            // Build the report on the worker thread, since this thread runs the replica.
            let report = async move { load(user.as_deref()).encode_to_vec().into() };
            let load = worker::run(report).await;
            let response = Message::LoadResponse(LoadResponse { number, load });
            peers.send(vec![(to, message(response))]);
            drop(permit);
        });
    }
}

fn message(message: Message) -> PeerMessage {
    PeerMessage {
        message: Some(message),
    }
}
