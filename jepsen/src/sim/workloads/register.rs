//! The register workload: reads and writes plain keys for the linearizability checker.
//!
//! Each key is used for only a few seconds, so that it has few operations with an unknown outcome.

use bytes::Bytes;
use conclave_client::requests::Outcome;
use conclave_core::{
    keyspace::{
        Filter, KeyRange,
        txn::{OperationReply, TxnReply},
    },
    replica::{Answer, AnswerBody, Query},
};
use conclave_proto::internal::{
    Compare, DeleteRange, Operation as TxnOperation, Put, Range, Txn, command,
    compare::{Result as Relation, Target},
    operation::Operation as Kind,
};

use crate::{
    checkers::linearizable::{ABSENT, Action, Operation},
    sim::{
        checks::{register_key, register_value},
        context::{CallBody, CallInfo, Reply, SimContext},
        link::{CallOutcome, Pending, outcome},
        tally::Operation as Counted,
        workloads::pace::{Pace, Paced},
    },
};

/// How long a key is in use.
const KEY_US: u64 = 4_000_000;

#[derive(Debug)]
pub(crate) struct RegisterClient {
    pace: Pace<(u64, Action)>,
    /// The client's register. Several clients share one.
    register: u64,
    /// The key and value last seen.
    seen: (u64, u64),
}

impl RegisterClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            register: actor as u64 % context.settings.registers,
            seen: (0, ABSENT),
        }
    }
}

impl Paced for RegisterClient {
    /// A key and the operation on it.
    type Call = (u64, Action);

    fn pace(&mut self) -> &mut Pace<Self::Call> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let key = self.register * 1_000_000 + context.now_us / KEY_US;
        if self.seen.0 != key {
            self.seen = (key, ABSENT);
        }
        let (body, action) = match context.rng.below(100) {
            0..45 => (read(key), Action::Read(ABSENT)),
            45..65 => {
                let new = self.pace.fresh_value();
                (write(key, new), Action::Write(new))
            }
            65..70 => {
                let new = self.pace.fresh_value();
                let put = command::Body::Put(put_of(key, new));
                (CallBody::Command(put), Action::Write(new))
            }
            70..75 => {
                let alone = context.rng.chance(500_000);
                (delete(key, alone), Action::Write(ABSENT))
            }
            _ => {
                let (old, new) = (self.seen.1, self.pace.fresh_value());
                (swap(key, old, new), Action::Swap { old, new })
            }
        };
        self.pace
            .call(body, CallInfo::Other, (key, action), context);
    }

    fn ended(
        &mut self,
        (key, action): (u64, Action),
        pending: Pending,
        reply: Reply,
        context: &mut SimContext,
    ) {
        let (outcome, hint) = outcome(reply);
        judge(&outcome, pending, context);
        let returned = |action| {
            Some(Operation {
                called_us: pending.sent_us,
                returned_us: Some(context.now_us),
                action,
            })
        };
        let operation = match (action, outcome) {
            (
                Action::Read(_),
                Outcome::Answered(Answer {
                    body: AnswerBody::Range(Ok(piece)),
                    ..
                }),
            ) => {
                let value = piece
                    .records
                    .first()
                    .map_or(ABSENT, |record| register_value(&record.value));
                returned(Action::Read(value))
            }
            (
                Action::Write(_),
                Outcome::Answered(Answer {
                    body: AnswerBody::Txn(Ok(_)) | AnswerBody::Operation(Ok(_)),
                    ..
                }),
            ) => returned(action),
            (
                Action::Swap { .. },
                Outcome::Answered(Answer {
                    body: AnswerBody::Txn(Ok(reply)),
                    ..
                }),
            ) => returned(found_instead(&reply).map_or(action, Action::Read)),
            (Action::Write(_) | Action::Swap { .. }, Outcome::Unknown) => Some(Operation {
                called_us: pending.sent_us,
                returned_us: None,
                action,
            }),
            _ => None,
        };
        let Some(operation) = operation else {
            return self.pace.failed(hint, context);
        };
        context.checks.linearizable.record(key, operation);
        if operation.returned_us.is_none() {
            return self.pace.failed(hint, context);
        }
        self.seen = match operation.action {
            Action::Read(value) | Action::Write(value) => (key, value),
            Action::Swap { new, .. } => (key, new),
        };
        context.did(counted(action, operation.action));
        self.pace.link.served(context);
        let idle_us = context.rng.skewed(20_000);
        self.pace.idle(idle_us, context);
    }
}

fn counted(requested: Action, done: Action) -> Counted {
    match (requested, done) {
        (Action::Swap { .. }, Action::Read(_)) => Counted::SwapMissed,
        (_, Action::Read(_)) => Counted::Get,
        (_, Action::Write(ABSENT)) => Counted::Delete,
        (_, Action::Write(_)) => Counted::Put,
        (_, Action::Swap { .. }) => Counted::Swapped,
    }
}

/// Checks that a response is not older than its call.
fn judge(outcome: &CallOutcome, pending: Pending, context: &mut SimContext) {
    if let Outcome::Answered(response) = outcome {
        let checker = &context.checks.serializable;
        let verdict = checker.in_real_time(pending.newest, response.revision);
        context.checks.note(verdict);
    }
}

fn read(key: u64) -> CallBody {
    let range = KeyRange::single(register_key(key));
    CallBody::Read(Query::Range {
        range,
        revision: None,
        filter: Filter::default(),
        limit: 1,
    })
}

fn write(key: u64, value: u64) -> CallBody {
    let success = vec![put(key, value)];
    CallBody::Command(command::Body::Txn(Txn {
        success,
        ..Txn::default()
    }))
}

/// Puts `new` if the value is `old`, otherwise reads the value.
fn swap(key: u64, old: u64, new: u64) -> CallBody {
    let target = match old {
        ABSENT => Target::Version(0),
        old => Target::Value(old.to_string().into()),
    };
    let compare = Compare {
        key: register_key(key),
        result: Relation::Equal.into(),
        target: Some(target),
        ..Compare::default()
    };
    let range = Range {
        key: register_key(key),
        ..Range::default()
    };
    CallBody::Command(command::Body::Txn(Txn {
        compares: vec![compare],
        success: vec![put(key, new)],
        failure: vec![TxnOperation {
            operation: Some(Kind::Range(range)),
        }],
    }))
}

fn put(key: u64, value: u64) -> TxnOperation {
    TxnOperation {
        operation: Some(Kind::Put(put_of(key, value))),
    }
}

fn put_of(key: u64, value: u64) -> Put {
    Put {
        key: register_key(key),
        value: value.to_string().into(),
        ..Put::default()
    }
}

/// Deletes a key, either directly or as a single-key range.
fn delete(key: u64, alone: bool) -> CallBody {
    let key = register_key(key);
    let end = if alone {
        Bytes::new()
    } else {
        [&key[..], &[0]].concat().into()
    };
    let previous = false;
    CallBody::Command(command::Body::DeleteRange(DeleteRange {
        key,
        end,
        previous,
    }))
}

/// The value that a failed swap found.
fn found_instead(reply: &TxnReply) -> Option<u64> {
    if reply.succeeded {
        return None;
    }
    match reply.results.first() {
        Some(OperationReply::Range(found)) => Some(
            found
                .records
                .first()
                .map_or(ABSENT, |record| register_value(&record.value)),
        ),
        _ => Some(ABSENT),
    }
}
