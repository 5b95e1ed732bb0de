//! Tests of per-session limits, which exist because listing, takeover and cleanup take one step.

use conclave_core::{
    ids::SessionId,
    limits,
    machine::Outcome,
    replica::{Answer, AnswerBody},
    state::{Applied, State},
};
use conclave_primitives::{
    Coordinator,
    contention::Rejection::TooManyLocks,
    coordinator::{Rejection, command},
};
use conclave_proto::internal::{
    Command, DeleteRange, ElectCampaign, Entry, LockAcquire, LockRelease, OpenSession, Origin, Put,
    Stamp, command::Body, primitive_command::Contention as Primitive,
};
use prost::Message as _;

/// Applies commands in one entry.
pub(crate) fn apply(
    state: &mut State<Coordinator>,
    bodies: impl IntoIterator<Item = Body>,
) -> Applied<Coordinator> {
    let command = |body| Command {
        address: String::new(),
        origin: Some(Origin::default()),
        body: Some(body),
        caller: None,
    };
    let entry = Entry {
        stamp: Some(Stamp::default()),
        commands: bodies.into_iter().map(command).collect(),
    };
    let data = entry.encode_to_vec().into();
    let applied = state.apply(state.applied() + 1, 1, &data, |_| true);
    applied.expect("all of them are known")
}

fn run(
    state: &mut State<Coordinator>,
    bodies: impl Iterator<Item = Body>,
) -> Vec<Outcome<Answer<Coordinator>>> {
    let outcomes = apply(state, bodies).outcomes.into_iter();
    outcomes.map(|(_, outcome)| outcome).collect()
}

pub(crate) fn open(state: &mut State<Coordinator>) -> i64 {
    let open = Body::OpenSession(OpenSession::default());
    match run(state, std::iter::once(open)).pop() {
        Some(Outcome::Done(Answer {
            body: AnswerBody::SessionOpened { session, .. },
            ..
        })) => session.0,
        other => panic!("{other:?}"),
    }
}

/// Requests the given locks. Returns the create revisions of the accepted contenders.
fn acquire(
    state: &mut State<Coordinator>,
    session_id: i64,
    numbers: std::ops::Range<usize>,
) -> Vec<u64> {
    let acquire = |number| {
        command(Primitive::LockAcquire(LockAcquire {
            name: format!("l{number}"),
            session_id,
            ..LockAcquire::default()
        }))
    };
    places(run(state, numbers.map(acquire)))
}

/// Like `acquire`, for elections.
fn campaign(
    state: &mut State<Coordinator>,
    session_id: i64,
    numbers: std::ops::Range<usize>,
) -> Vec<u64> {
    let campaign = |number| {
        command(Primitive::ElectCampaign(ElectCampaign {
            name: format!("e{number}"),
            session_id,
            ..ElectCampaign::default()
        }))
    };
    places(run(state, numbers.map(campaign)))
}

fn places(outcomes: Vec<Outcome<Answer<Coordinator>>>) -> Vec<u64> {
    let places = outcomes.into_iter().filter_map(|outcome| match outcome {
        Outcome::Waiting(place) => Some(place.revision),
        Outcome::Done(Answer {
            body: AnswerBody::Machine(Err(Rejection::Contention(TooManyLocks))),
            ..
        }) => None,
        other => panic!("{other:?}"),
    });
    places.collect()
}

#[test]
fn a_session_at_its_lock_limit_can_acquire_another_only_after_a_release() {
    let mut state = State::new(1);
    let (one, other) = (open(&mut state), open(&mut state));
    let max = limits::SESSION_LOCKS_MAX;
    let places = acquire(&mut state, one, 0..max + 3);
    assert_eq!(places.len(), max);
    assert_eq!(acquire(&mut state, other, max..max + 3).len(), 3);
    let release = LockRelease {
        name: "l0".to_owned(),
        session_id: one,
        token: places[0],
        ..LockRelease::default()
    };
    let release = command(Primitive::LockRelease(release));
    run(&mut state, std::iter::once(release));
    assert_eq!(acquire(&mut state, one, max..max + 3).len(), 1);
}

#[test]
fn elections_count_towards_the_lock_limit_of_a_session() {
    let mut state = State::new(1);
    let session = open(&mut state);
    let max = limits::SESSION_LOCKS_MAX;
    assert_eq!(acquire(&mut state, session, 0..1).len(), 1);
    assert_eq!(campaign(&mut state, session, 0..max).len(), max - 1);
    assert_eq!(acquire(&mut state, session, 1..2), [0; 0]);
    // An etcd client deletes one contender.
    let delete = DeleteRange {
        key: "e0/".into(),
        end: "e00".into(),
        previous: false,
    };
    run(&mut state, std::iter::once(Body::DeleteRange(delete)));
    assert_eq!(acquire(&mut state, session, 1..3).len(), 1);
}

#[test]
fn plain_keys_do_not_count_towards_the_lock_limit_of_their_session() {
    let mut state = State::new(1);
    let (one, other) = (open(&mut state), open(&mut state));
    let max = limits::SESSION_LOCKS_MAX;
    let put = |number| {
        Body::Put(Put {
            // Includes keys that look like contenders of another session.
            key: match number % 2 {
                0 => format!("services/web/{number}"),
                _ => format!("l{number}/{}", SessionId(other)),
            }
            .into(),
            lease: one,
            ..Put::default()
        })
    };
    run(&mut state, (0..max + 1).map(put));
    assert_eq!(state.keyspace().keys_bound(SessionId(one)), max + 1);
    assert_eq!(acquire(&mut state, one, max + 1..max + 4).len(), 3);
}
