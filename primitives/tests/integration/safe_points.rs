//! Tests safe points against a naive model.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::{
    ids::SessionId,
    machine::{Machine as _, Outcome},
    replica::AnswerBody,
};
use conclave_primitives::{
    coordinator,
    safe_point::{Query, Rejection, Reply},
};
use conclave_proto::internal::{
    NoSpace, Request, SafePointCommand,
    command::Body,
    safe_point_command::{Command, Hold},
};
use proptest::prelude::*;

use crate::harness::Driver;

const NAMES: [&str; 2] = ["a", "a/b"];

#[derive(Clone, Debug)]
enum Action {
    Run(Command),
    Expire,
    Pass(u64),
}

#[derive(Default)]
struct Model {
    safe_point: u64,
    pins: BTreeMap<SessionId, u64>,
    holds: BTreeMap<String, (u64, u64)>,
}

impl Model {
    fn readers(&self) -> Vec<u64> {
        let mut pins = Vec::from_iter(self.pins.values().copied());
        let mut holds = Vec::from_iter(self.holds.values().map(|it| it.0));
        pins.sort_unstable();
        holds.sort_unstable();
        [pins, holds].concat()
    }

    fn run(&mut self, session: SessionId, command: Command, now: u64) -> Result<Reply, Rejection> {
        let safe_point = self.safe_point;
        let readable = |at| {
            if at < safe_point {
                Err(Rejection::TooOld { safe_point })
            } else {
                Ok(at)
            }
        };
        Ok(Reply::At(match command {
            Command::StartPin(at) => *self
                .pins
                .entry(session)
                .or_insert_with(|| at.max(safe_point)),
            Command::MovePin(at) => {
                let at = readable(self.pins.get(&session).map_or(at, |old| at.max(*old)))?;
                self.pins.insert(session, at);
                at
            }
            Command::Hold(Hold { id, at, ttl_ms }) => {
                self.holds.insert(id, (readable(at)?, now + ttl_ms));
                at
            }
            Command::Release(id) => return Ok(Reply::Released(self.holds.remove(&id).is_some())),
            Command::Advance(to) => {
                self.safe_point = safe_point.max(self.readers().into_iter().fold(to, u64::min));
                self.safe_point
            }
        }))
    }
}

/// `None` stands for NO_SPACE.
fn run(
    driver: &mut Driver,
    name: &str,
    (session, number): (SessionId, u64),
    command: Command,
) -> Option<Result<Reply, Rejection>> {
    let step = driver.run(coordinator::command(SafePointCommand {
        name: name.to_owned(),
        session_id: session.0,
        request: Some(Request {
            number,
            ..Request::default()
        }),
        command: Some(command),
    }));
    match step.outcome.map(|it| it.body) {
        Outcome::Done(AnswerBody::Machine(Ok(coordinator::Reply::SafePoint(it)))) => Some(Ok(it)),
        Outcome::Done(AnswerBody::Machine(Err(coordinator::Rejection::SafePoint(it)))) => {
            Some(Err(it))
        }
        Outcome::Done(AnswerBody::NoSpace) => None,
        other => panic!("{other:?}"),
    }
}

fn assert_shown(driver: &Driver, name: &str, model: &Model) {
    let query = coordinator::Query::SafePoint(Query::Show(name.to_owned()));
    let found = driver.state.machine().query(driver.state.view(), query);
    let coordinator::QueryResult::SafePoint(found) = found else {
        panic!("{found:?}");
    };
    let readers = found
        .pins
        .iter()
        .map(|it| it.at)
        .chain(found.holds.iter().map(|it| it.at));
    assert_eq!(Vec::from_iter(readers), model.readers());
    assert_eq!(found.safe_points[0].safe_point, model.safe_point);
}

fn check(actions: Vec<(usize, usize, Action)>) {
    let (mut driver, mut models) = (Driver::new(), <[Model; 2]>::default());
    let mut sessions = [(); 2].map(|()| driver.open("s", Bytes::new()).unwrap());
    for (number, (name, session, action)) in (1..).zip(actions) {
        let id = sessions[session];
        match action {
            Action::Run(command) => {
                let expected = Some(models[name].run(id, command.clone(), driver.now));
                // The second is a retry.
                for _ in 0..2 {
                    assert_eq!(
                        run(&mut driver, NAMES[name], (id, number), command.clone()),
                        expected
                    );
                }
            }
            Action::Expire => {
                driver.expire(id);
                sessions[session] = driver.open("s", Bytes::new()).unwrap();
            }
            Action::Pass(ms) => drop(driver.pass(ms)),
        }
        for (name, model) in NAMES.into_iter().zip(&mut models) {
            model.pins.retain(|id, _| sessions.contains(id));
            model.holds.retain(|_, (_, until)| *until >= driver.now);
            assert_shown(&driver, name, model);
        }
    }
}

fn hold(id: &str, at: u64, ttl_ms: u64) -> Command {
    let id = id.to_owned();
    Command::Hold(Hold { id, at, ttl_ms })
}

fn action() -> impl Strategy<Value = Action> {
    let command = prop_oneof![
        (1..40_u64).prop_map(Command::StartPin),
        (1..40_u64).prop_map(Command::MovePin),
        (1..30_u64).prop_map(Command::Advance),
        ("[xy]", 1..40_u64, 1..9_u64).prop_map(|(id, at, ttl_ms)| hold(&id, at, ttl_ms)),
        "[xy]".prop_map(Command::Release),
    ];
    prop_oneof![
        6 => command.prop_map(Action::Run),
        1 => Just(Action::Expire),
        2 => (1..5_u64).prop_map(Action::Pass),
    ]
}

proptest! {
    #[test]
    fn safe_points_match_a_model(actions in prop::collection::vec((0..2_usize, 0..2_usize, action()), 1..40)) {
        check(actions);
    }
}

#[test]
fn only_new_names_and_holds_need_space() {
    let mut driver = Driver::at_version(8);
    let sender = (driver.open("s", Bytes::new()).unwrap(), 0);
    run(&mut driver, "db", sender, hold("old", 5, 1_000));
    driver.run(Body::NoSpace(NoSpace {
        raised: true,
        member: 1,
    }));
    for (name, command, expected) in [
        ("new", Command::Advance(9), None),
        ("new", Command::StartPin(9), None),
        ("db", hold("new", 5, 1_000), None),
        ("db", Command::StartPin(6), Some(Reply::At(6))),
        ("db", Command::MovePin(900), Some(Reply::At(900))),
        ("db", hold("old", 800, 1_000), Some(Reply::At(800))),
        ("db", Command::Advance(999), Some(Reply::At(800))),
        (
            "db",
            Command::Release("old".to_owned()),
            Some(Reply::Released(true)),
        ),
    ] {
        assert_eq!(
            run(&mut driver, name, sender, command.clone()),
            expected.map(Ok),
            "{command:?}"
        );
    }
}
