//! The key-value workload. A client runs writes, reads, compactions and all forms of transactions
//! on a few keys, and checks each response.

mod generate;

use bytes::Bytes;
use conclave_client::requests::Outcome;
use conclave_core::{
    ids::Revision,
    keyspace::{Piece, txn::TxnError},
    replica::{Answer, AnswerBody, Query},
};
use conclave_primitives::Coordinator;
use conclave_proto::internal::Compare;

use self::generate::{Drawn, draw};
use crate::{
    checkers::{Verdict, serializable::RangeRead},
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::{Pending, outcome},
        tally::Operation as Counted,
        workloads::pace::{Pace, Paced},
    },
};

#[derive(Debug)]
pub(crate) struct KvClient {
    pace: Pace<InFlight>,
}

#[derive(Debug)]
pub(crate) enum InFlight {
    Command(Counted),
    Range(Reading),
    Compare {
        compares: Vec<Compare>,
        is_local: bool,
    },
}

/// A read, which may take several calls.
#[derive(Debug)]
pub(crate) struct Reading {
    /// What this call reads.
    range: RangeRead,
    /// Whether to read a member's applied state locally.
    is_local: bool,
    /// Whether to paginate: after the limit, the next call continues at the revision of the first.
    in_pieces: bool,
    pieces: u32,
}

impl KvClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        let pace = Pace::new(actor, context);
        Self { pace }
    }

    fn read(&mut self, reading: Reading, context: &mut SimContext) {
        let query = generate::query(&reading.range);
        let body = query_of(query, reading.is_local);
        self.call(body, InFlight::Range(reading), context);
    }

    fn call(&mut self, body: CallBody, in_flight: InFlight, context: &mut SimContext) {
        self.pace.call(body, CallInfo::Other, in_flight, context);
    }
}

impl Paced for KvClient {
    type Call = InFlight;

    fn pace(&mut self) -> &mut Pace<Self::Call> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let value = self.pace.fresh_value();
        let newest = context.checks.serializable.model.revision();
        match draw(&mut context.rng, value, newest) {
            Drawn::Command(body, counted) => {
                self.call(CallBody::Command(body), InFlight::Command(counted), context);
            }
            Drawn::Range {
                range,
                is_local,
                in_pieces,
            } => self.read(
                Reading {
                    range,
                    is_local,
                    in_pieces,
                    pieces: 0,
                },
                context,
            ),
            Drawn::Compare { compares, is_local } => {
                let query = Query::Compare(compares.clone());
                let in_flight = InFlight::Compare { compares, is_local };
                self.call(query_of(query, is_local), in_flight, context);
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
        let Outcome::Answered(response) = outcome else {
            return self.pace.failed(hint, context);
        };
        let verdict = judge(&in_flight, pending, &response, context);
        context.checks.note(verdict);
        context.did(counted(&in_flight, &response));
        self.pace.link.served(context);
        if let InFlight::Range(reading) = in_flight
            && let AnswerBody::Range(Ok(piece)) = &response.body
            && let Some(next) = next_piece(reading, piece, response.revision)
        {
            return self.read(next, context);
        }
        let idle_us = context.rng.skewed(30_000);
        self.pace.idle(idle_us, context);
    }
}

fn query_of(query: Query<Coordinator>, is_local: bool) -> CallBody {
    if is_local {
        CallBody::LocalRead(query)
    } else {
        CallBody::Read(query)
    }
}

/// Checks a response. For a command, only its revision: the rest was checked at the node.
fn judge(
    in_flight: &InFlight,
    pending: Pending,
    response: &Answer<Coordinator>,
    context: &SimContext,
) -> Verdict {
    let checker = &context.checks.serializable;
    let revision = response.revision;
    let is_local = match in_flight {
        InFlight::Command(_) => false,
        InFlight::Range(reading) => reading.is_local,
        InFlight::Compare { is_local, .. } => *is_local,
    };
    let compacted = if is_local {
        checker.exists(revision)?;
        0
    } else {
        checker.in_real_time(pending.newest, revision)?;
        pending.compacted
    };
    match (in_flight, &response.body) {
        (InFlight::Range(reading), AnswerBody::Range(reported)) => {
            checker.read(&reading.range, revision, compacted, reported)
        }
        (InFlight::Compare { compares, .. }, AnswerBody::Compared(Ok(held))) => {
            checker.compared(compares, revision, *held)
        }
        _ => Ok(()),
    }
}

fn counted(in_flight: &InFlight, response: &Answer<Coordinator>) -> Counted {
    match (in_flight, &response.body) {
        (_, AnswerBody::Txn(Err(TxnError::Revision(_))) | AnswerBody::Range(Err(_))) => {
            Counted::RevisionRejected
        }
        (_, AnswerBody::Txn(Err(_)) | AnswerBody::Operation(Err(_))) => Counted::TxnRejected,
        (InFlight::Command(counted), _) => *counted,
        (InFlight::Range(reading), _) if reading.pieces > 0 => Counted::ReadInPieces,
        (InFlight::Range(reading), _) if reading.is_local => Counted::ReadLocally,
        (InFlight::Range(reading), _) if reading.range.at.is_some() => Counted::ReadPast,
        (InFlight::Range(_), _) => Counted::RangeRead,
        (InFlight::Compare { .. }, _) => Counted::Compared,
    }
}

/// The next page, read locally at the same member.
fn next_piece(reading: Reading, piece: &Piece, revision: Revision) -> Option<Reading> {
    let last = piece.records.last()?;
    if !reading.in_pieces || piece.records.len() < reading.range.limit {
        return None;
    }
    let behind = Bytes::from([&last.key[..], &[0]].concat());
    Some(Reading {
        range: RangeRead {
            start: behind,
            at: reading.range.at.or(Some(revision)),
            ..reading.range
        },
        is_local: true,
        pieces: reading.pieces + 1,
        ..reading
    })
}
