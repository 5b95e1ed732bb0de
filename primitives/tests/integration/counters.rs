//! Tests counters against a naive model: a map of values and a list of waiters.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::{
    ids::SessionId,
    machine::{Outcome, WaiterId},
    replica::AnswerBody,
    session::EndReason,
    state::Applied,
};
use conclave_primitives::{Coordinator, coordinator, counter::Rejection};
use conclave_proto::internal::{
    CloseSession, CounterAdd, CounterCommand, CounterDelete, CounterSet, CounterWait, Request,
    WithdrawRequest, command::Body, counter_command::Command,
};
use proptest::prelude::*;

use crate::harness::Driver;

const NAMES: [&str; 3] = ["a", "a/b", "z"];
const SESSIONS: usize = 3;

#[derive(Clone, Debug)]
enum Action {
    Add(i64, Option<i64>, Option<i64>),
    Set(i64, Option<i64>),
    Delete,
    Wait(i64, Option<u64>),
    /// Withdraws the nth most recent wait.
    Withdraw(usize),
    End(EndReason),
    Pass(u64),
}

type CounterResult = Result<i64, Rejection>;

#[derive(Clone, Debug)]
struct Wait {
    place: WaiterId,
    name: &'static str,
    at_least: i64,
    until: Option<u64>,
    session: SessionId,
    number: u64,
}

struct World {
    driver: Driver,
    sessions: Vec<SessionId>,
    number: u64,
    /// Each counter's value and the session that it is bound to.
    values: BTreeMap<&'static str, (i64, Option<SessionId>)>,
    waits: Vec<Wait>,
}

impl World {
    fn new() -> Self {
        let mut driver = Driver::new();
        let open = |_| driver.open("s", Bytes::new()).unwrap();
        Self {
            sessions: (0..SESSIONS).map(open).collect(),
            driver,
            number: 0,
            values: BTreeMap::new(),
            waits: Vec::new(),
        }
    }

    fn value(&self, name: &str) -> i64 {
        self.values.get(name).map_or(0, |(value, _)| *value)
    }

    /// Removes the matching waits and returns their expected responses.
    fn end(
        &mut self,
        ends: impl Fn(&Wait) -> bool,
        why: &CounterResult,
    ) -> Vec<(WaiterId, CounterResult)> {
        let (ended, rest) = self.waits.drain(..).partition(ends);
        self.waits = rest;
        let ended: Vec<Wait> = ended;
        ended
            .into_iter()
            .map(|wait| (wait.place, why.clone()))
            .collect()
    }

    /// Ends the waits whose threshold the counter has reached.
    fn reached(&mut self, name: &str) -> Vec<(WaiterId, CounterResult)> {
        let value = self.value(name);
        self.end(
            |wait| wait.name == name && wait.at_least <= value,
            &Ok(value),
        )
    }

    fn step(&mut self, name: &'static str, session: usize, is_bound: bool, action: &Action) {
        let id = self.sessions[session];
        let value = self.value(name);
        match *action {
            Action::Add(amount, min, max) => {
                let sum = value + amount;
                let is_within =
                    min.is_none_or(|min| min <= sum) && max.is_none_or(|max| sum <= max);
                let add = Command::Add(CounterAdd {
                    amount,
                    min,
                    max,
                    bound: is_bound,
                });
                let expected = if is_within {
                    Ok(sum)
                } else {
                    Err(Rejection::OutOfBounds { value })
                };
                self.write(name, id, is_bound, add, expected);
            }
            Action::Set(new, expected) => {
                let set = Command::Set(CounterSet {
                    value: new,
                    expected,
                    bound: is_bound,
                });
                let outcome = if expected.is_none_or(|expected| expected == value) {
                    Ok(new)
                } else {
                    Err(Rejection::NotExpected { value })
                };
                self.write(name, id, is_bound, set, outcome);
            }
            Action::Delete => {
                let (outcome, applied) = self.run(name, id, Command::Delete(CounterDelete {}));
                self.values.remove(name);
                assert_eq!(done(outcome), Ok(value));
                let reached = self.reached(name);
                assert_same(applied, reached);
            }
            Action::Wait(at_least, wait_ms) => self.wait(name, id, at_least, wait_ms),
            Action::Withdraw(back) => {
                let Some(at) = self.waits.len().checked_sub(back + 1) else {
                    return;
                };
                let Wait {
                    session, number, ..
                } = self.waits[at];
                let step = self.driver.run(Body::WithdrawRequest(WithdrawRequest {
                    session_id: session.0,
                    request: Some(Request {
                        number,
                        ..Request::default()
                    }),
                }));
                let is_it = |wait: &Wait| (wait.session, wait.number) == (session, number);
                let ended = self.end(is_it, &Err(Rejection::Withdrawn));
                assert_eq!(ended.len(), 1);
                assert_same(step.applied, ended);
            }
            Action::End(reason) => self.end_session(session, reason),
            Action::Pass(ms) => {
                let applied = self.driver.pass(ms);
                let now = self.driver.now;
                let is_late = |wait: &Wait| wait.until.is_some_and(|until| until <= now);
                let ended = self.end(is_late, &Err(Rejection::WaitTimedOut));
                assert_same(applied, ended);
            }
        }
    }

    fn write(
        &mut self,
        name: &'static str,
        id: SessionId,
        is_bound: bool,
        command: Command,
        expected: CounterResult,
    ) {
        let (outcome, applied) = self.run(name, id, command);
        assert_eq!(done(outcome), expected);
        let mut reached = Vec::new();
        if let Ok(value) = expected {
            let of = self
                .values
                .get(name)
                .map_or_else(|| is_bound.then_some(id), |(_, of)| *of);
            self.values.insert(name, (value, of));
            reached = self.reached(name);
        }
        assert_same(applied, reached);
    }

    fn wait(&mut self, name: &'static str, id: SessionId, at_least: i64, wait_ms: Option<u64>) {
        let wait = Command::Wait(CounterWait { at_least, wait_ms });
        let (outcome, applied) = self.run(name, id, wait);
        assert_same(applied, Vec::new());
        let value = self.value(name);
        match outcome {
            Outcome::Waiting(place) => {
                assert!(value < at_least && wait_ms != Some(0));
                self.waits.push(Wait {
                    place,
                    name,
                    at_least,
                    // One extra millisecond, so that a wait never times out early.
                    until: wait_ms.map(|ms| self.driver.now + ms + 1),
                    session: id,
                    number: self.number,
                });
            }
            outcome if at_least <= value => assert_eq!(done(outcome), Ok(value)),
            outcome => assert_eq!(done(outcome), Err(Rejection::WaitTimedOut)),
        }
    }

    fn end_session(&mut self, session: usize, reason: EndReason) {
        let id = self.sessions[session];
        let step = match reason {
            EndReason::Expired => self.driver.expire(id),
            _ => self.driver.run(Body::CloseSession(CloseSession {
                session_id: id.0,
                attachment: 0,
            })),
        };
        let mut ended = self.end(
            |wait| wait.session == id,
            &Err(Rejection::SessionEnded(reason)),
        );
        self.values.retain(|_, (_, of)| *of != Some(id));
        // Deleting a negative counter raises its value to 0.
        for name in NAMES {
            ended.extend(self.reached(name));
        }
        assert_same(step.applied, ended);
        self.sessions[session] = self.driver.open("s", Bytes::new()).unwrap();
    }

    fn run(
        &mut self,
        name: &str,
        id: SessionId,
        command: Command,
    ) -> (Outcome<AnswerBody<Coordinator>>, Applied<Coordinator>) {
        self.number += 1;
        let command = CounterCommand {
            name: name.to_owned(),
            session_id: id.0,
            request: Some(Request {
                number: self.number,
                // Acknowledges all earlier requests, except that waiting ones stay open.
                acknowledged: self.number - 1,
                ..Request::default()
            }),
            command: Some(command),
        };
        let step = self.driver.run(coordinator::command(command));
        (step.outcome.map(|it| it.body), step.applied)
    }
}

fn done(outcome: Outcome<AnswerBody<Coordinator>>) -> CounterResult {
    match outcome {
        Outcome::Done(AnswerBody::Machine(result)) => of_counter(result),
        other => panic!("{other:?}"),
    }
}

fn of_counter(result: Result<coordinator::Reply, coordinator::Rejection>) -> CounterResult {
    match result {
        Ok(coordinator::Reply::Counter(value)) => Ok(value),
        Err(coordinator::Rejection::Counter(why)) => Err(why),
        other => panic!("no answer of a counter: {other:?}"),
    }
}

/// Ignores the order of waits that end together, which the model does not define.
fn assert_same(applied: Applied<Coordinator>, mut expected: Vec<(WaiterId, CounterResult)>) {
    let resolved = applied.resolved.into_iter();
    let mut resolved: Vec<_> = resolved
        .map(|end| (end.place, of_counter(end.result)))
        .collect();
    resolved.sort_by(|(one, _), (other, _)| one.cmp(other));
    expected.sort_by(|(one, _), (other, _)| one.cmp(other));
    assert_eq!(resolved, expected);
}

fn action() -> impl Strategy<Value = Action> {
    let number = || -4..5_i64;
    let maybe = || prop::option::weighted(0.3, number());
    let wait_ms = prop_oneof![Just(None), Just(Some(0)), (1..30_u64).prop_map(Some)];
    let reason = prop_oneof![Just(EndReason::Closed), Just(EndReason::Expired)];
    prop_oneof![
        6 => (number(), maybe(), maybe()).prop_map(|(by, min, max)| Action::Add(by, min, max)),
        3 => (number(), maybe()).prop_map(|(value, expected)| Action::Set(value, expected)),
        1 => Just(Action::Delete),
        6 => (number(), wait_ms).prop_map(|(at_least, wait_ms)| Action::Wait(at_least, wait_ms)),
        1 => (0..4_usize).prop_map(Action::Withdraw),
        1 => reason.prop_map(Action::End),
        2 => (0..15_u64).prop_map(Action::Pass),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn counters_match_a_model_map(
        actions in prop::collection::vec(
            (prop::sample::select(NAMES.to_vec()), 0..SESSIONS, any::<bool>(), action()),
            1..80,
        ),
    ) {
        let mut world = World::new();
        for (name, session, is_bound, action) in &actions {
            world.step(name, *session, *is_bound, action);
        }
    }
}
