//! Opens sessions and takes a lock in each, which must never fail for lack of space.

use conclave_core::{ids::SessionId, replica::AnswerBody};
use conclave_primitives::coordinator;
use conclave_proto::internal::{LockAcquire, primitive_command::Contention};

use crate::{
    checkers::isolation,
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::{Pending, has_no_space},
        tally::Operation,
        workloads::{
            limited::handle_response,
            pace::{Pace, Paced},
        },
    },
};

#[derive(Debug)]
pub(crate) struct LockProbe {
    pace: Pace<()>,
    session: Option<SessionId>,
}

impl LockProbe {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            session: None,
        }
    }
}

impl Paced for LockProbe {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let Some(session) = self.session.take() else {
            return self.pace.open_session(1_000, (), context);
        };
        let acquire = Contention::LockAcquire(LockAcquire {
            name: format!("probe-{}", self.pace.fresh_value()),
            session_id: session.0,
            wait_ms: Some(0),
            ..LockAcquire::default()
        });
        let body = CallBody::Command(coordinator::command(acquire));
        self.pace.call(body, CallInfo::Other, (), context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        if has_no_space(&reply) {
            context.checks.note(isolation::lacks_space("locks"));
        }
        match handle_response(&mut self.pace, reply, 200_000, context).map(|it| it.1) {
            Some(AnswerBody::SessionOpened { session, .. }) => self.session = Some(session),
            Some(AnswerBody::Machine(Ok(_))) if context.checks.is_out_of_space() => {
                context.did(Operation::LockedDuringAlarm);
            }
            _ => {}
        }
    }
}
