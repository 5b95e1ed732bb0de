//! A candidate that acts like etcd's `concurrency.Election`. It puts a key, and leads once no key
//! is left that is older than that put. It never looks at its own key again.

use bytes::Bytes;
use conclave_core::{
    keyspace::{Filter, KeyRange, Record},
    replica::{AnswerBody, Query},
};
use conclave_proto::internal::{DeleteRange, Put, command::Body};

use super::{ELECTION, End, TRUSTED_US, TTL_MS, call, crashes, end_of, renew, value_of};
use crate::sim::{
    context::{CallBody, CallInfo, Reply, SimContext},
    link::Pending,
    tally::Operation,
    workloads::pace::{Pace, Paced},
};

#[derive(Debug)]
pub(crate) struct EtcdCandidate {
    pace: Pace<()>,
    /// A new one for each term, since late calls have no request ID.
    session: i64,
    trusted_until_us: u64,
    /// The revision of its put.
    token: u64,
    step: Step,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Open,
    Put,
    Read,
    Renew,
    /// Until this time.
    Lead(u64),
    Delete,
}

impl EtcdCandidate {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            session: 0,
            trusted_until_us: 0,
            token: 0,
            step: Step::Open,
        }
    }

    fn key(&self) -> Bytes {
        format!("{ELECTION}/{:x}", self.session).into()
    }

    fn enter(&mut self, step: Step, context: &mut SimContext) {
        let leaders = &mut context.checks.succession.leaders;
        leaders.gone(self.pace.link.actor);
        self.step = step;
    }

    fn saw(&mut self, keys: &[Record], context: &mut SimContext) {
        let (now_us, until_us) = (context.now_us, self.trusted_until_us);
        if now_us >= until_us || keys.iter().any(|it| it.create_revision < self.token) {
            return self.step = Step::Renew;
        }
        let leaders = &mut context.checks.succession.leaders;
        let verdict = leaders.believes(now_us, 0, self.pace.link.actor, self.token, until_us);
        context.checks.note(verdict);
        context.did(Operation::EtcdElected);
        self.step = Step::Lead(now_us + context.rng.skewed(200_000));
    }
}

impl Paced for EtcdCandidate {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        if crashes(context) {
            self.enter(Step::Open, context);
        } else if matches!(self.step, Step::Lead(until_us) if until_us <= context.now_us) {
            self.enter(Step::Delete, context);
        }
        let body = match self.step {
            Step::Open => return self.pace.open_session(TTL_MS, (), context),
            Step::Renew | Step::Lead(_) => return renew(&mut self.pace, self.session, context),
            Step::Read => CallBody::Read(Query::Range {
                range: KeyRange::prefix(format!("{ELECTION}/").as_bytes()),
                revision: None,
                filter: Filter::default(),
                limit: 1_000,
            }),
            Step::Put => CallBody::Command(Body::Put(Put {
                key: self.key(),
                value: value_of(self.session),
                lease: self.session,
                ..Put::default()
            })),
            Step::Delete => CallBody::Command(Body::DeleteRange(DeleteRange {
                key: self.key(),
                ..DeleteRange::default()
            })),
        };
        call(&mut self.pace, body, CallInfo::PlainCandidate, context);
    }

    fn ended(&mut self, (): (), pending: Pending, reply: Reply, context: &mut SimContext) {
        let (actor, until_us) = (self.pace.link.actor, pending.sent_us + TRUSTED_US);
        let response = match (end_of(&mut self.pace, reply, context), self.step) {
            (Some(End::Opened(session)), _) => {
                (self.session, self.trusted_until_us) = (session, until_us);
                return self.enter(Step::Put, context);
            }
            (Some(End::Other(response)), _) => response,
            // A second put would not tell the revision of the first.
            (Some(_), _) | (None, Step::Put) => return self.enter(Step::Open, context),
            (None, _) => return,
        };
        match (response.body, self.step) {
            (AnswerBody::Operation(Ok(_)), Step::Put) => {
                (self.token, self.step) = (response.revision, Step::Read);
            }
            (AnswerBody::Range(Ok(piece)), _) if piece.next.is_none() => {
                self.saw(&piece.records, context);
            }
            (AnswerBody::Renewed { .. }, Step::Renew) => {
                (self.trusted_until_us, self.step) = (until_us, Step::Read);
            }
            (AnswerBody::Renewed { .. }, _) => {
                context.checks.succession.leaders.renewed(actor, until_us);
            }
            _ => {
                // While a pinned candidate waits, those before it cannot be sorted.
                let idle_us = context.rng.below(3_000_000);
                self.pace.idle(idle_us, context);
                self.enter(Step::Open, context);
            }
        }
    }
}
