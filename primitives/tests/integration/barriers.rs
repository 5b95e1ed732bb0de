//! Tests barriers against a naive model: one list of all waiting parties.

use bytes::Bytes;
use conclave_core::{
    apply_version::APPLY_VERSION_LATEST,
    ids::SessionId,
    machine::{Machine as _, Outcome, WaiterId},
    replica::AnswerBody,
    session::EndReason,
    state::Applied,
};
use conclave_primitives::{
    Coordinator,
    barrier::{BarrierInfo, Opened, Query, Rejection},
    coordinator,
};
use conclave_proto::internal::{
    AttachSession, BarrierCommand, Request, WithdrawRequest, command::Body,
};
use proptest::{prelude::*, sample::Index};

use crate::harness::Driver;

const NAMES: [&str; 3] = ["a", "a/b", "z"];
const SESSIONS: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Action {
    /// A session arrives at a barrier for this many parties, with a timeout.
    Arrive(usize, &'static str, u32, Option<u64>),
    /// Sends an earlier arrival again.
    Retry(Index),
    Withdraw(Index),
    /// Keeps the waits with even request IDs.
    Attach(usize),
    Expire(usize),
    Pass(u64),
}

#[derive(Debug, PartialEq)]
enum Response {
    Waiting(WaiterId),
    Done(Result<Opened, Rejection>),
}

struct Arrival {
    command: BarrierCommand,
    number: u64,
    until: Option<u64>,
    /// What a retry gets.
    response: Response,
}

struct World {
    driver: Driver,
    /// With their secrets and attachments.
    sessions: Vec<(SessionId, Bytes, u64)>,
    /// All arrivals of live sessions, in order.
    arrivals: Vec<Arrival>,
    number: u64,
}

type Resolved = Vec<(WaiterId, Result<Opened, Rejection>)>;

impl World {
    fn new() -> Self {
        let mut world = Self {
            driver: Driver::at_version(APPLY_VERSION_LATEST),
            sessions: Vec::new(),
            arrivals: Vec::new(),
            number: 0,
        };
        world.sessions = (0..SESSIONS).map(|_| world.open()).collect();
        world
    }

    fn open(&mut self) -> (SessionId, Bytes, u64) {
        self.number += 1;
        let secret = Bytes::from(u128::from(self.number).to_be_bytes().to_vec());
        let name = self.number.to_string();
        (self.driver.open(&name, secret.clone()).unwrap(), secret, 1)
    }

    fn waiting(&self, name: &str) -> impl Iterator<Item = &BarrierCommand> {
        let waits = |it: &&Arrival| matches!(it.response, Response::Waiting(_));
        let waiting = self.arrivals.iter().filter(waits).map(|it| &it.command);
        waiting.filter(move |it| it.name == name)
    }

    fn request(&self, session_id: i64, number: u64) -> Option<Request> {
        let (.., attachment) = self.sessions.iter().find(|it| it.0.0 == session_id)?;
        Some(Request {
            number,
            attachment: *attachment,
            ..Request::default()
        })
    }

    /// Ends the waits for which `result` returns one.
    fn end(
        &mut self,
        mut result: impl FnMut(&Arrival) -> Option<Result<Opened, Rejection>>,
    ) -> Resolved {
        let mut resolved = Vec::new();
        for arrival in &mut self.arrivals {
            if let Response::Waiting(place) = &arrival.response
                && let Some(result) = result(arrival)
            {
                resolved.push((place.clone(), result.clone()));
                arrival.response = Response::Done(result);
            }
        }
        resolved
    }

    fn fail(&mut self, why: &Rejection, ends: impl Fn(&Arrival) -> bool) -> Resolved {
        self.end(|it| ends(it).then(|| Err(why.clone())))
    }

    fn send(&mut self, command: &BarrierCommand, number: u64) -> (Response, Applied<Coordinator>) {
        let step = self.driver.run(coordinator::command(BarrierCommand {
            request: self.request(command.session_id, number),
            ..command.clone()
        }));
        let response = match step.outcome.map(|it| it.body) {
            Outcome::Waiting(place) => Response::Waiting(place),
            Outcome::Done(AnswerBody::Machine(result)) => Response::Done(of_barrier(result)),
            other => panic!("no answer of a barrier: {other:?}"),
        };
        (response, step.applied)
    }

    fn arrive(&mut self, command: BarrierCommand) -> (Applied<Coordinator>, Resolved) {
        let generation = self.driver.state.keyspace().revision() + 1;
        let (name, parties) = (command.name.clone(), command.parties);
        let is_last = self.waiting(&name).count() + 1 == parties as usize;
        let rejection = match self.waiting(&name).next() {
            Some(it) if it.parties != parties => Some(Rejection::OtherParties(it.parties)),
            _ if command.wait_ms == Some(0) && !is_last => Some(Rejection::WaitTimedOut),
            _ => None,
        };
        let opens = is_last && rejection.is_none();
        let (response, applied) = self.send(&command, self.number);
        match rejection {
            Some(why) => assert_eq!(response, Response::Done(Err(why))),
            None => {
                assert!(matches!(&response, Response::Waiting(it) if it.revision == generation))
            }
        }
        self.arrivals.push(Arrival {
            number: self.number,
            until: command.wait_ms.map(|ms| self.driver.now + ms + 1),
            command,
            response,
        });
        let mut indexes = (0..).map(|index| Ok(Opened { generation, index }));
        let expected = self.end(|it| (opens && it.command.name == name).then(|| indexes.next())?);
        (applied, expected)
    }

    fn run(&mut self, action: Action) -> (Applied<Coordinator>, Resolved) {
        match action {
            Action::Arrive(session, name, parties, wait_ms) => self.arrive(BarrierCommand {
                name: name.to_owned(),
                session_id: self.sessions[session].0.0,
                request: None,
                parties,
                wait_ms,
                party: String::new(),
            }),
            Action::Retry(_) | Action::Withdraw(_) if self.arrivals.is_empty() => {
                self.run(Action::Pass(0))
            }
            Action::Retry(which) => {
                let it = which.get(&self.arrivals);
                let (response, applied) = self.send(&it.command.clone(), it.number);
                assert_eq!(response, which.get(&self.arrivals).response);
                (applied, Vec::new())
            }
            Action::Withdraw(which) => {
                let it = which.get(&self.arrivals);
                let (session_id, number) = (it.command.session_id, it.number);
                let request = self.request(session_id, number);
                let withdraw = Body::WithdrawRequest(WithdrawRequest {
                    session_id,
                    request,
                });
                let expected = self.fail(&Rejection::Withdrawn, |it| it.number == number);
                (self.driver.run(withdraw).applied, expected)
            }
            Action::Attach(session) => self.attach(session),
            Action::Expire(session) => {
                let id = self.sessions[session].0;
                let why = Rejection::SessionEnded(EndReason::Expired);
                let expected = self.fail(&why, |it| it.command.session_id == id.0);
                self.arrivals.retain(|it| it.command.session_id != id.0);
                self.sessions[session] = self.open();
                (self.driver.expire(id).applied, expected)
            }
            Action::Pass(ms) => {
                let now = self.driver.now + ms;
                let is_due = |it: &Arrival| it.until.is_some_and(|end| end <= now);
                (
                    self.driver.pass(ms),
                    self.fail(&Rejection::WaitTimedOut, is_due),
                )
            }
        }
    }

    fn attach(&mut self, session: usize) -> (Applied<Coordinator>, Resolved) {
        let (id, secret, replaces) = self.sessions[session].clone();
        self.sessions[session].2 += 1;
        let attach = Body::AttachSession(AttachSession {
            session_id: id.0,
            secret,
            replaces,
            nonce: self.number,
            wanted: (0..self.number).step_by(2).collect(),
        });
        let is_own = |it: &Arrival| it.command.session_id == id.0;
        let expected = self.fail(&Rejection::Withdrawn, |it| is_own(it) && it.number % 2 == 1);
        // The new process cannot retry the requests that have ended.
        self.arrivals
            .retain(|it| !is_own(it) || matches!(it.response, Response::Waiting(_)));
        (self.driver.run(attach).applied, expected)
    }

    fn step(&mut self, action: Action) {
        self.number += 1;
        let (applied, expected) = self.run(action);
        let resolved = applied.resolved.into_iter();
        let mut resolved: Resolved = resolved
            .map(|it| (it.place, of_barrier(it.result)))
            .collect();
        resolved.sort_by_key(|(place, _)| place.revision);
        assert_eq!(resolved, expected);
        self.check_list();
    }

    fn check_list(&self) {
        let state = &self.driver.state;
        let session_name = |it: &BarrierCommand| {
            let session = state.sessions().get(SessionId(it.session_id));
            session.unwrap().name.clone()
        };
        let info = |name: &str| {
            Some(BarrierInfo {
                name: name.to_owned(),
                parties: self.waiting(name).next()?.parties,
                waiting: self.waiting(name).count().try_into().unwrap(),
                session_names: self.waiting(name).map(session_name).collect(),
            })
        };
        let expected: Vec<_> = NAMES.into_iter().filter_map(info).collect();
        let query = coordinator::Query::Barrier(Query {
            after: String::new(),
            limit: 0,
        });
        let coordinator::QueryResult::Barrier(page) = state.machine().query(state.view(), query)
        else {
            panic!("not a list of barriers");
        };
        assert_eq!(page.barriers, expected);
        let waiting = expected.iter().map(|it| it.session_names.len());
        assert_eq!(state.records().len(), waiting.sum::<usize>());
    }
}

pub(crate) fn of_barrier(
    result: Result<coordinator::Reply, coordinator::Rejection>,
) -> Result<Opened, Rejection> {
    match result {
        Ok(coordinator::Reply::Barrier(opened)) => Ok(opened),
        Err(coordinator::Rejection::Barrier(why)) => Err(why),
        other => panic!("no answer of a barrier: {other:?}"),
    }
}

fn action() -> impl Strategy<Value = Action> {
    let name = prop::sample::select(&NAMES[..]);
    let parties = prop_oneof![3 => Just(3), 1 => 1..6u32];
    let wait_ms = prop_oneof![3 => Just(None), 1 => Just(Some(0)), 2 => (1..20u64).prop_map(Some)];
    prop_oneof![
        12 => (0..SESSIONS, name, parties, wait_ms)
            .prop_map(|(session, name, parties, ms)| Action::Arrive(session, name, parties, ms)),
        2 => any::<Index>().prop_map(Action::Retry),
        2 => any::<Index>().prop_map(Action::Withdraw),
        1 => (0..SESSIONS).prop_map(Action::Attach),
        1 => (0..SESSIONS).prop_map(Action::Expire),
        3 => (0..12u64).prop_map(Action::Pass),
    ]
}

proptest! {
    #[test]
    fn a_barrier_opens_for_exactly_the_parties_that_wait(
        actions in prop::collection::vec(action(), 1..60),
    ) {
        let mut world = World::new();
        for action in actions {
            world.step(action);
        }
    }
}
