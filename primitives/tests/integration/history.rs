//! Tests of what the history records, and of its size.

use bytes::Bytes;
use conclave_core::{
    history::{Category, Event},
    ids::SessionId,
    machine::Outcome,
    replica::AnswerBody,
    state::describe_deleted,
};
use conclave_primitives::{
    contention::{Command as Lock, Query, QueryResult},
    coordinator,
    queue::Reply,
};
use conclave_proto::internal::{
    AcceptClocks, Command, DeleteRange, ElectCampaign, Entry, GrantLease, JobClaim, JobNack,
    LockAcquire, LockAcquireSet, LockForceRelease, LockSpec, NewJob, Operation, Put, Queue,
    QueueCommand, QueueConfigure, QueueFinish, QueuePut, QueueTake, RaiseApplyVersion, RevokeLease,
    Stamp, Txn, command::Body, operation, queue_command::Command as Jobs,
};
use prost::Message as _;

use crate::harness::{Driver, EPOCH_MS, ask};

pub(crate) fn events(driver: &Driver) -> Vec<Event> {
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

/// Enqueues jobs that never die.
fn fill(driver: &mut Driver, queue: &str, count: usize) {
    let settings = Queue {
        attempts_max: Some(u32::MAX),
        ..Queue::default()
    };
    let configure = QueueConfigure {
        queue: queue.into(),
        settings: Some(settings),
    };
    quickly(driver, Jobs::Configure(configure));
    let job = NewJob {
        queue: queue.into(),
        ..NewJob::default()
    };
    let jobs = vec![job; count];
    quickly(driver, Jobs::Put(QueuePut { jobs }));
}

/// Fails an attempt of each of the queue's jobs, and returns how many there are.
fn fail_all(driver: &mut Driver, queue: &str) -> u64 {
    let take = QueueTake {
        queue: queue.into(),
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
            ..JobClaim::default()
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
    fill(&mut driver, "q", 1_000);
    let mut failures = 0;
    while failures < count {
        failures += fail_all(&mut driver, "q");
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

#[test]
fn a_busy_queue_evicts_only_its_own_failures() {
    let mut driver = Driver::at_version(7);
    fill(&mut driver, "quiet", 1);
    fill(&mut driver, "busy", 1_000);
    for _ in 0..80 {
        fail_all(&mut driver, "quiet");
        fail_all(&mut driver, "busy");
    }
    // This passes the full history through a checkpoint.
    driver.pass(0);
    let kept = driver.state.system().history().events();
    let size = Category::Attempts.bytes_max();
    assert!((size * 9 / 10..size + 1_000).contains(&kept.bytes()));
    let attempts = Vec::from_iter(kept.newest_first(Category::Attempts, u64::MAX, b""));
    assert!(attempts.is_sorted_by(|a, b| a.number > b.number));
    assert_eq!(attempts.iter().filter(|it| it.name == "quiet").count(), 80);
    assert_eq!(
        (&attempts[0].name[..], attempts[0].attempt),
        (&b"busy"[..], 80)
    );
    let since_ms = |name: &str| kept.complete_since_ms_for(Category::Attempts, name.as_bytes());
    assert_eq!(since_ms("quiet"), 0);
    assert_ne!(since_ms("busy"), 0);
    assert_eq!(since_ms("busy"), kept.complete_since_ms(Category::Attempts));
}

fn put(driver: &mut Driver, key: &str, lease: i64) {
    driver.run(Body::Put(Put {
        key: key.to_owned().into(),
        lease,
        ..Put::default()
    }));
}

fn grant_lease(driver: &mut Driver, session_id: i64) {
    driver.run(Body::GrantLease(GrantLease {
        session_id,
        ttl_ms: 15_000,
    }));
}

#[test]
fn a_long_owner_is_cut_since_version_7() {
    for (version, expected) in [(6, 100_000), (7, 1_024)] {
        let mut driver = Driver::at_version(version);
        grant_lease(&mut driver, 7);
        put(&mut driver, &format!("other/7:{}", "o".repeat(100_000)), 7);
        driver.expire(SessionId(7));
        let holder = events(&driver).remove(0).holder.unwrap();
        assert_eq!(holder.owner.len(), expected);
    }
}

#[test]
fn deleting_several_keys_is_recorded_however_it_is_done_since_version_7() {
    let delete = |(key, end): &(&'static str, &'static str)| Operation {
        operation: Some(operation::Operation::DeleteRange(DeleteRange {
            key: (*key).into(),
            end: (*end).into(),
            ..DeleteRange::default()
        })),
    };
    let recorded = [6, 7].map(|version| {
        let mut driver = Driver::at_version(version);
        grant_lease(&mut driver, 7);
        for key in ["a", "b/1", "b/2", "c", "d1", "d2", "e"] {
            put(&mut driver, key, 0);
        }
        for key in ["lock/7", "service/70", "service/71"] {
            put(&mut driver, key, 7);
        }
        for ranges in [
            &[("a", ""), ("absent", "")][..],
            &[("b/2", ""), ("c", ""), ("b/1", "")],
            &[("d", "e"), ("e", "")],
        ] {
            driver.run(Body::Txn(Txn {
                success: ranges.iter().map(delete).collect(),
                ..Txn::default()
            }));
        }
        driver.run(Body::RevokeLease(RevokeLease { session_id: 7 }));
        let line = |it: &Event| format!("{} {}", it.count, describe_deleted(it));
        Vec::from_iter(events(&driver).iter().map(line))
    });
    assert_eq!(recorded[0], ["2 the prefix d"]);
    assert_eq!(
        recorded[1],
        [
            "2 among the keys from b/1 to b/2",
            "1 the key c",
            "2 the prefix d",
            "2 among the keys from service/70 to service/71"
        ]
    );
}

/// Applies the commands in a few large entries.
fn flood(driver: &mut Driver, bodies: impl Iterator<Item = [Body; 2]>) {
    let all = Vec::from_iter(bodies.flatten());
    all.chunks(1_000).for_each(|it| driver.run_all(it.to_vec()));
}

fn put_and_delete(key: String, lease: i64, end: &str) -> [Body; 2] {
    let put = Put {
        key: key.clone().into(),
        lease,
        ..Put::default()
    };
    let delete = DeleteRange {
        key: key.into(),
        end: end.to_owned().into(),
        ..DeleteRange::default()
    };
    [Body::Put(put), Body::DeleteRange(delete)]
}

#[test]
fn a_client_that_uses_a_new_name_each_time_evicts_only_its_own_events() {
    let mut driver = Driver::at_version(7);
    let names = (0..15_000).map(|it| format!("cache{it:040}/"));
    let names = std::iter::once("billing/".to_owned()).chain(names);
    flood(&mut driver, names.map(|it| put_and_delete(it, 0, "d")));
    let kept = driver.state.system().history().events();
    assert_ne!(kept.complete_since_ms(Category::Deletes), 0);
    assert_eq!(events(&driver)[0].name, "billing/");
}

#[test]
fn a_grant_that_began_while_the_clocks_were_ahead_has_an_unknown_start() {
    let mut driver = Driver::at_version(7);
    driver.epoch_ms = EPOCH_MS + 3_600_000;
    let ann = open(&mut driver, "ann");
    acquire(&mut driver, ann);
    driver.epoch_ms = EPOCH_MS;
    driver.run(Body::AcceptClocks(AcceptClocks { date_ms: EPOCH_MS }));
    driver.pass(5_000);
    close(&mut driver, ann);
    let grant = events(&driver).pop().unwrap();
    assert_eq!((&*grant.action, grant.since_ms), ("closed", 0));
}
