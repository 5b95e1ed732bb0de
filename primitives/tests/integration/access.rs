//! Tests of permissions for sessions and guards. They depend on the apply version, because logs of
//! version 4 must still apply as they did when they were written.

use bytes::Bytes;
use conclave_core::{machine::Outcome, replica::AnswerBody};
use conclave_primitives::{
    contention,
    coordinator::{Guarded, command},
};
use conclave_proto::internal::{
    AddUser, AttachSession, Caller, ChangeAuth, CloseSession, CounterCommand, CounterWait,
    GrantLease, Guard, GuardedWrite, JobClaim, JobSnooze, LockAcquire, LockAcquireSet, LockRelease,
    LockSpec, OpenSession, Permission, Put, QueueCommand, QueueFinish, QueueTake,
    RaiseApplyVersion, Request, RevokeLease, RolePermission, SequenceCommand, SequenceNext,
    UserRole, WithdrawRequest, change_auth::Change, command::Body, counter_command,
    guarded_write::Write, permission::Kind, primitive_command::Contention, queue_command,
    sequence_command,
};

use crate::{harness::Driver, space::job};

const SECRET: Bytes = Bytes::from_static(&[7; 16]);

/// Kinds of session that the user `a` may not use.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Foreign {
    Owned,
    /// Has a key but no secret.
    Lease,
    // These were opened before auth was enabled.
    WithKey,
    WaitsForCounter,
    WaitsForJob,
}

fn is_denied(driver: &mut Driver, user: &str, body: Body) -> bool {
    let caller = Caller {
        user: user.to_owned(),
        login_revision: u64::MAX,
        is_member: false,
    };
    let outcome = driver.run_as(Some(caller), body).outcome;
    matches!(outcome, Outcome::Done(response) if matches!(response.body, AnswerBody::Denied(_)))
}

fn enable_auth(driver: &mut Driver) {
    let mut change = |change| {
        driver.run(Body::ChangeAuth(ChangeAuth {
            change: Some(change),
        }))
    };
    for name in ["root", "a", "other"] {
        change(Change::AddUser(AddUser {
            name: name.into(),
            password_hash: String::new(),
        }));
        change(Change::AddRole(name.into()));
        change(Change::GrantRole(UserRole {
            user: name.into(),
            role: name.into(),
        }));
    }
    let permission = Some(Permission {
        kind: Kind::Readwrite.into(),
        key: "a".into(),
        end: "b".into(),
    });
    change(Change::GrantPermission(RolePermission {
        role: "a".into(),
        permission,
    }));
    change(Change::Enable("key".into()));
}

fn put(key: &'static str, lease: i64) -> Put {
    Put {
        key: key.into(),
        lease,
        ..Put::default()
    }
}

fn attach(session_id: i64) -> Body {
    Body::AttachSession(AttachSession {
        session_id,
        secret: SECRET,
        ..Default::default()
    })
}

fn acquire(session_id: i64, request: Option<Request>) -> Guarded {
    Contention::LockAcquire(LockAcquire {
        name: "a".into(),
        session_id,
        request,
        ..Default::default()
    })
    .into()
}

fn cluster(version: u32, kind: Foreign) -> (Driver, i64) {
    let mut driver = Driver::new();
    driver.run(Body::RaiseApplyVersion(RaiseApplyVersion { version }));
    let secret = if kind == Foreign::Lease {
        Bytes::new()
    } else {
        SECRET
    };
    let session_id = driver.open("b", secret).unwrap().0;
    enable_auth(&mut driver);
    let body = match kind {
        Foreign::Owned => attach(session_id),
        Foreign::Lease | Foreign::WithKey => Body::Put(put("b", session_id)),
        Foreign::WaitsForCounter => command(CounterCommand {
            name: "b".into(),
            session_id,
            request: None,
            command: Some(counter_command::Command::Wait(CounterWait {
                at_least: 1,
                wait_ms: None,
            })),
        }),
        Foreign::WaitsForJob => command(QueueCommand {
            session_id,
            request: None,
            command: Some(queue_command::Command::Take(QueueTake {
                queue: "b".into(),
                ..Default::default()
            })),
        }),
    };
    assert!(!is_denied(&mut driver, "root", body));
    (driver, session_id)
}

/// Commands that name a session, each with the kinds of session for which version 4 denies it.
fn commands(session_id: i64) -> Vec<(Body, &'static [Foreign])> {
    use Foreign::{Lease, Owned};
    let next = SequenceCommand {
        name: "a".into(),
        command: Some(sequence_command::Command::Next(SequenceNext {
            value: Bytes::new(),
            lease: session_id,
        })),
        ..Default::default()
    };
    vec![
        (
            Body::RevokeLease(RevokeLease { session_id }),
            &[Owned, Lease],
        ),
        (Body::Put(put("a", session_id)), &[Owned, Lease]),
        (
            Body::CloseSession(CloseSession {
                session_id,
                attachment: 0,
            }),
            &[Owned],
        ),
        (
            Body::WithdrawRequest(WithdrawRequest {
                session_id,
                request: None,
            }),
            &[Owned],
        ),
        (attach(session_id), &[Owned]),
        (command(next), &[Owned]),
        (
            command(acquire(session_id, Some(Request::default()))),
            &[Owned],
        ),
        (command(acquire(session_id, None)), &[]),
    ]
}

#[test]
fn version_5_denies_every_use_of_a_foreign_session_and_version_4_only_some() {
    use Foreign::{Lease, Owned, WaitsForCounter, WaitsForJob, WithKey};
    for version in [4, 5] {
        for kind in [Owned, Lease, WithKey, WaitsForCounter, WaitsForJob] {
            for (body, denied_in_4) in commands(cluster(version, kind).1) {
                let denied = is_denied(&mut cluster(version, kind).0, "a", body.clone());
                let has_secret = matches!(body, Body::AttachSession(_)) && kind != Lease;
                assert_eq!(
                    denied,
                    version == 5 && !has_secret || denied_in_4.contains(&kind),
                    "{version} {kind:?} {body:?}"
                );
            }
        }
    }
}

#[test]
fn guards_and_retried_opens_are_checked_since_version_5() {
    let guard = || {
        Some(Guard {
            name: "b".into(),
            token: 1,
            allow_shared: false,
        })
    };
    for version in [4, 5] {
        let (mut driver, _) = cluster(version, Foreign::Owned);
        for body in [
            command(Guarded {
                guard: guard(),
                ..acquire(0, None)
            }),
            Body::GuardedWrite(GuardedWrite {
                guard: guard(),
                write: Some(Write::Put(put("a", 0))),
            }),
            Body::OpenSession(OpenSession {
                secret: SECRET,
                ..Default::default()
            }),
        ] {
            assert_eq!(is_denied(&mut driver, "a", body), version == 5);
        }
    }
}

#[test]
fn releasing_a_set_needs_permission_for_all_its_locks() {
    for (other, is_rejected) in [("ab", false), ("b", true)] {
        let mut driver = Driver::at_version(5);
        let session = driver.open("s", SECRET).unwrap();
        let lock = |name: &str| LockSpec {
            name: name.into(),
            ..LockSpec::default()
        };
        driver.run(command(contention::Command::LockAcquireSet(
            LockAcquireSet {
                locks: vec![lock("a"), lock(other)],
                session_id: session.0,
                delay_ms: 1_000,
                ..LockAcquireSet::default()
            },
        )));
        let token = driver.state.keyspace().revision();
        // Leaves lock-delays, which are protected by no session.
        driver.expire(session);
        enable_auth(&mut driver);
        // A lease with the same ID does not inherit them.
        let grant = Body::GrantLease(GrantLease {
            session_id: session.0,
            ttl_ms: 60_000,
        });
        assert!(!is_denied(&mut driver, "a", grant));
        assert!(driver.state.sessions().get(session).is_some());
        let release = command(contention::Command::LockRelease(LockRelease {
            name: "a".into(),
            session_id: session.0,
            token,
            ..LockRelease::default()
        }));
        assert_eq!(is_denied(&mut driver, "a", release), is_rejected);
    }
}

#[test]
fn a_session_releases_its_lock_without_permission_from_version_5() {
    for version in [4, 5] {
        let mut driver = Driver::at_version(version);
        enable_auth(&mut driver);
        let open = Body::OpenSession(OpenSession {
            ttl_ms: 60_000,
            secret: SECRET,
            ..OpenSession::default()
        });
        assert!(!is_denied(&mut driver, "other", open));
        let (session, _) = driver.state.sessions().iter().next().unwrap();
        let acquire = command(contention::Command::LockAcquire(LockAcquire {
            name: "a".into(),
            session_id: session.0,
            ..LockAcquire::default()
        }));
        assert!(!is_denied(&mut driver, "root", acquire));
        let release = command(contention::Command::LockRelease(LockRelease {
            name: "a".into(),
            session_id: session.0,
            token: driver.state.keyspace().revision(),
            ..LockRelease::default()
        }));
        assert_eq!(is_denied(&mut driver, "other", release), version == 4);
    }
}

#[test]
fn a_session_snoozes_its_job_without_permission_but_not_the_group() {
    let mut driver = Driver::at_version(10);
    driver.try_put(job("q", 0)).unwrap();
    enable_auth(&mut driver);
    let open = Body::OpenSession(OpenSession {
        ttl_ms: 60_000,
        secret: SECRET,
        ..OpenSession::default()
    });
    assert!(!is_denied(&mut driver, "other", open));
    let (session, _) = driver.state.sessions().iter().next().unwrap();
    let in_session = |queue_command| {
        command(QueueCommand {
            session_id: session.0,
            request: None,
            command: Some(queue_command),
        })
    };
    let take = queue_command::Command::Take(QueueTake {
        queue: "q".into(),
        ..QueueTake::default()
    });
    assert!(!is_denied(&mut driver, "root", in_session(take)));
    let claim = JobClaim {
        number: 1,
        token: driver.state.keyspace().revision(),
        ..JobClaim::default()
    };
    for group in [true, false] {
        let finish = queue_command::Command::Finish(QueueFinish {
            snoozes: vec![JobSnooze {
                claim: Some(claim),
                group,
                ..JobSnooze::default()
            }],
            ..QueueFinish::default()
        });
        assert_eq!(is_denied(&mut driver, "other", in_session(finish)), group);
    }
}

#[test]
fn a_take_needs_permission_for_all_of_its_queues() {
    let mut driver = Driver::at_version(10);
    enable_auth(&mut driver);
    let permission = Some(Permission {
        kind: Kind::Readwrite.into(),
        key: "_conclave/queue/a".into(),
        end: "_conclave/queue/b".into(),
    });
    let role = "a".into();
    let change = Some(Change::GrantPermission(RolePermission { role, permission }));
    assert!(!is_denied(
        &mut driver,
        "root",
        Body::ChangeAuth(ChangeAuth { change })
    ));
    for (second, is_forbidden) in [("a2", false), ("b", true)] {
        let take = command(QueueCommand {
            command: Some(queue_command::Command::Take(QueueTake {
                queue: "a1".into(),
                more_queues: vec![second.into()],
                ..QueueTake::default()
            })),
            ..QueueCommand::default()
        });
        assert_eq!(is_denied(&mut driver, "a", take), is_forbidden);
    }
}

#[test]
fn an_idle_session_from_before_auth_goes_to_the_first_user_with_a_permitted_request() {
    for version in [4, 5] {
        let mut driver = Driver::new();
        driver.run(Body::RaiseApplyVersion(RaiseApplyVersion { version }));
        let session_id = driver.open("idle", SECRET).unwrap().0;
        enable_auth(&mut driver);
        // Binds nothing to the session.
        let next = || {
            command(SequenceCommand {
                name: "a".into(),
                session_id,
                request: Some(Request {
                    number: 1,
                    ..Request::default()
                }),
                command: Some(sequence_command::Command::Next(SequenceNext::default())),
            })
        };
        assert!(is_denied(&mut driver, "other", next()));
        assert!(!is_denied(&mut driver, "a", next()));
        let close = Body::CloseSession(CloseSession {
            session_id,
            ..Default::default()
        });
        for body in [next(), close] {
            assert_eq!(is_denied(&mut driver, "other", body), version == 5);
        }
    }
}

#[test]
fn the_secret_wins_back_a_session_that_has_a_foreign_key() {
    let (mut driver, id) = cluster(5, Foreign::WithKey);
    assert!(is_denied(&mut driver, "a", Body::Put(put("a", id))));
    assert!(!is_denied(&mut driver, "a", attach(id)));
    assert!(!is_denied(&mut driver, "a", Body::Put(put("a", id))));
}
