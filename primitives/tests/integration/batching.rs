//! Tests of which requests may be delayed for batching, and which keys can have waiters.

use conclave_core::{
    ids::SessionId,
    machine::{Machine as _, Outcome, WaiterId},
    replica::AnswerBody,
    state::State,
};
use conclave_primitives::{Coordinator, coordinator::command};
use conclave_proto::internal::{
    Command, ElectCampaign, Entry, LockAcquire, LockRelease, OpenSession, Origin, Stamp,
    command::Body, primitive_command::Contention as Primitive,
};
use prost::Message as _;

fn run(state: &mut State<Coordinator>, body: Body) -> Outcome<AnswerBody<Coordinator>> {
    let entry = Entry {
        stamp: Some(Stamp::default()),
        commands: vec![Command {
            address: String::new(),
            origin: Some(Origin::default()),
            body: Some(body),
            caller: None,
        }],
    };
    let data = entry.encode_to_vec().into();
    let applied = state.apply(state.applied() + 1, 1, &data, |_| true);
    let mut outcomes = applied.expect("it is known").outcomes;
    match outcomes.pop().expect("one for each command").1 {
        Outcome::Done(response) => Outcome::Done(response.body),
        Outcome::Waiting(place) => Outcome::Waiting(place),
    }
}

fn open(state: &mut State<Coordinator>) -> SessionId {
    match run(state, Body::OpenSession(OpenSession::default())) {
        Outcome::Done(AnswerBody::SessionOpened { session, .. }) => session,
        other => panic!("{other:?}"),
    }
}

fn acquire(session: SessionId, plain: bool, wait_ms: Option<u64>) -> Primitive {
    Primitive::LockAcquire(LockAcquire {
        name: "it".to_owned(),
        session_id: session.0,
        wait_ms,
        plain,
        ..LockAcquire::default()
    })
}

fn campaign(session: SessionId, wait_ms: Option<u64>) -> Primitive {
    Primitive::ElectCampaign(ElectCampaign {
        name: "it".to_owned(),
        session_id: session.0,
        wait_ms,
        ..ElectCampaign::default()
    })
}

#[test]
fn only_an_acquire_that_joins_behind_another_waiter_may_be_delayed_for_batching() {
    let mut state = State::new(1);
    let [first, second, third] = [(); 3].map(|()| open(&mut state));
    let can_wait = |state: &State<Coordinator>, command: Primitive| {
        state.machine().can_wait(state.view(), &command.into())
    };
    assert!(!can_wait(&state, acquire(first, false, None)));
    run(&mut state, command(acquire(first, false, None)));
    assert!(!can_wait(&state, acquire(second, true, None)));
    run(&mut state, command(campaign(second, None)));
    for wait_ms in [None, Some(5_000)] {
        assert!(can_wait(&state, acquire(third, false, wait_ms)));
        assert!(can_wait(&state, acquire(third, true, wait_ms)));
        assert!(can_wait(&state, campaign(third, wait_ms)));
    }
    assert!(!can_wait(&state, acquire(third, false, Some(0))));
    assert!(!can_wait(&state, campaign(third, Some(0))));
    for there in [first, second] {
        assert!(!can_wait(&state, acquire(there, true, None)));
    }
    let release = Primitive::LockRelease(LockRelease::default());
    assert!(!can_wait(&state, release));
    let nobody = LockAcquire::default();
    assert!(!can_wait(&state, Primitive::LockAcquire(nobody)));
}

#[test]
fn only_keys_that_contain_a_session_can_have_waiters() {
    let may_be_awaited = |key: &'static str| {
        Coordinator::may_be_awaited(&WaiterId {
            revision: 7,
            key: key.into(),
        })
    };
    assert!(may_be_awaited("it/2a"));
    assert!(may_be_awaited("it/2a:owner"));
    assert!(!may_be_awaited("registry/pods/web"));
}
