//! A membership in slots. It has a session of its own, so closing that ends the membership and
//! frees every slot, even if the client has not heard of it or of the Join's outcome. Its calls may
//! outlast a lost session.

use std::{collections::BTreeMap, mem, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use conclave_proto::v1::{self, Grant, JoinSlotsRequest, LeaveSlotsRequest};
use futures_util::FutureExt as _;
use tokio::{
    sync::{Mutex, Semaphore, mpsc},
    task::JoinSet,
    time::{sleep, timeout},
};
use tracing::Instrument as _;

use super::{
    Slot, Slots,
    call::{self, Work},
};
use crate::{
    error::{Error, incomplete},
    outage::{REJECTED_PAUSE, TOKEN_PAUSE},
    primitives::{contention::Held, election::Leadership},
    session::{
        Session, credentials::nonce, grants::Grants, idempotent::execute_now,
        renewals::Renewable as _,
    },
    transport::{ATTEMPT_TIMEOUT, impl_with_header, multiplexer::named_calls},
};

named_calls! {
    "Slots/Join": JoinSlotsRequest => JoinSlotsResponse,
    "Slots/Leave": LeaveSlotsRequest => LeaveSlotsResponse,
}

impl_with_header! {
    Native, v1: JoinSlotsResponse,
    LeaveSlotsResponse,
}

/// Resignations share a stream with renewals, which must not queue behind thousands of them.
const RESIGNATIONS_MAX: usize = 64;
/// How long a member that has stopped waits for its last resignations, and then for its session to
/// close. The session expires otherwise.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Dropping it drops all work, and closes the session in the background.
pub(super) struct Member {
    session: Session,
    name: String,
    owner: String,
    work: Work,
    grace: Duration,
    granted: mpsc::UnboundedReceiver<Grant>,
    turns: BTreeMap<u32, Arc<Mutex<()>>>,
    calls: JoinSet<Slot>,
    resignations: JoinSet<Result<(), Error>>,
    room_to_resign: Arc<Semaphore>,
    is_closed: bool,
}

impl Member {
    /// Starts listening for slots, since the first may arrive before the response to the Join.
    pub(super) fn new(slots: &Slots, session: Session, work: Work) -> Member {
        let owner = format!("{:016x}", nonce());
        let core = session.core();
        Member {
            name: core.namespace.name(&slots.name),
            granted: core.with_grants(|grants| grants.slots_of(owner.clone())),
            session,
            owner,
            work,
            grace: slots.grace,
            turns: BTreeMap::new(),
            calls: JoinSet::new(),
            resignations: JoinSet::new(),
            room_to_resign: Arc::new(Semaphore::new(RESIGNATIONS_MAX)),
            is_closed: false,
        }
    }

    /// Continues in a new session. The cluster may keep the lost one after an outage, and then
    /// takes the next Join for a crash. So that is closed, but no sooner than it could expire, since
    /// its work may still be stopping.
    pub(super) fn replace_session(&mut self, session: Session) {
        let owner = self.owner.clone();
        self.granted = session.core().with_grants(|grants| grants.slots_of(owner));
        let lost = mem::replace(&mut self.session, session);
        tokio::spawn(async move {
            // More than the 15% of the TTL that are left when a client gives up.
            sleep(lost.ttl() / 6).await;
            timeout(LEAVE_TIMEOUT, lost.close()).await.ok();
        });
    }

    /// Joins, and serves slots until the session is lost or the cluster refuses a request.
    pub(super) async fn serve(&mut self, count: u32, value: &Bytes) -> Error {
        while let Err(error) = self.join(count, value).await {
            let pause = match &error {
                error if error.is_no_space() => REJECTED_PAUSE,
                error if self.is_late_token(error) => TOKEN_PAUSE,
                _ => return error,
            };
            tracing::warn!(%error, slots = self.name, "joining again after a pause");
            sleep(pause).await;
        }
        loop {
            tokio::select! {
                reason = self.session.lost() => return Error::SessionLost(reason),
                Some(grant) = self.granted.recv() => match self.slot(grant) {
                    Some(slot) => self.start(slot),
                    None => return incomplete("the index of a slot"),
                },
                Some(Ok(slot)) = self.calls.join_next() => self.resign(slot),
                Some(resigned) = self.resignations.join_next() => match resigned {
                    Ok(Ok(()) | Err(Error::NotHolder { .. })) | Err(_) => {}
                    // The slot may be from an earlier session.
                    Ok(Err(Error::SessionLost(_))) => {}
                    // The resignation continues in the background.
                    Ok(Err(error)) if self.is_late_token(&error) => {}
                    // Nobody would serve this slot for as long as the session lives.
                    Ok(Err(error)) => return error,
                },
            }
        }
    }

    fn is_late_token(&self, error: &Error) -> bool {
        self.session.core().transport().is_late_token(error)
    }

    async fn join(&self, count: u32, value: &Bytes) -> Result<(), Error> {
        let core = self.session.core();
        core.transport().allow_write()?;
        let attempt = |number| {
            let request = JoinSlotsRequest {
                name: self.name.clone(),
                session_id: core.id(),
                owner: self.owner.clone(),
                number: Some(number),
                count,
                value: value.clone(),
            };
            core.transport().call(ATTEMPT_TIMEOUT, request)
        };
        execute_now(core, attempt).await.map(drop)
    }

    fn slot(&self, grant: Grant) -> Option<Slot> {
        let index = grant.lock.rsplit_once('/')?.1.parse().ok()?;
        let leadership = Arc::new(Leadership::new(Held::slot(self.session.clone(), grant)));
        Some(Slot { index, leadership })
    }

    fn start(&mut self, slot: Slot) {
        let turn = Arc::clone(self.turns.entry(slot.index).or_default());
        let call = call::run(Arc::clone(&self.work), slot, turn, self.grace);
        self.calls.spawn(call.in_current_span());
    }

    fn resign(&mut self, slot: Slot) {
        let room = Arc::clone(&self.room_to_resign);
        self.resignations.spawn(async move {
            let _room = room.acquire().await;
            slot.leadership.hand_over().await
        });
    }

    /// Asks all work to end, resigns each slot as it does, and closes the session.
    pub(super) async fn leave(mut self) {
        self.session.core().with_grants(Grants::step_down_all);
        let mut drain = pin!(self.drain().fuse());
        // Until then, the cluster would grant a resigned slot to this member again.
        let mut is_draining = false;
        while !self.calls.is_empty() {
            tokio::select! {
                biased;
                drained = &mut drain => is_draining = drained.is_ok(),
                Some(grant) = self.granted.recv(), if is_draining => {
                    if let Some(slot) = self.slot(grant) {
                        self.resign(slot);
                    }
                }
                Some(ended) = self.calls.join_next() => {
                    if let Ok(slot) = ended {
                        self.resign(slot);
                    }
                }
            }
        }
        let resigned = async { while self.resignations.join_next().await.is_some() {} };
        timeout(LEAVE_TIMEOUT, resigned).await.ok();
        let closed = timeout(LEAVE_TIMEOUT, self.session.clone().close()).await;
        self.is_closed = closed.is_ok();
    }

    /// Tells the cluster to grant no more slots.
    fn drain(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        let core = Arc::clone(self.session.core());
        let name = self.name.clone();
        let owner = self.owner.clone();
        async move {
            let attempt = |number| {
                let request = LeaveSlotsRequest {
                    name: name.clone(),
                    session_id: core.id(),
                    owner: owner.clone(),
                    number: Some(number),
                    drain: true,
                };
                core.transport().call(ATTEMPT_TIMEOUT, request)
            };
            execute_now(&core, attempt).await.map(drop)
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if self.is_closed {
            return;
        }
        let session = self.session.clone();
        let runtime = session.core().transport().runtime().clone();
        let mut calls = mem::take(&mut self.calls);
        if !calls.is_empty() {
            // Work that blocks its thread cannot be dropped, and keeps its slot until it ends.
            session.core().with_grants(Grants::step_down_all);
            runtime.spawn(self.drain());
            calls.abort_all();
        }
        runtime.spawn(async move {
            calls.shutdown().await;
            if let Err(error) = session.close().await {
                tracing::debug!(%error, "failed to close the session; it will expire");
            }
        });
    }
}
