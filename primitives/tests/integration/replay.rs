//! Tests that replaying the log of an earlier version still gives the same state.
//!
//! A fixture is the log of a member of that version. Each entry consists of its term (8 bytes) and
//! data length (4 bytes), both little-endian, and the data. A second file holds the digest of the
//! final state, which covers every key change and the effects of each entry.
//!
//! `log-v1` is what [`history`] records. The other uncompressed logs are from the data directories
//! that releases wrote for `tests/released`. No release had version 2 or 3, and `log-v4` skips them.
//! The compressed logs are from the simulator of their release: `users`, `quota` and `upgrade` with
//! all workloads that run together, and the others with the workload of their name. Only
//! `log-v7-space` has random commands instead, under changing limits for the quota and the disk.
//! Released versions are frozen, so the fixtures never change: a change that would fail these tests
//! needs a higher apply version.

use std::{
    collections::BTreeSet,
    env, fs, io, mem,
    path::{Path, PathBuf},
    thread,
};

use bytes::{Buf as _, Bytes};
use conclave_core::{
    disk::FileDisk,
    ids::SessionId,
    keyspace::KeyRange,
    log::{Layout, Log},
    machine::Outcome,
    replica::AnswerBody,
    state::State,
};
use conclave_primitives::{Coordinator, queue::TIMED_OUT};
use conclave_proto::internal::{
    AttachSession, CloseSession, Command, Compact, Compare, DeleteRange, Entry, ExpireSessions,
    FinishedJob, Instance, JobGroup, JobState, JobWaiter, LockAcquire, LockCancel,
    LockForceRelease, LockRelease, NoSpace, OpenSession, Operation, Origin, PrimitiveCommand,
    PublishMember, Put, Queue, RaiseApplyVersion, Range, Request, Stamp, Txn, command, compare,
    instance::Failure,
    job_state::{Losses, State::WaitsUntilMs},
    operation::Operation as Kind,
    primitive_command::{Contention as Primitive, Other},
    queue_disk::Bound,
    sequence_command::Command::NextWithoutRoom,
};
use flate2::read::GzDecoder;
use prost::Message;

const CLUSTER: u64 = 7;
/// The cluster in the data directories of releases. Session IDs depend on it.
const RELEASED_CLUSTER: u64 = 0xdd98_e93c_7202_7ceb;
/// The cluster in the simulator.
const SIMULATED_CLUSTER: u64 = 0xC0_9C1A;

/// Applies and records entries.
struct Recorder {
    state: State<Coordinator>,
    term: u64,
    now: u64,
    fixture: Vec<u8>,
}

impl Recorder {
    fn new(cluster: u64) -> Self {
        Self {
            state: State::new(cluster),
            term: 0,
            now: 0,
            fixture: Vec::new(),
        }
    }

    fn entry(&mut self, data: &Bytes) -> Option<AnswerBody<Coordinator>> {
        self.fixture.extend(self.term.to_le_bytes());
        let length = u32::try_from(data.len()).unwrap();
        self.fixture.extend(length.to_le_bytes());
        self.fixture.extend(data);
        let index = self.state.applied() + 1;
        let mut applied = self.state.apply(index, self.term, data, |_| true).unwrap();
        match applied.outcomes.pop() {
            Some((_, Outcome::Done(response))) => Some(response.body),
            _ => None,
        }
    }

    fn run(&mut self, body: command::Body) -> Option<AnswerBody<Coordinator>> {
        self.now += 100;
        let origin = Origin {
            node: 1,
            boot: 2,
            number: self.state.applied(),
        };
        let stamp = Stamp {
            log_time_ms: self.now,
            date_ms: 1_800_000_000_000 + self.now,
            ..Stamp::default()
        };
        let command = Command {
            address: String::new(),
            origin: Some(origin),
            body: Some(body),
            caller: None,
        };
        let entry = Entry {
            stamp: Some(stamp),
            commands: vec![command],
        };
        self.entry(&entry.encode_to_vec().into())
    }

    /// Applies the empty entry that a leader proposes at the start of its term.
    fn begin_term(&mut self) {
        self.term += 1;
        self.entry(&Bytes::new());
    }

    fn open(&mut self, name: &str) -> i64 {
        let open = OpenSession {
            ttl_ms: 10_000,
            name: name.to_owned(),
            metadata: [("host".to_owned(), name.to_owned())].into(),
            secret: secret_of(name),
        };
        match self.run(command::Body::OpenSession(open)) {
            Some(AnswerBody::SessionOpened { session, .. }) => session.0,
            other => panic!("{other:?}"),
        }
    }

    fn acquire(&mut self, session_id: i64, owner: &str, request: u64, wait_ms: Option<u64>) {
        self.lock(Primitive::LockAcquire(LockAcquire {
            name: "lock".to_owned(),
            session_id,
            owner: owner.to_owned(),
            request: Some(Request {
                number: request,
                acknowledged: request.saturating_sub(2),
                ..Request::default()
            }),
            wait_ms,
            ..LockAcquire::default()
        }));
    }

    fn release(&mut self, session_id: i64, token: u64) {
        self.lock(Primitive::LockRelease(LockRelease {
            name: "lock".to_owned(),
            session_id,
            token,
            ..LockRelease::default()
        }));
    }

    fn lock(&mut self, command: Primitive) {
        self.run(conclave_primitives::coordinator::command(command));
    }

    fn txn(&mut self, compares: Vec<Compare>, success: Vec<Kind>) {
        let operation = |kind| Operation {
            operation: Some(kind),
        };
        let success = success.into_iter().map(operation).collect();
        let txn = Txn {
            compares,
            success,
            failure: Vec::new(),
        };
        self.run(command::Body::Txn(txn));
    }

    fn no_space(&mut self, raised: bool) {
        self.run(command::Body::NoSpace(NoSpace { raised, member: 0 }));
    }
}

fn put(key: &'static str, value: &'static str, lease: i64) -> Kind {
    Kind::Put(Put {
        key: key.into(),
        value: value.into(),
        lease,
        ..Put::default()
    })
}

fn delete(key: &'static str, end: &'static str) -> Kind {
    Kind::DeleteRange(DeleteRange {
        key: key.into(),
        end: end.into(),
        previous: false,
    })
}

fn range(revision: i64) -> Kind {
    Kind::Range(Range {
        key: "a".into(),
        end: "\0".into(),
        revision,
        limit: 2,
        ..Range::default()
    })
}

/// Records every command of version 1, most of them both accepted and rejected.
fn history() -> Recorder {
    let mut recorder = Recorder::new(CLUSTER);
    let r = &mut recorder;
    r.begin_term();
    r.run(command::Body::PublishMember(PublishMember {
        node: 1,
        name: "a".to_owned(),
        client_urls: vec!["http://a:2379".to_owned()],
        apply_version: 1,
    }));
    let raise = RaiseApplyVersion { version: 1 };
    r.run(command::Body::RaiseApplyVersion(raise));
    let sessions = ["one", "two", "three"].map(|name| r.open(name));
    record_locks(r, sessions);
    record_delays(r, sessions);
    record_shared(r, sessions);
    record_keys(r, sessions);
    record_requests(r, sessions);
    r.begin_term();
    // First with a term that differs from the entry's, then with the same term.
    for term in [1, 2] {
        let live = r.state.sessions().get(SessionId(sessions[1]));
        r.run(command::Body::ExpireSessions(ExpireSessions {
            term,
            session_ids: vec![sessions[1]],
            opened_at_ms: live.iter().map(|live| live.opened_at).collect(),
        }));
    }
    for session_id in sessions {
        r.run(command::Body::CloseSession(CloseSession {
            session_id,
            attachment: 2,
        }));
    }
    recorder
}

fn record_locks(r: &mut Recorder, [one, two, three]: [i64; 3]) {
    let name = || "lock".to_owned();
    r.acquire(one, "", 1, None);
    let token = r.state.keyspace().revision();
    r.acquire(two, "", 1, Some(0));
    r.acquire(two, "", 2, Some(150));
    r.acquire(three, "x", 1, None);
    r.acquire(one, "", 1, None);
    r.acquire(one, "", 2, None);
    // The wait of `two` times out.
    r.acquire(two, "", 3, None);
    r.release(one, token + 9);
    r.release(one, token);
    let force = |token| {
        Primitive::LockForceRelease(LockForceRelease {
            name: name(),
            reason: "stuck".to_owned(),
            token,
            ..LockForceRelease::default()
        })
    };
    r.lock(force(1));
    r.lock(force(0));
    r.acquire(three, "", 5, None);
    r.lock(Primitive::LockCancel(LockCancel {
        name: name(),
        session_id: three,
        hold: 5,
        ..LockCancel::default()
    }));
    r.acquire(three, "", 5, None);
    r.acquire(three, "y", 0, None);
}

/// Lock delays: started by force, not restarted, skipped, and started by the final expiry.
fn record_delays(r: &mut Recorder, [one, two, three]: [i64; 3]) {
    let acquire = |session_id, number, delay_ms| {
        Primitive::LockAcquire(LockAcquire {
            name: "delayed".to_owned(),
            session_id,
            request: request_with_id(number),
            delay_ms,
            ..LockAcquire::default()
        })
    };
    let force = |skip_delay| {
        Primitive::LockForceRelease(LockForceRelease {
            name: "delayed".to_owned(),
            reason: "stuck".to_owned(),
            skip_delay,
            ..LockForceRelease::default()
        })
    };
    r.lock(acquire(one, 40, 250));
    r.lock(acquire(three, 40, 10_000));
    r.lock(acquire(two, 40, 60_000));
    for skip_delay in [false, false] {
        r.lock(force(skip_delay));
    }
    r.lock(acquire(one, 41, 0));
    // By now the delay has expired, and `three` holds the lock.
    for skip_delay in [false, true] {
        r.lock(force(skip_delay));
    }
    // `two` holds the lock until its session expires.
}

/// Reentrant acquires that share one grant.
fn record_shared(r: &mut Recorder, [one, two, _]: [i64; 3]) {
    let acquire = |session_id, number, reentrant| {
        Primitive::LockAcquire(LockAcquire {
            name: "shared".to_owned(),
            session_id,
            owner: "o".to_owned(),
            request: request_with_id(number),
            reentrant,
            ..LockAcquire::default()
        })
    };
    r.lock(acquire(one, 50, true));
    let token = r.state.keyspace().revision();
    for request in 51..=54 {
        r.lock(acquire(one, request, request < 54));
    }
    r.lock(acquire(two, 50, true));
    r.lock(Primitive::LockCancel(LockCancel {
        name: "shared".to_owned(),
        session_id: one,
        owner: "o".to_owned(),
        hold: 51,
        request: None,
    }));
    for entry in [52, 52, 0, 50, 50] {
        r.lock(Primitive::LockRelease(LockRelease {
            name: "shared".to_owned(),
            session_id: one,
            owner: "o".to_owned(),
            token,
            hold: entry,
            request: None,
        }));
    }
}

fn request_with_id(number: u64) -> Option<Request> {
    Some(Request {
        number,
        ..Request::default()
    })
}

/// Attachments, and requests that are retried, stale, superseded or cancelled in advance.
fn record_requests(r: &mut Recorder, [one, two, _]: [i64; 3]) {
    let secret = secret_of("one");
    for (replaces, nonce, secret) in [
        (0, 1, secret.clone()),
        (2, 1, secret.clone()),
        (1, 1, Bytes::new()),
        (1, 1, secret.clone()),
        (1, 1, secret),
    ] {
        r.run(command::Body::AttachSession(AttachSession {
            session_id: one,
            secret,
            replaces,
            nonce,
            wanted: vec![2],
        }));
    }
    r.open("one");
    r.acquire(one, "", 12, None);
    r.acquire(two, "", 12, None);
    let release = |number, unfinished| {
        Primitive::LockRelease(LockRelease {
            name: "lock".to_owned(),
            session_id: two,
            token: r.state.keyspace().revision(),
            request: Some(Request {
                number,
                acknowledged: 14,
                unfinished,
                ..Request::default()
            }),
            ..LockRelease::default()
        })
    };
    let releases = [
        release(15, vec![13]),
        release(15, vec![]),
        release(13, vec![]),
    ];
    for release in releases {
        r.lock(release);
    }
    r.lock(Primitive::LockCancel(LockCancel {
        name: "lock".to_owned(),
        session_id: two,
        hold: 16,
        ..LockCancel::default()
    }));
    r.acquire(two, "", 16, None);
}

fn secret_of(name: &str) -> Bytes {
    let mut secret = name.as_bytes().to_vec();
    secret.resize(16, b'.');
    secret.into()
}

fn record_keys(r: &mut Recorder, [one, two, _]: [i64; 3]) {
    r.txn(Vec::new(), vec![put("a", "1", one), put("b", "1", two)]);
    r.txn(Vec::new(), vec![put("a", "2", 0), put("a", "3", 0)]);
    let compare = Compare {
        key: "a".into(),
        result: compare::Result::Equal.into(),
        target: Some(compare::Target::Value("1".into())),
        ..Compare::default()
    };
    r.txn(vec![compare], vec![put("a", "2", one), range(0), range(3)]);
    r.txn(Vec::new(), vec![put("c", "1", 0), delete("b", "c")]);
    r.txn(Vec::new(), vec![delete("lock/", "lock0")]);
    let newest = r.state.keyspace().revision();
    for revision in [newest - 2, newest - 3, newest + 1] {
        r.run(command::Body::Compact(Compact { revision }));
    }
    r.txn(Vec::new(), vec![range(newest.cast_signed() - 3)]);
    r.no_space(true);
    r.txn(Vec::new(), vec![put("d", "1", 0)]);
    r.txn(Vec::new(), vec![delete("c", "")]);
    r.acquire(one, "z", 9, None);
    let open = command::Body::OpenSession(OpenSession::default());
    r.run(open);
    r.no_space(false);
    r.acquire(one, "z", 9, None);
}

fn fixture(name: &str) -> PathBuf {
    PathBuf::from("tests/fixtures").join(name)
}

/// Something that a log has at some point. A digest pins only the rules that its log reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Has {
    Authentication,
    NoSpaceAlarm,
    FullDisk,
    Penalty,
    Drain,
    Suspect,
    MinimumHold,
    SafePoint,
    Pin,
    Hold,
    /// A failure that is only remembered.
    FirstFailure,
    PenaltyForExpiry,
    /// The drain of an instance that has left.
    ExpiringDrain,
    /// A suspect that may run beside another.
    SharedSuspect,
    ReturnedAttempt,
    /// A claim without a session that stores what its worker held.
    WorkerInClaim,
    MajorityMarks,
    TrimmedSequence,
    Progress,
    Snooze,
    /// The time at which a job was claimed.
    JobTimes,
    /// What a retained job remembers of itself.
    Summary,
    /// A backoff after an attempt's timeout.
    Timeout,
    /// A group that has used its rate.
    GroupBucket,
    GroupRateChange,
    GroupPause,
    /// A group's own rate or concurrency.
    GroupLimits,
    WaitInSeveralQueues,
    /// A job that was claimed before the switch to version 10.
    JobOfVersion9,
}

impl Has {
    /// Whether an entry, or the state after it, shows this.
    fn is_in(self, entry: &Bytes, state: &State<Coordinator>) -> bool {
        let any = |prefix: &str| {
            let range = KeyRange::prefix(prefix.as_bytes());
            state.records().range(&range).next().is_some()
        };
        let any_instance = |test: fn(Instance) -> bool| any_record(state, "instance/", test);
        let any_job = |test: fn(JobState) -> bool| any_record(state, "job-state/", test);
        let any_group = |test: fn(JobGroup) -> bool| any_record(state, "job-group/", test);
        let any_losses = |test: fn(Losses) -> bool| {
            any_record(state, "job-state/", |it: JobState| {
                it.losses.is_some_and(test)
            })
        };
        let entry = || Entry::decode(entry.clone()).unwrap_or_default();
        match self {
            Self::Authentication => state.system().auth().is_enabled(),
            Self::NoSpaceAlarm => state.system().is_out_of_space(),
            Self::FullDisk => {
                let disk = entry().stamp.and_then(|it| it.queue_disk);
                disk.is_some_and(|it| it.bound() == Bound::Full)
            }
            Self::Penalty => any_instance(|it| it.bench_until_ms != 0),
            Self::Drain => any_instance(|it| !it.drained.is_empty()),
            Self::Suspect => {
                any_job(|it| it.suspect_until_ms != 0) || any_losses(|it| it.suspect_limit != 0)
            }
            Self::MinimumHold => {
                let all = KeyRange::prefix(b"");
                let mut keys = state.keyspace().range(&all, None);
                keys.any(|it| it.key.ends_with(b"/~at-least"))
            }
            Self::SafePoint => any("safe-point/"),
            Self::Pin => any("safe-pin/"),
            Self::Hold => any("safe-hold/"),
            Self::FirstFailure => any_instance(|it| it.forget_ms != 0 && it.bench_ms == 0),
            Self::PenaltyForExpiry => any_instance(|it| it.failure() == Failure::Expired),
            Self::ExpiringDrain => any_instance(|it| it.drained_until_ms != 0),
            Self::SharedSuspect => any_losses(|it| it.suspect_limit > 1),
            Self::ReturnedAttempt => any_losses(|it| it.attempts_returned != 0),
            Self::WorkerInClaim => any_losses(|it| it.worker_jobs != 0),
            Self::MajorityMarks => {
                let marks = entry().stamp.and_then(|it| it.marks);
                marks.is_some_and(|it| it.of_majority.is_some())
            }
            Self::TrimmedSequence => entry().commands.into_iter().any(is_trimmed_sequence),
            Self::JobOfVersion9 => {
                state.system().apply_version() == 9 && any_job(|it| it.attempts != 0)
            }
            Self::Progress => any("job-progress/"),
            Self::Snooze => any_job(|it| it.snoozes != 0),
            Self::JobTimes => any_job(|it| it.started_ms != 0),
            Self::Summary => {
                any_record(state, "job-result/", |it: FinishedJob| it.summary.is_some())
            }
            Self::Timeout => {
                any_job(|it| it.error == TIMED_OUT && matches!(it.state, Some(WaitsUntilMs(_))))
            }
            Self::GroupBucket => any_group(|it| it.bucket.is_some()),
            Self::GroupRateChange => {
                any_record(state, "queue/", |it: Queue| it.group_rate_change.is_some())
            }
            Self::GroupPause => any_group(|it| it.paused_until_ms != 0),
            Self::GroupLimits => any_group(|it| it.rate.is_some() || it.concurrency != 0),
            Self::WaitInSeveralQueues => any_record(state, "job-wait/", |it: JobWaiter| {
                !it.more_queues.is_empty()
            }),
        }
    }
}

/// Whether a record under the prefix passes the test.
fn any_record<M: Message + Default>(
    state: &State<Coordinator>,
    prefix: &str,
    test: impl Fn(M) -> bool,
) -> bool {
    let range = KeyRange::prefix(prefix.as_bytes());
    let mut records = state.records().range(&range);
    records.any(|it| test(M::decode(&*it.value).unwrap()))
}

fn is_trimmed_sequence(command: Command) -> bool {
    let Some(command::Body::Machine(encoded)) = command.body else {
        return false;
    };
    matches!(
        PrimitiveCommand::decode(encoded).unwrap().other,
        Some(Other::Sequence(it)) if matches!(it.command, Some(NextWithoutRoom(_)))
    )
}

/// Every fixture: its apply version, the suffix of a simulated log, and what it was chosen for.
const LOGS: &[(u32, &str, &[Has])] = {
    use Has::{
        Authentication, Drain, ExpiringDrain, FirstFailure, FullDisk, GroupBucket, GroupLimits,
        GroupPause, GroupRateChange, Hold, JobOfVersion9, JobTimes, MajorityMarks, MinimumHold,
        NoSpaceAlarm, Penalty, PenaltyForExpiry, Pin, Progress, ReturnedAttempt, SafePoint,
        SharedSuspect, Snooze, Summary, Suspect, Timeout, TrimmedSequence, WaitInSeveralQueues,
        WorkerInClaim,
    };
    &[
        (1, "", &[]),
        (4, "", &[]),
        (5, "", &[]),
        (6, "", &[]),
        (6, "-users", &[]),
        (6, "-quota", &[]),
        (7, "", &[]),
        (7, "-users", &[]),
        (7, "-quota", &[]),
        (7, "-isolation", &[]),
        (7, "-space", &[]),
        (
            8,
            "",
            &[
                FullDisk,
                Penalty,
                Suspect,
                SafePoint,
                Pin,
                Hold,
                Drain,
                MinimumHold,
            ],
        ),
        (
            8,
            "-users",
            &[Authentication, Suspect, SafePoint, Pin, Hold],
        ),
        (8, "-quota", &[NoSpaceAlarm]),
        (8, "-isolation", &[]),
        (8, "-space", &[FullDisk, Suspect]),
        (8, "-owners", &[Penalty]),
        (
            9,
            "",
            &[
                Authentication,
                FullDisk,
                Penalty,
                Suspect,
                SafePoint,
                Pin,
                Hold,
                Drain,
                MinimumHold,
                FirstFailure,
                PenaltyForExpiry,
                ExpiringDrain,
                SharedSuspect,
                ReturnedAttempt,
                WorkerInClaim,
                TrimmedSequence,
            ],
        ),
        (
            9,
            "-users",
            &[Authentication, Suspect, SafePoint, Pin, Hold],
        ),
        (9, "-quota", &[NoSpaceAlarm]),
        (9, "-isolation", &[]),
        (9, "-space", &[FullDisk, MajorityMarks]),
        (9, "-owners", &[Penalty]),
        (
            9,
            "-penalties",
            &[
                FirstFailure,
                PenaltyForExpiry,
                SharedSuspect,
                ReturnedAttempt,
            ],
        ),
        (
            10,
            "",
            &[
                Authentication,
                FullDisk,
                Penalty,
                Suspect,
                SafePoint,
                Pin,
                Hold,
                Drain,
                MinimumHold,
                FirstFailure,
                PenaltyForExpiry,
                ExpiringDrain,
                SharedSuspect,
                ReturnedAttempt,
                WorkerInClaim,
                TrimmedSequence,
                Progress,
                Snooze,
                JobTimes,
                Summary,
                Timeout,
                GroupBucket,
                GroupRateChange,
                GroupPause,
                GroupLimits,
                WaitInSeveralQueues,
            ],
        ),
        (
            10,
            "-users",
            &[
                Authentication,
                Suspect,
                SafePoint,
                Pin,
                Hold,
                Progress,
                Snooze,
                JobTimes,
                Summary,
                Timeout,
                GroupBucket,
                GroupRateChange,
                GroupPause,
                GroupLimits,
                WaitInSeveralQueues,
            ],
        ),
        (
            10,
            "-upgrade",
            &[JobOfVersion9, Progress, Summary, GroupBucket],
        ),
        (10, "-quota", &[NoSpaceAlarm]),
        (10, "-isolation", &[]),
        (10, "-space", &[FullDisk, MajorityMarks]),
        (10, "-owners", &[Penalty]),
        (
            10,
            "-penalties",
            &[
                FirstFailure,
                PenaltyForExpiry,
                SharedSuspect,
                ReturnedAttempt,
            ],
        ),
    ]
};

/// Applies a fixture's entries, and checks the digest of the resulting state.
fn replay(version: u32, suffix: &str, mut missing: Vec<Has>) -> State<Coordinator> {
    let name = format!("log-v{version}{suffix}");
    let (extension, cluster) = match (version, suffix) {
        (1, "") => ("bin", CLUSTER),
        (_, "") => ("bin", RELEASED_CLUSTER),
        _ => ("bin.gz", SIMULATED_CLUSTER),
    };
    let log = read(&fixture(&format!("{name}.{extension}")));
    let state = applied_by(log, cluster, |entry, state| {
        missing.retain(|it| !it.is_in(entry, state));
    });
    let digest = fs::read_to_string(fixture(&format!("{name}.digest"))).unwrap();
    assert_eq!(format!("{:016x}", state.digest()), digest.trim(), "{name}");
    assert_eq!(state.system().apply_version(), version, "{name}");
    assert!(missing.is_empty(), "{name} lacks {missing:?}");
    state
}

fn read(path: &Path) -> Bytes {
    let mut log = fs::read(path).unwrap();
    if path.extension().is_some_and(|it| it == "gz") {
        let compressed = mem::take(&mut log);
        io::copy(&mut GzDecoder::new(&*compressed), &mut log).unwrap();
    }
    log.into()
}

fn applied_by(
    mut log: Bytes,
    cluster: u64,
    mut after_entry: impl FnMut(&Bytes, &State<Coordinator>),
) -> State<Coordinator> {
    let mut state = State::new(cluster);
    while log.has_remaining() {
        let term = log.get_u64_le();
        let length = log.get_u32_le();
        let data = log.split_to(usize::try_from(length).unwrap());
        state
            .apply(state.applied() + 1, term, &data, |_| true)
            .unwrap();
        after_entry(&data, &state);
    }
    state
}

#[test]
fn replaying_the_stored_log_of_version_1_gives_the_recorded_digest() {
    let state = replay(1, "", Vec::new());
    assert!(state.sessions().is_empty());
    assert_eq!(history().state.digest(), state.digest());
}

#[test]
fn replaying_each_log_gives_its_recorded_digest() {
    thread::scope(|scope| {
        for &(version, suffix, expected) in LOGS {
            scope.spawn(move || {
                let state = replay(version, suffix, expected.to_vec());
                // A release's server was killed while its clients held locks.
                assert!(version == 1 || !suffix.is_empty() || !state.sessions().is_empty());
            });
        }
    });
}

#[test]
fn every_stored_log_and_digest_is_checked() {
    let files = fs::read_dir(fixture("")).unwrap();
    let files = files.map(|it| it.unwrap().file_name().into_string().unwrap());
    let checked = LOGS.iter().flat_map(|(version, suffix, _)| {
        let log = if suffix.is_empty() { "bin" } else { "bin.gz" };
        [log, "digest"].map(|extension| format!("log-v{version}{suffix}.{extension}"))
    });
    assert_eq!(BTreeSet::from_iter(files), BTreeSet::from_iter(checked));
}

/// Prints the digest of each simulated log in the directory `LOG_DIR`, and what the log lacks of
/// all that [`LOGS`] asks for.
#[test]
#[ignore = "not a test: it helps to choose the simulated logs of a release"]
#[expect(clippy::print_stdout, reason = "that is its purpose")]
fn describe_simulated_logs() {
    for file in fs::read_dir(env::var_os("LOG_DIR").unwrap()).unwrap() {
        let path = file.unwrap().path();
        let mut missing = BTreeSet::from_iter(LOGS.iter().flat_map(|it| it.2));
        let state = applied_by(read(&path), SIMULATED_CLUSTER, |entry, state| {
            missing.retain(|it| !it.is_in(entry, state));
        });
        let (digest, version) = (state.digest(), state.system().apply_version());
        let path = path.display();
        println!("{path}: {digest:016x}, version {version}, lacks {missing:?}");
    }
}

/// Converts the log in the data directory `DATA_DIR`, which must be complete, into a fixture.
#[test]
#[ignore = "not a test: run it once for each release with a new apply version"]
fn record_the_log_of_a_release() {
    let directory = PathBuf::from(env::var_os("DATA_DIR").unwrap()).join("log");
    let (_, log) = Log::open(FileDisk::open(directory).unwrap(), Layout::default())
        .unwrap()
        .unwrap();
    assert_eq!((log.identity.cluster, log.first), (RELEASED_CLUSTER, 1));
    let mut recorder = Recorder::new(RELEASED_CLUSTER);
    for entry in &log.entries {
        recorder.term = entry.term;
        recorder.entry(&entry.data);
    }
    let name = format!("log-v{}", recorder.state.system().apply_version());
    let path = |extension| fixture(&name).with_extension(extension);
    assert!(!path("bin").exists(), "{name} is frozen");
    fs::write(path("bin"), &recorder.fixture).unwrap();
    fs::write(
        path("digest"),
        format!("{:016x}\n", recorder.state.digest()),
    )
    .unwrap();
}
