//! The lease workload: grants with client-chosen and generated IDs, renewals, revocations, TTL
//! queries and attached keys. A client keeps some leases alive and lets others expire.

use bytes::Bytes;
use conclave_client::requests::Outcome;
use conclave_core::{
    ids::{Attachment, SessionId},
    replica::{Answer, AnswerBody, Query},
};
use conclave_primitives::Coordinator;
use conclave_proto::internal::{
    Compare, GrantLease, Operation as TxnOperation, Put, RevokeLease, Txn, command,
    compare::{Result as Relation, Target},
    operation::Operation as Kind,
};

use crate::{
    checkers::leases::Call,
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::{FinalRejection, Pending, outcome},
        tally::Operation as Counted,
        workloads::pace::{Pace, Paced},
    },
};

/// The number of client-chosen IDs; small, so that they are reused.
const CHOSEN: u64 = 6;
/// The maximum number of leases per client.
const LEASES_MAX: usize = 3;
/// The longest TTL that clients request. The server raises short ones to its minimum.
const TTL_MS_MAX: u64 = 4_000;

#[derive(Debug)]
pub(crate) struct LeaseClient {
    pace: Pace<InFlight>,
    /// The leases that may still be alive.
    leases: Vec<i64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum InFlight {
    Grant { chosen: bool },
    Of(Call),
    Bind(Counted),
    KeysOf(i64),
}

impl LeaseClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            leases: Vec::new(),
        }
    }

    fn grant(&mut self, context: &mut SimContext) {
        let chosen = context.rng.chance(600_000);
        let session_id = if chosen {
            context.rng.between(1, CHOSEN).cast_signed()
        } else {
            0
        };
        let ttl_ms = context.rng.below(TTL_MS_MAX);
        let grant = command::Body::GrantLease(GrantLease { session_id, ttl_ms });
        let in_flight = InFlight::Grant { chosen };
        self.call(CallBody::Command(grant), in_flight, context);
    }

    fn send_lease_call(&mut self, call: Call, context: &mut SimContext) {
        if let Call::Renew(id) | Call::Bind(id) = call {
            let to_another = self.pace.link.node != context.leader.node;
            context.checks.leases.renewing(id, to_another);
        }
        let body = match call {
            Call::Renew(id) => CallBody::Renew(Attachment::present(SessionId(id))),
            Call::Bind(id) => {
                let put = command::Body::Put(self.put(id, context));
                CallBody::CommandOf(SessionId(id), put)
            }
            Call::TimeLeft(id) => CallBody::TimeLeft(SessionId(id)),
            Call::Revoke(session_id) => {
                let revoke = RevokeLease { session_id };
                CallBody::Command(command::Body::RevokeLease(revoke))
            }
        };
        self.call(body, InFlight::Of(call), context);
    }

    fn call(&mut self, body: CallBody, in_flight: InFlight, context: &mut SimContext) {
        let about = match in_flight {
            InFlight::Grant { .. } => CallInfo::Grant,
            InFlight::Of(call) => CallInfo::Lease(call),
            InFlight::Bind(_) | InFlight::KeysOf(_) => CallInfo::Other,
        };
        self.pace.call(body, about, in_flight, context);
    }

    /// A random key, which may be one that the key-value workload also writes.
    fn key(context: &mut SimContext) -> Bytes {
        let number = context.rng.below(12);
        if context.rng.chance(500_000) {
            format!("kv/{number:02}").into()
        } else {
            format!("kv/bound/{number:02}").into()
        }
    }

    fn put(&mut self, lease: i64, context: &mut SimContext) -> Put {
        let value = self.pace.fresh_value();
        Put {
            key: Self::key(context),
            value: value.to_string().into(),
            lease,
            ..Put::default()
        }
    }

    /// Attaches a key to a lease, or detaches it if it is already attached to that lease.
    fn txn(&mut self, id: i64, context: &mut SimContext) -> Txn {
        let bound = self.put(id, context);
        let free = Put {
            lease: 0,
            ..bound.clone()
        };
        let operation = |put| TxnOperation {
            operation: Some(Kind::Put(put)),
        };
        let compare = Compare {
            key: bound.key.clone(),
            result: Relation::NotEqual.into(),
            target: Some(Target::Lease(id)),
            ..Compare::default()
        };
        Txn {
            compares: vec![compare],
            success: vec![operation(bound)],
            failure: vec![operation(free)],
        }
    }

    fn handle_response(
        &mut self,
        in_flight: InFlight,
        pending: Pending,
        response: &Answer<Coordinator>,
        context: &mut SimContext,
    ) {
        let checker = &context.checks.serializable;
        let verdict = match (in_flight, &response.body) {
            // These responses carry the member's local revision, which may be stale.
            (InFlight::Of(Call::Renew(_) | Call::TimeLeft(_)), _) => Ok(()),
            (InFlight::KeysOf(id), AnswerBody::Keys(keys)) => checker
                .in_real_time(pending.newest, response.revision)
                .and_then(|()| checker.bound(SessionId(id), response.revision, keys)),
            _ => checker.in_real_time(pending.newest, response.revision),
        };
        context.checks.note(verdict);
        match (in_flight, &response.body) {
            (InFlight::Grant { chosen }, AnswerBody::SessionOpened { session, .. }) => {
                self.leases.push(session.0);
                context.did(if chosen {
                    Counted::LeaseChosen
                } else {
                    Counted::LeaseMade
                });
            }
            (InFlight::Grant { .. }, _) => context.did(Counted::LeaseExists),
            (InFlight::Of(Call::Renew(_)), _) => context.did(Counted::LeaseRenewed),
            (InFlight::Of(Call::Bind(_)), AnswerBody::Operation(Err(_))) => {
                context.did(Counted::BoundTooLate);
            }
            (InFlight::Of(Call::Bind(_)), _) => context.did(Counted::KeyBoundAndRenewed),
            (InFlight::Of(Call::TimeLeft(_)), _) => context.did(Counted::TimeLeft),
            (InFlight::Of(Call::Revoke(id)), _) => {
                self.forget(id);
                context.did(Counted::LeaseRevoked);
            }
            (InFlight::Bind(_), AnswerBody::Txn(Err(_)) | AnswerBody::Operation(Err(_))) => {
                context.did(Counted::BoundTooLate);
            }
            (InFlight::Bind(counted), _) => context.did(counted),
            (InFlight::KeysOf(_), _) => context.did(Counted::KeysOfLease),
        }
    }

    fn forget(&mut self, id: i64) {
        self.leases.retain(|known| *known != id);
    }
}

impl Paced for LeaseClient {
    type Call = InFlight;

    fn pace(&mut self) -> &mut Pace<Self::Call> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        if !self.leases.is_empty() && context.rng.chance(10_000) {
            // Abandons a lease, which will expire.
            let gone = context.rng.index(self.leases.len());
            self.leases.swap_remove(gone);
        }
        let grants_another = self.leases.len() < LEASES_MAX && context.rng.chance(300_000);
        if self.leases.is_empty() || grants_another {
            return self.grant(context);
        }
        let id = self.leases[context.rng.index(self.leases.len())];
        match context.rng.below(100) {
            0..30 => self.send_lease_call(Call::Renew(id), context),
            30..45 => self.send_lease_call(Call::Bind(id), context),
            45..60 => self.send_lease_call(Call::TimeLeft(id), context),
            60..66 => self.send_lease_call(Call::Revoke(id), context),
            66..84 => {
                let put = command::Body::Put(self.put(id, context));
                self.call(
                    CallBody::Command(put),
                    InFlight::Bind(Counted::KeyBound),
                    context,
                );
            }
            84..92 => {
                let txn = command::Body::Txn(self.txn(id, context));
                let in_flight = InFlight::Bind(Counted::BoundInTxn);
                self.call(CallBody::Command(txn), in_flight, context);
            }
            _ => {
                let query = Query::KeysOf(SessionId(id));
                self.call(CallBody::Read(query), InFlight::KeysOf(id), context);
            }
        }
    }

    fn ended(
        &mut self,
        in_flight: InFlight,
        pending: Pending,
        reply: Reply,
        context: &mut SimContext,
    ) {
        let (outcome, hint) = outcome(reply);
        match outcome {
            Outcome::Answered(response) => {
                self.handle_response(in_flight, pending, &response, context)
            }
            // The lease has ended.
            Outcome::Refused(FinalRejection::Rejected(_)) => {
                if let InFlight::Of(
                    Call::Renew(id) | Call::Bind(id) | Call::TimeLeft(id) | Call::Revoke(id),
                )
                | InFlight::KeysOf(id) = in_flight
                {
                    self.forget(id);
                }
                context.did(Counted::LeaseOver);
            }
            _ => {
                context.did(Counted::Unknown);
                self.pace.not_served(hint, context);
            }
        }
        self.pace.link.served(context);
        let idle_us = context.rng.skewed(60_000);
        self.pace.idle(idle_us, context);
    }
}
