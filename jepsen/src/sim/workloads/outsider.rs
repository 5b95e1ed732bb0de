//! A client that reads and writes a protected key, anonymously or as a guest whose role comes and
//! goes. The node that responds reports the decision to the checker.

use bytes::Bytes;
use conclave_core::{
    keyspace::{Filter, KeyRange},
    replica::{AnswerBody, Query},
};
use conclave_proto::internal::{Put, command};

use crate::{
    checkers::permissions::Outsider,
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::Pending,
        tally::Operation,
        users::SECRET,
        workloads::pace::{Pace, Paced},
    },
};

#[derive(Debug)]
pub(crate) struct OutsiderClient {
    pace: Pace<()>,
}

impl OutsiderClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
        }
    }
}

impl Paced for OutsiderClient {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.link.switch_server(None, context);
        let query = Query::Range {
            range: KeyRange::prefix(SECRET),
            revision: None,
            filter: Filter::default(),
            limit: 1,
        };
        let body = match context.rng.below(4) {
            0 => CallBody::Command(command::Body::Put(Put {
                key: Bytes::from_static(SECRET),
                ..Put::default()
            })),
            1 => CallBody::Read(query),
            _ => CallBody::LocalRead(query),
        };
        let who = [Outsider::Anonymous, Outsider::Guest][context.rng.index(2)];
        self.pace.call(body, CallInfo::Outsider(who), (), context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        let Reply::Answer(response) = reply else {
            return self.pace.failed(None, context);
        };
        context.did(match response.body {
            AnswerBody::Denied(_) => Operation::OutsiderDenied,
            _ => Operation::OutsiderAllowed,
        });
        self.pace.link.served(context);
        let idle_us = context.rng.skewed(30_000);
        self.pace.idle(idle_us, context);
    }
}
