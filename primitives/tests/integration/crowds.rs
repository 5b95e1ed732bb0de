//! Tests shared locks and barriers at their limits, where one command ends many waits.

use conclave_core::{
    limits,
    machine::{Machine as _, Outcome},
    replica::AnswerBody,
    state::{Applied, State},
};
use conclave_primitives::{
    Coordinator,
    barrier::Opened,
    contention::{Command, Query, QueryResult, Rejection, Reply},
    coordinator::command,
};
use conclave_proto::internal::{
    BarrierCommand, CloseSession, DeleteRange, LockAcquireSet, LockSpec, command::Body,
};

use crate::{
    barriers::of_barrier,
    bounds::{apply, open},
    harness::{ask, lock_result},
};

fn acquire(session_id: i64, owner: usize, names: &[&str], shared: bool) -> Body {
    let spec = |name: &&str| LockSpec {
        name: (*name).to_owned(),
        shared,
        ..LockSpec::default()
    };
    command(Command::LockAcquireSet(LockAcquireSet {
        locks: names.iter().map(spec).collect(),
        session_id,
        owner: owner.to_string(),
        ..LockAcquireSet::default()
    }))
}

fn close(session_id: i64) -> Body {
    Body::CloseSession(CloseSession {
        session_id,
        attachment: 0,
    })
}

fn rejection(state: &mut State<Coordinator>, body: Body) -> Option<Rejection> {
    match apply(state, [body]).outcomes.remove(0).1.map(|it| it.body) {
        Outcome::Done(AnswerBody::Machine(result)) => lock_result(result).err(),
        _ => None,
    }
}

fn grants(applied: Applied<Coordinator>) -> usize {
    let results = applied
        .resolved
        .into_iter()
        .map(|it| lock_result(it.result));
    results
        .filter(|it| matches!(it, Ok(Reply::Granted { .. })))
        .count()
}

fn assert_rebuilds(state: &State<Coordinator>) {
    let rebuilt = Coordinator::rebuild(state.keyspace(), state.records());
    assert!(
        *state.machine() == rebuilt,
        "the index differs from a rebuilt one"
    );
}

#[test]
fn the_largest_barrier_opens_with_one_generation_and_distinct_indexes() {
    let mut state = State::new(1);
    let parties = limits::BARRIER_PARTIES_MAX;
    let arrive = command(BarrierCommand {
        name: "start".to_owned(),
        session_id: open(&mut state),
        parties,
        ..BarrierCommand::default()
    });
    let early = apply(&mut state, (1..parties).map(|_| arrive.clone()));
    assert!(early.resolved.is_empty());
    let generation = state.keyspace().revision() + 1;
    // The second arrival in this entry belongs to the next generation.
    let resolved = apply(&mut state, [arrive.clone(), arrive]).resolved;
    assert!(resolved.is_sorted_by_key(|it| it.place.revision));
    let opened = resolved.into_iter().map(|it| of_barrier(it.result));
    assert!(opened.eq((0..parties).map(|index| Ok(Opened { generation, index }))));
    assert_eq!(state.records().len(), 1);
    assert_rebuilds(&state);
}

#[test]
fn a_lock_takes_a_limited_number_of_readers_and_grants_them_together() {
    let mut state = State::new(1);
    let [writer, one, other, late] = [(); 4].map(|()| open(&mut state));
    apply(&mut state, [acquire(writer, 0, &["db"], false)]);
    let readers =
        (0..limits::LOCK_SHARED_MAX).map(|it| acquire([one, other][it % 2], it, &["db"], true));
    assert_eq!(grants(apply(&mut state, readers)), 0);
    let reader = acquire(late, 0, &["free", "db"], true);
    assert_eq!(
        rejection(&mut state, reader.clone()),
        Some(Rejection::TooManyShared)
    );
    assert_eq!(state.keyspace().len(), 1 + limits::LOCK_SHARED_MAX);
    assert_eq!(
        rejection(&mut state, acquire(late, 1, &["db"], false)),
        None
    );
    let QueryResult::Deadlocks {
        deadlocks,
        is_truncated,
        ..
    } = ask(&state, Query::Deadlocks)
    else {
        panic!("not a list of deadlocks");
    };
    assert!(deadlocks.is_empty() && is_truncated);

    assert_eq!(
        grants(apply(&mut state, [close(writer)])),
        limits::LOCK_SHARED_MAX
    );
    assert_eq!(grants(apply(&mut state, [close(one)])), 0);
    assert_eq!(rejection(&mut state, reader), None);
    assert_eq!(grants(apply(&mut state, [close(other)])), 1);
    assert_eq!((state.keyspace().len(), state.records().len()), (3, 1));
    assert_rebuilds(&state);
}

#[test]
fn a_session_full_of_sets_leaves_nothing_behind() {
    let mut state = State::new(1);
    let (full, next) = (open(&mut state), open(&mut state));
    let sets = limits::SESSION_LOCKS_MAX / 2;
    let pairs = (1..sets).map(|owner| acquire(full, owner, &["a", "b"], true));
    assert_eq!(grants(apply(&mut state, pairs)), sets - 1);
    let three = acquire(full, 0, &["a", "b", "c"], true);
    assert_eq!(rejection(&mut state, three), Some(Rejection::TooManyLocks));
    assert_eq!(
        rejection(&mut state, acquire(full, 0, &["a", "b"], true)),
        None
    );
    apply(&mut state, [acquire(next, 0, &["b"], false)]);
    let ended = apply(&mut state, [close(full)]);
    assert_eq!(ended.events.len(), sets + 1);
    assert_eq!(grants(ended), 1);
    assert_eq!((state.keyspace().len(), state.records().len()), (1, 0));
    assert_rebuilds(&state);
}

#[test]
fn deleting_a_queue_removes_its_waiting_sets_from_all_others() {
    let mut state = State::new(1);
    let (session, next) = (open(&mut state), open(&mut state));
    let sets = 3 * limits::LOCK_SETS_SWEPT_MAX + 1;
    apply(&mut state, [acquire(session, 0, &["a"], false)]);
    apply(
        &mut state,
        (1..=sets).map(|owner| acquire(session, owner, &["a", "b"], false)),
    );
    apply(&mut state, [acquire(next, 0, &["b"], false)]);
    let delete = DeleteRange {
        key: "a/".into(),
        end: "a0".into(),
        previous: false,
    };
    let deleted = apply(&mut state, [Body::DeleteRange(delete)]);
    assert_eq!(deleted.resolved.len(), sets + 1);
    assert_eq!(grants(deleted), 1);
    assert_eq!((state.keyspace().len(), state.records().len()), (1, 0));
    assert_rebuilds(&state);
}
