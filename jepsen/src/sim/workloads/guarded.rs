//! A client that guards its writes with the tokens of other clients' locks: of holders, of waiters,
//! and of those that are gone. The replay checks each decision.

use bytes::Bytes;
use conclave_core::replica::AnswerBody;
use conclave_primitives::coordinator::{self, Guarded};
use conclave_proto::internal::{
    CounterAdd, CounterCommand, Guard, GuardedWrite, Put, command::Body, counter_command,
    guarded_write::Write,
};

use crate::sim::{
    checks::lock_name,
    context::{CallBody, CallInfo, Reply, SimContext},
    link::Pending,
    tally::Operation,
    workloads::{
        limited::handle_response,
        pace::{Pace, Paced},
    },
};

const NAME: &str = "guarded";

#[derive(Debug)]
pub(crate) struct GuardedClient {
    pace: Pace<()>,
    guard: Guard,
}

impl GuardedClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            guard: Guard::default(),
        }
    }

    fn maybe_change_guard(&mut self, context: &mut SimContext) {
        let name = lock_name(context.rng.index(context.settings.locks));
        let mut keys = context.checks.replay.contenders(&name);
        if !keys.is_empty() && context.rng.chance(500_000) {
            keys.sort_by_key(|key| key.token);
            self.guard.token = keys[context.rng.index(keys.len().min(2))].token;
            self.guard.name = name;
        }
    }
}

fn put(guard: Option<Guard>) -> Body {
    let write = Some(Write::Put(Put {
        key: Bytes::from_static(NAME.as_bytes()),
        ..Put::default()
    }));
    Body::GuardedWrite(GuardedWrite { guard, write })
}

fn add(guard: Option<Guard>) -> Body {
    let add = CounterAdd {
        amount: 1,
        ..CounterAdd::default()
    };
    let command = coordinator::Command::from(CounterCommand {
        name: NAME.to_owned(),
        command: Some(counter_command::Command::Add(add)),
        ..CounterCommand::default()
    });
    coordinator::command(Guarded { guard, command })
}

impl Paced for GuardedClient {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        self.maybe_change_guard(context);
        let body = [put, add][context.rng.index(2)](Some(self.guard.clone()));
        self.pace
            .call(CallBody::Command(body), CallInfo::Guarded, (), context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        let idle_us = context.rng.between(5_000, 100_000);
        if let Some((_, AnswerBody::Machine(Ok(_)) | AnswerBody::Operation(Ok(_)))) =
            handle_response(&mut self.pace, reply, idle_us, context)
        {
            context.did(Operation::GuardAccepted);
        }
    }
}
