//! Tests sequences against a model: a set of keys, and the newest number.

use std::collections::BTreeSet;

use bytes::Bytes;
use conclave_core::{
    apply_version::ASCENDING_SEQUENCES_SINCE, machine::Outcome, replica::AnswerBody,
};
use conclave_primitives::{
    coordinator,
    sequence::{Reply, key},
};
use conclave_proto::internal::{
    DeleteRange, Put, SequenceCommand, SequenceNext, command::Body, sequence_command::Command,
};
use proptest::prelude::*;

use crate::harness::Driver;

#[derive(Clone, Copy, Debug)]
enum Action {
    Next,
    Forget,
    /// Writes the key of this number, as an import does.
    Put(u64),
    DeleteHighest,
}

fn run(driver: &mut Driver, command: Command) -> Reply {
    let body = coordinator::command(SequenceCommand {
        name: "s".to_owned(),
        command: Some(command),
        ..SequenceCommand::default()
    });
    match driver.run(body).outcome.map(|it| it.body) {
        Outcome::Done(AnswerBody::Machine(Ok(coordinator::Reply::Sequence(reply)))) => reply,
        other => panic!("{other:?}"),
    }
}

fn next(driver: &mut Driver) -> Reply {
    run(driver, Command::Next(SequenceNext::default()))
}

fn put(driver: &mut Driver, key: Bytes) {
    driver.run(Body::Put(Put {
        key,
        ..Put::default()
    }));
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => Just(Action::Next),
        1 => Just(Action::Forget),
        2 => prop_oneof![0..20_u64, 0..1_u64 << 62].prop_map(Action::Put),
        2 => Just(Action::DeleteHighest),
    ]
}

proptest! {
    #[test]
    fn a_number_is_above_all_keys_and_all_earlier_numbers(actions in prop::collection::vec(action(), 1..30)) {
        let mut driver = Driver::at_version(ASCENDING_SEQUENCES_SINCE);
        let (mut keys, mut newest) = (BTreeSet::new(), 0);
        for action in actions {
            match action {
                Action::Next => {
                    newest = newest.max(keys.last().copied().unwrap_or(0)) + 1;
                    keys.insert(newest);
                    prop_assert_eq!(next(&mut driver), Reply::Next(newest));
                }
                Action::Forget => {
                    run(&mut driver, Command::Forget(true));
                    newest = 0;
                }
                Action::Put(number) => {
                    put(&mut driver, key("s", number));
                    keys.insert(number);
                }
                Action::DeleteHighest => {
                    let key = key("s", keys.pop_last().unwrap_or(0));
                    driver.run(Body::DeleteRange(DeleteRange { key, ..DeleteRange::default() }));
                }
            }
        }
    }
}

#[test]
fn only_keys_that_a_sequence_could_have_issued_count_and_only_after_the_switch() {
    for (version, expected) in [
        (ASCENDING_SEQUENCES_SINCE - 1, 1),
        (ASCENDING_SEQUENCES_SINCE, 5),
    ] {
        let mut driver = Driver::at_version(version);
        let below = [&key("s", 9)[..], b"/note"].concat().into();
        for key in [key("s", 4), key("s", u64::MAX), below, "s/01/note".into()] {
            put(&mut driver, key);
        }
        assert_eq!(next(&mut driver), Reply::Next(expected));
    }
}
