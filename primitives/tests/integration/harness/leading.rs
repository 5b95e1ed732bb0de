//! The commands that tests of succession and of slots share.

use bytes::Bytes;
use conclave_core::{
    history::Category,
    ids::SessionId,
    machine::Outcome,
    replica::{AnswerBody, SessionEventBody},
    state::Applied,
};
use conclave_primitives::{
    Coordinator,
    contention::{self, Command, Leader, Query, QueryResult},
    coordinator::{self, Event, Reply},
};
use conclave_proto::internal::{CloseSession, ElectResign, NoSpace, command::Body};

use super::{Driver, Step, ask};

impl Driver {
    pub(crate) fn session(&mut self) -> SessionId {
        self.open("", Bytes::new()).unwrap()
    }

    pub(crate) fn close(&mut self, session: SessionId) -> Step {
        self.run(Body::CloseSession(CloseSession {
            session_id: session.0,
            attachment: 0,
        }))
    }

    pub(crate) fn contend(&mut self, command: Command) -> Step {
        self.run(coordinator::command(command))
    }

    pub(crate) fn resign(&mut self, name: &str, session: SessionId, token: u64) -> Step {
        self.contend(Command::ElectResign(ElectResign {
            name: name.to_owned(),
            session_id: session.0,
            token,
            ..ElectResign::default()
        }))
    }

    pub(crate) fn leader(&self, name: &str) -> Option<Leader> {
        let name = name.to_owned();
        match ask(&self.state, Query::Leader { name }) {
            QueryResult::Leader(leader) => leader,
            other => panic!("no leader: {other:?}"),
        }
    }

    pub(crate) fn raise_alarm(&mut self) {
        self.run(Body::NoSpace(NoSpace {
            raised: true,
            member: 1,
        }));
    }

    /// The actions in a category of the history, oldest first.
    pub(crate) fn actions(&self, category: Category) -> Vec<String> {
        let all = self.state.system().history().events();
        let newest_first = all.newest_first(category, u64::MAX, b"");
        let mut actions = Vec::from_iter(newest_first.map(|it| it.action));
        actions.reverse();
        actions
    }
}

impl Step {
    /// The response of a command that did not wait, or the reason of its rejection.
    pub(crate) fn response(&self) -> Result<&contention::Reply, &'static str> {
        let Outcome::Done(answer) = &self.outcome else {
            panic!("the command waits");
        };
        match &answer.body {
            AnswerBody::Machine(Ok(Reply::Contention(response))) => Ok(response),
            AnswerBody::Machine(Err(why)) => Err(why.describe().reason),
            AnswerBody::NoSpace => Err("NO_SPACE"),
            other => panic!("no response of an election: {other:?}"),
        }
    }
}

pub(crate) fn notices(applied: &Applied<Coordinator>) -> Vec<(SessionId, contention::Event)> {
    let notices = applied.events.iter().filter_map(|it| match &it.body {
        SessionEventBody::Machine(Event::Contention(notice)) => Some((it.session, notice.clone())),
        _ => None,
    });
    notices.collect()
}
