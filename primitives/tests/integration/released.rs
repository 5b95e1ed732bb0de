//! The machine of release 0.1.3 still returns its own types, with their reserved names.

use conclave_core::{
    limits,
    machine::{Machine as _, Outcome},
    replica::AnswerBody,
    state::State,
};
use conclave_primitives::{
    Coordinator, Primitives, Query, QueryResult, Rejection, command, coordinator,
    queue::{self, Conflict, Search},
};
use conclave_proto::internal::{
    Command, Entry, NewJob, Origin, QueueCommand, QueuePut, RaiseApplyVersion, command::Body,
    queue_command,
};
use prost::Message as _;

fn run(state: &mut State<Primitives>, body: Body) -> AnswerBody<Primitives> {
    let command = Command {
        origin: Some(Origin::default()),
        body: Some(body),
        ..Command::default()
    };
    let commands = vec![command];
    let entry = Entry {
        stamp: None,
        commands,
    }
    .encode_to_vec()
    .into();
    let mut applied = state
        .apply(state.applied() + 1, 1, &entry, |_| true)
        .unwrap();
    match applied.outcomes.remove(0).1 {
        Outcome::Done(response) => response.body,
        waiting => panic!("{waiting:?}"),
    }
}

fn put(key: &str) -> Body {
    let job = NewJob {
        queue: "q".to_owned(),
        batch: "b".to_owned(),
        key: key.to_owned(),
        body: vec![0; 1_000_000].into(),
        ..NewJob::default()
    };
    command(QueueCommand {
        command: Some(queue_command::Command::Put(QueuePut { jobs: vec![job] })),
        ..QueueCommand::default()
    })
}

#[test]
fn conflicts_batches_and_searches_keep_their_released_forms() {
    let mut state = State::new(1);
    let version = Primitives::apply_version_max();
    assert_eq!(version, 6);
    run(
        &mut state,
        Body::RaiseApplyVersion(RaiseApplyVersion { version }),
    );

    let AnswerBody::Machine(response) = run(&mut state, put("key")) else {
        panic!("not the machine's response");
    };
    let full = queue::Rejection::Full("_conclave/conflict/3/q".to_owned());
    assert_eq!(full.conflict(), Some((Conflict::BatchWithKey, "q")));
    assert_eq!(response, Err(Rejection::Queue(full)));
    assert_eq!(Primitives::recall(&Primitives::keep(&response)), response);

    run(&mut state, put(""));
    let (machine, batch) = (state.machine(), Query::Queue(queue::Query::batch("b")));
    let found = machine.query(state.view(), batch);
    let QueryResult::Queue(queue::QueryResult::Queues { queues, .. }) = found else {
        panic!("{found:?}");
    };
    assert_eq!((queues[0].counts.ready, queues[0].totals.put), (1, 1));
    let mut search = Search::default();
    search.queue = "q".to_owned();
    let found = machine.find_jobs(state.view(), &search, (0, 0)).unwrap();
    assert_eq!(found.jobs.len(), 1);
    // Only a few searches of such large jobs fit into one iteration of the event loop.
    let work = Coordinator::work(&coordinator::QueryResult::Search(found));
    assert!(work >= limits::READ_STEPS_PER_TURN_MAX / 5, "{work}");
}
