//! Tests that the reported state size, which the quota limits, is close to the memory really used.
//!
//! This binary has a single test, so that all allocations belong to the state. Allocators add a few
//! percent by rounding up.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

use std::alloc::System;

use bytes::Bytes;
use cap::Cap;
use conclave_core::{
    machine::{Machine as _, Outcome},
    replica::{Answer, AnswerBody},
    state::State,
};
use conclave_primitives::{Coordinator, coordinator, queue};
use conclave_proto::internal::{
    Command, Compact, DeleteRange, Entry, JobClaim, JobNack, LockAcquire, LockRelease, NewJob,
    OpenSession, Operation, Origin, Put, QueueCommand, QueueConfigureGroup, QueueFinish, QueuePut,
    QueueTake, Request, Stamp, Txn, command::Body, operation::Operation as Kind,
    primitive_command::Contention as Primitive, queue_command,
};
use prost::Message as _;

#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

/// How far the reported size may be below the allocated memory.
const OVER_PERCENT_MAX: u64 = 25;
/// How far it may be above. Overestimating only fills the quota early. The worst case is many
/// versions of few keys, which use little more than half their reported size.
const UNDER_PERCENT_MAX: u64 = 80;
/// The same for a backlog, which uses about half: released versions fix what a job counts.
const UNDER_PERCENT_OF_JOBS_MAX: u64 = 105;
/// The memory of a waiting job with a body of 100 bytes.
const WAITING_JOB_BYTES_MAX: usize = 240;
/// Commands per entry.
const BATCH_SIZE: usize = 256;

type Done = Answer<Coordinator>;

struct Fixture {
    state: State<Coordinator>,
}

impl Fixture {
    fn new() -> Self {
        Self {
            state: State::new(7),
        }
    }

    /// Applies commands in batches, as from a log, and returns their outcomes.
    fn run(&mut self, commands: impl IntoIterator<Item = Body>) -> Vec<Outcome<Done>> {
        let mut commands = commands.into_iter().peekable();
        let mut outcomes = Vec::new();
        while commands.peek().is_some() {
            let lot = commands.by_ref().take(BATCH_SIZE).map(|body| Command {
                address: String::new(),
                origin: Some(Origin::default()),
                body: Some(body),
                caller: None,
            });
            let entry = Entry {
                stamp: Some(Stamp::default()),
                commands: lot.collect(),
            };
            let data: Bytes = entry.encode_to_vec().into();
            let index = self.state.applied() + 1;
            let applied = self.state.apply(index, 1, &data, |_| true).unwrap();
            let each = applied.outcomes.into_iter().map(|(_, outcome)| outcome);
            outcomes.extend(each);
        }
        outcomes
    }

    fn open(&mut self, count: u64) -> Vec<i64> {
        let opened = self.run((0..count).map(|number| {
            Body::OpenSession(OpenSession {
                ttl_ms: 10_000,
                name: format!("worker-{number}"),
                metadata: Default::default(),
                secret: secret(number).into(),
            })
        }));
        let ids = opened.into_iter().map(|outcome| match outcome {
            Outcome::Done(Done {
                body: AnswerBody::SessionOpened { session, .. },
                ..
            }) => session.0,
            other => panic!("{other:?}"),
        });
        ids.collect()
    }
}

fn secret(number: u64) -> Vec<u8> {
    let spread = u128::from(number + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835);
    spread.to_le_bytes().to_vec()
}

fn acquire(name: String, session_id: i64, number: u64) -> Body {
    coordinator::command(Primitive::LockAcquire(LockAcquire {
        name,
        session_id,
        request: Some(Request {
            number,
            // The client has received all earlier responses.
            acknowledged: number - 1,
            ..Request::default()
        }),
        ..LockAcquire::default()
    }))
}

fn put(key: String, value_bytes: usize) -> Body {
    write(Kind::Put(Put {
        key: key.into(),
        value: vec![7; value_bytes].into(),
        ..Put::default()
    }))
}

fn write(kind: Kind) -> Body {
    Body::Txn(Txn {
        compares: Vec::new(),
        success: vec![Operation {
            operation: Some(kind),
        }],
        failure: Vec::new(),
    })
}

fn plain_keys() -> Fixture {
    let mut made = Fixture::new();
    made.run((0..60_000).map(|number| put(format!("config/service/{number:08}"), 60)));
    made
}

fn versions_of_few_keys() -> Fixture {
    let mut made = Fixture::new();
    made.run((0..60_000).map(|number| put(format!("config/service/{:08}", number % 5_000), 60)));
    made
}

/// The history is compacted, so only the short values count.
fn shortened_values() -> Fixture {
    let mut made = Fixture::new();
    for bytes in [200, 1] {
        made.run((0..20_000).map(|number| put(format!("config/service/{number:08}"), bytes)));
    }
    let revision = made.state.keyspace().revision();
    made.run([Body::Compact(Compact { revision })]);
    while made.state.keyspace().has_superseded() {
        made.run([put("sweeps".to_owned(), 1)]);
    }
    made
}

fn keys_in_own_directories() -> Fixture {
    let mut made = Fixture::new();
    made.run((0..20_000).map(|number| put(format!("services/{number:08}/address"), 60)));
    made
}

fn deleted_keys() -> Fixture {
    let mut made = Fixture::new();
    for round in 0..60 {
        made.run((0..1_000).map(|number| put(format!("job/{round}/{number}"), 60)));
        let (key, end) = (format!("job/{round}/"), format!("job/{round}0"));
        made.run([write(Kind::DeleteRange(DeleteRange {
            key: key.into(),
            end: end.into(),
            previous: false,
        }))]);
    }
    made
}

fn large_values() -> Fixture {
    let mut made = Fixture::new();
    made.run((0..1_000).map(|number| put(format!("blob/{number}"), 20_000)));
    made
}

fn held_locks() -> Fixture {
    let mut made = Fixture::new();
    let sessions = made.open(60);
    for number in 0..1_000 {
        let at = sessions.iter().enumerate();
        made.run(at.map(|(at, id)| acquire(format!("bench-{at}-{number}"), *id, number + 1)));
    }
    made
}

fn sessions_with_a_lock_each() -> Fixture {
    let mut made = Fixture::new();
    let sessions = made.open(30_000);
    let each = (0..).zip(&sessions);
    made.run(each.map(|(number, id)| acquire(format!("shard/{number}"), *id, 1)));
    made
}

fn waiters() -> Fixture {
    let mut made = Fixture::new();
    let sessions = made.open(30_000);
    made.run(sessions.iter().map(|id| acquire("hot".to_owned(), *id, 1)));
    made
}

fn released_locks() -> Fixture {
    let mut made = Fixture::new();
    let sessions = made.open(60);
    for number in 0..1_000 {
        let name = |at: usize| format!("bench-{at}");
        let at = sessions.iter().enumerate();
        let held = made.run(at.map(|(at, id)| acquire(name(at), *id, number + 1)));
        // The lock is granted in the same entry, with the waiter's revision as its token.
        let tokens = held.into_iter().map(|outcome| match outcome {
            Outcome::Waiting(place) => place.revision,
            other => panic!("{other:?}"),
        });
        let tokens: Vec<_> = tokens.collect();
        made.run(tokens.into_iter().enumerate().map(|(at, token)| {
            coordinator::command(Primitive::LockRelease(LockRelease {
                name: name(at),
                session_id: sessions[at],
                token,
                ..LockRelease::default()
            }))
        }));
    }
    made
}

fn of_queue(command: queue_command::Command) -> Body {
    coordinator::command(QueueCommand {
        command: Some(command),
        ..QueueCommand::default()
    })
}

/// Jobs of 100 bytes, each with the given queue, and the given name as its group and key.
fn jobs(place: fn(u32) -> (String, String)) -> Fixture {
    let mut made = Fixture::new();
    made.run((0..20_000).map(place).map(|(queue, group)| {
        let job = NewJob {
            queue,
            key: group.clone(),
            group,
            body: vec![7; 100].into(),
            ..NewJob::default()
        };
        of_queue(queue_command::Command::Put(QueuePut { jobs: vec![job] }))
    }));
    made
}

fn failed(mut made: Fixture) -> Fixture {
    loop {
        let take = queue_command::Command::Take(QueueTake {
            queue: "q".to_owned(),
            max: 1_000,
            wait_ms: Some(0),
            ..QueueTake::default()
        });
        let taken = match made.run([of_queue(take)]).remove(0).map(|it| it.body) {
            Outcome::Done(AnswerBody::Machine(Ok(coordinator::Reply::Queue(
                queue::Reply::Taken(taken),
            )))) if !taken.is_empty() => taken,
            _ => return made,
        };
        let nacks = taken.iter().map(|it| JobNack {
            claim: Some(JobClaim {
                number: it.number,
                token: it.token,
                ..JobClaim::default()
            }),
            error: "e".repeat(64),
            ..JobNack::default()
        });
        made.run([of_queue(queue_command::Command::Finish(QueueFinish {
            nacks: nacks.collect(),
            ..QueueFinish::default()
        }))]);
    }
}

/// Groups without jobs, each with a pause and so with a record and a timer.
fn paused_groups() -> Fixture {
    let mut made = Fixture::new();
    made.run((0..20_000).map(|number| {
        of_queue(queue_command::Command::ConfigureGroup(
            QueueConfigureGroup {
                queue: "q".to_owned(),
                group: format!("customer-{number}"),
                paused: Some(true),
                pause_ms: Some(60_000),
                ..QueueConfigureGroup::default()
            },
        ))
    }));
    made
}

/// Waits for a hundred queues each. This many of them name the same ones.
fn waits_for_queues(alike: usize) -> Fixture {
    let mut made = Fixture::new();
    made.run((0..200).map(|wait| {
        let name = |at| format!("queue-{:08}-{at:05}", wait / alike);
        of_queue(queue_command::Command::Take(QueueTake {
            queue: name(0),
            more_queues: (1..100).map(name).collect(),
            ..QueueTake::default()
        }))
    }));
    made
}

#[test]
#[expect(clippy::print_stdout, reason = "the sizing page quotes these figures")]
#[ignore = ".ci/run models"]
fn the_reported_state_size_is_close_to_the_allocated_memory() {
    type Make = fn() -> Fixture;
    let mixes: [(&str, Make); 17] = [
        ("plain keys", plain_keys),
        ("versions of few keys", versions_of_few_keys),
        ("shortened values", shortened_values),
        ("keys in own directories", keys_in_own_directories),
        ("deleted keys", deleted_keys),
        ("large values", large_values),
        ("held locks", held_locks),
        ("released locks", released_locks),
        ("sessions with a lock each", sessions_with_a_lock_each),
        ("waiters", waiters),
        ("failed jobs", || {
            failed(jobs(|_| ("q".into(), String::new())))
        }),
        ("failed groups", || {
            failed(jobs(|at| ("q".into(), at.to_string())))
        }),
        ("paused groups", paused_groups),
        ("waits for the same queues", || waits_for_queues(200)),
        ("waits for different queues", || waits_for_queues(1)),
        ("queues", || jobs(|at| (at.to_string(), String::new()))),
        ("queues with a group", || {
            jobs(|at| (at.to_string(), "g".into()))
        }),
    ];
    let (mut measured, mut is_off) = (Vec::new(), false);
    for (name, make) in mixes {
        let before = ALLOCATOR.allocated();
        let made = make();
        let takes = (ALLOCATOR.allocated() - before) as u64;
        let counts = made.state.bytes() + made.state.machine().footprint().uncounted_bytes;
        measured.push(format!("{name}: takes {takes} bytes, counts for {counts}"));
        is_off |= takes.saturating_sub(counts) * 100 > takes * OVER_PERCENT_MAX;
        let under_percent_max = match made.state.machine().footprint().job_bytes {
            0 => UNDER_PERCENT_MAX,
            _ => UNDER_PERCENT_OF_JOBS_MAX,
        };
        is_off |= counts.saturating_sub(takes) * 100 > takes * under_percent_max;
    }
    let before = ALLOCATOR.allocated();
    let backlog = jobs(|_| ("thumbnails".into(), String::new()));
    let job_bytes = (ALLOCATOR.allocated() - before) / backlog.state.records().len();
    println!("{measured:#?}\na waiting job: {job_bytes} bytes");
    assert!(job_bytes <= WAITING_JOB_BYTES_MAX, "{job_bytes}");
    assert!(!is_off, "{measured:#?}");
}
