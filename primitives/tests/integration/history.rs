//! Tests of what the history records, and of its size.

use bytes::Bytes;
use conclave_core::{
    history::{Category, Event},
    ids::SessionId,
    machine::Outcome,
    replica::AnswerBody,
};
use conclave_primitives::{
    contention::{Command as Lock, Query, QueryResult},
    coordinator,
    queue::Reply,
};
use conclave_proto::internal::{
    Command, DeleteRange, ElectCampaign, Entry, GrantLease, JobClaim, JobNack, LockAcquire,
    LockAcquireSet, LockForceRelease, LockSpec, NewJob, Put, Queue, QueueCommand, QueueConfigure,
    QueueFinish, QueuePut, QueueTake, RaiseApplyVersion, Stamp, command::Body,
    queue_command::Command as Jobs,
};
use prost::Message as _;

use crate::harness::{Driver, EPOCH_MS, ask};

fn events(driver: &Driver) -> Vec<Event> {
    let all = driver.state.system().history().events();
    let of = |category| all.newest_first(category, u64::MAX, b"");
    let mut events = Vec::from_iter(Category::ALL.into_iter().flat_map(of));
    events.sort_by_key(|event| event.number);
    events
}

/// Each event's name, action and holder.
fn story(driver: &Driver) -> Vec<String> {
    let line = |event: Event| {
        let holder = event.holder.map(|it| it.name).unwrap_or_default();
        format!("{} {} {holder}", event.name.escape_ascii(), event.action)
    };
    events(driver).into_iter().map(line).collect()
}

fn open(driver: &mut Driver, name: &str) -> SessionId {
    driver.open(name, Bytes::new()).unwrap()
}

fn acquire(driver: &mut Driver, session: SessionId) {
    driver.run(coordinator::command(Lock::LockAcquire(LockAcquire {
        name: "deploy".into(),
        session_id: session.0,
        ..LockAcquire::default()
    })));
}

fn close(driver: &mut Driver, session: SessionId) {
    driver.run(Body::CloseSession(conclave_proto::internal::CloseSession {
        session_id: session.0,
        attachment: 0,
    }));
}

fn force(driver: &mut Driver) {
    driver.run(coordinator::command(Lock::LockForceRelease(
        LockForceRelease {
            name: "deploy".into(),
            reason: "stuck".into(),
            ..LockForceRelease::default()
        },
    )));
}

#[test]
fn a_grant_begins_when_its_wait_ends() {
    let mut driver = Driver::at_version(6);
    let [ann, bob, cy] = ["ann", "bob", "cy"].map(|name| open(&mut driver, name));
    for session in [ann, bob, cy] {
        acquire(&mut driver, session);
    }
    driver.pass(10_000);
    close(&mut driver, ann);
    driver.pass(999);
    let listed = Query::Locks {
        name: Some("deploy".into()),
        after: String::new(),
        limit: 0,
    };
    let QueryResult::Locks { locks, .. } = ask(&driver.state, listed) else {
        panic!("no locks");
    };
    let ages = (locks[0].holder.since_ms, locks[0].waiters[0].since_ms);
    assert_eq!(ages, (999, 10_999));

    // Too brief to record, unlike the next one, which ends abnormally.
    close(&mut driver, bob);
    force(&mut driver);
    assert_eq!(story(&driver), ["deploy closed ann", "deploy forced cy"]);
    let span = |event: &Event| (event.since_ms - EPOCH_MS, event.time_ms - EPOCH_MS);
    let spans = Vec::from_iter(events(&driver).iter().map(span));
    assert_eq!(spans, [(0, 10_000), (10_999, 10_999)]);
}

#[test]
fn an_expiry_names_the_session_in_each_lock_of_a_set_and_in_its_term() {
    let mut driver = Driver::at_version(6);
    let ann = open(&mut driver, "ann");
    let spec = |name: &str| LockSpec {
        name: name.into(),
        ..LockSpec::default()
    };
    driver.run(coordinator::command(Lock::LockAcquireSet(LockAcquireSet {
        locks: vec![spec("a"), spec("b")],
        session_id: ann.0,
        ..LockAcquireSet::default()
    })));
    driver.run(coordinator::command(Lock::ElectCampaign(ElectCampaign {
        name: "primary".into(),
        session_id: ann.0,
        ..ElectCampaign::default()
    })));
    driver.expire(ann);
    let names = [&format!("{:x}", ann.0), "a", "b", "primary"];
    assert_eq!(story(&driver), names.map(|it| format!("{it} expired ann")));
}

#[test]
fn keys_and_leases_like_those_of_kubernetes_add_nothing() {
    let mut driver = Driver::at_version(6);
    driver.run(Body::GrantLease(GrantLease {
        session_id: 7,
        ttl_ms: 15_000,
    }));
    let keys = [("/registry/pods/web/abc", 0), ("/registry/events/web/1", 7)];
    for (key, lease) in keys {
        driver.run(Body::Put(Put {
            key: key.into(),
            lease,
            ..Put::default()
        }));
    }
    assert_eq!(driver.state.system().history().started_grants().count(), 0);
    driver.pass(60_000);
    driver.run(Body::DeleteRange(DeleteRange {
        key: keys[0].0.into(),
        ..DeleteRange::default()
    }));
    driver.expire(SessionId(7));
    assert_eq!(story(&driver), [""; 0]);
}

#[test]
fn recording_begins_with_version_6_and_changes_no_revision_or_size() {
    let mut drivers = [5, 6].map(Driver::at_version);
    for driver in &mut drivers {
        let ann = open(driver, "ann");
        acquire(driver, ann);
        force(driver);
        acquire(driver, ann);
        driver.pass(5_000);
    }
    let totals = |driver: &Driver| (driver.state.keyspace().revision(), driver.state.bytes());
    assert_eq!(totals(&drivers[0]), totals(&drivers[1]));
    assert_eq!(drivers.each_ref().map(|it| events(it).len()), [0, 1]);

    let [old, _] = &mut drivers;
    old.run(Body::RaiseApplyVersion(RaiseApplyVersion { version: 6 }));
    force(old);
    assert_eq!(events(old)[0].since_ms, 0, "the grant's start is unknown");
    let kept = old.state.system().history().events();
    assert_eq!(kept.complete_since_ms(Category::Terms), EPOCH_MS + 5_000);
}

/// Applies a command without the driver's checks, which take time in proportion to the state.
fn quickly(driver: &mut Driver, command: Jobs) -> Reply {
    driver.now += 1;
    let command = QueueCommand {
        command: Some(command),
        ..QueueCommand::default()
    };
    let entry = Entry {
        stamp: Some(Stamp {
            log_time_ms: driver.now,
            agreed_date_ms: EPOCH_MS + driver.now,
            ..Stamp::default()
        }),
        commands: vec![Command {
            origin: Some(conclave_proto::internal::Origin::default()),
            body: Some(coordinator::command(command)),
            ..Command::default()
        }],
    };
    let (index, data) = (driver.state.applied() + 1, entry.encode_to_vec().into());
    let mut applied = driver.state.apply(index, 1, &data, |_| true).unwrap();
    match applied.outcomes.remove(0).1.map(|it| it.body) {
        Outcome::Done(AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply)))) => reply,
        other => panic!("{other:?}"),
    }
}

/// Fails an attempt of each of the queue's jobs, and returns how many there are.
fn fail_all(driver: &mut Driver) -> u64 {
    let take = QueueTake {
        queue: "q".into(),
        max: 1_000,
        wait_ms: Some(0),
        ..QueueTake::default()
    };
    let Reply::Taken(taken) = quickly(driver, Jobs::Take(take)) else {
        panic!("no jobs");
    };
    let nacks = taken.iter().map(|it| JobNack {
        claim: Some(JobClaim {
            number: it.number,
            token: it.token,
        }),
        error: "connection refused by the payment service".into(),
        delay_ms: Some(0),
        dead: false,
    });
    let finish = QueueFinish {
        nacks: nacks.collect(),
        ..QueueFinish::default()
    };
    quickly(driver, Jobs::Finish(finish));
    taken.len() as u64
}

#[test]
fn a_flood_of_failures_stays_in_its_space_and_evicts_no_forced_release() {
    let count = std::env::var("CONCLAVE_HISTORY_EVENTS").map_or(100_000, |it| it.parse().unwrap());
    let mut driver = Driver::at_version(6);
    let ann = open(&mut driver, "ann");
    acquire(&mut driver, ann);
    force(&mut driver);
    let settings = Queue {
        attempts_max: Some(u32::MAX),
        ..Queue::default()
    };
    let configure = QueueConfigure {
        queue: "q".into(),
        settings: Some(settings),
    };
    quickly(&mut driver, Jobs::Configure(configure));
    let job = NewJob {
        queue: "q".into(),
        ..NewJob::default()
    };
    let jobs = vec![job; 1_000];
    quickly(&mut driver, Jobs::Put(QueuePut { jobs }));
    let mut failures = 0;
    while failures < count {
        failures += fail_all(&mut driver);
        let bytes = driver.state.system().history().events().bytes();
        assert!(bytes <= Category::Attempts.bytes_max() + 1_000, "{bytes}");
    }
    // This passes the full history through a checkpoint.
    driver.pass(0);
    let events = events(&driver);
    assert_eq!(events[0].action, "forced");
    let (oldest, newest) = (&events[2], events.last().unwrap());
    assert_eq!(newest.number, failures + 2);
    assert_eq!(
        newest.number - oldest.number,
        events.len() as u64 - 3,
        "no gaps"
    );
    let kept = driver.state.system().history().events();
    let complete_ms = kept.complete_since_ms(Category::Attempts);
    assert!((oldest.time_ms - 2..=oldest.time_ms).contains(&complete_ms));
    assert_eq!(kept.complete_since_ms(Category::Administration), 0);
}
