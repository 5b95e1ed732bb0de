//! Runs the state machine under test as core does, on one state with one command per entry.

pub(crate) mod leading;

use bytes::Bytes;
use conclave_core::{
    checkpoint::{Reader, records},
    ids::{LogTime, SessionId},
    keyspace::KeyRange,
    limits,
    machine::{Machine as _, Outcome},
    payloads::Payload,
    replica::{Answer, AnswerBody},
    space::Space,
    state::{Applied, State},
};
use conclave_primitives::{
    Coordinator,
    contention::{Event, Query, QueryResult as Found, Rejection, Reply},
    coordinator, queue,
};
use conclave_proto::internal::{
    Caller, Command, Compare, Entry, ExpireSessions, Marks, OpenSession, Origin, Put, QueueCommand,
    QueueDisk, RaiseApplyVersion, Stamp, Txn, command, compare::Target, queue_command,
};
use prost::Message as _;

/// The wall-clock time at log time 0.
pub(crate) const EPOCH_MS: u64 = 1_000_000;
const TERM: u64 = 1;

/// Applies commands. After each one, checks that the index equals one rebuilt from keys and records
/// and that the state survives a checkpoint round trip, then continues from that checkpoint.
pub(crate) struct Driver {
    pub(crate) state: State<Coordinator>,
    pub(crate) now: LogTime,
    /// The members' wall-clock time at log time 0.
    pub(crate) epoch_ms: u64,
    pub(crate) quota_bytes: u64,
    /// Without limits, all jobs stay in their records.
    pub(crate) queue_disk: Option<QueueDisk>,
    /// Stamped from apply version 8 on.
    pub(crate) marks: Option<Marks>,
    /// The ceiling, if a disk determines it.
    pub(crate) ceiling_bytes: Option<u64>,
    /// All payloads so far.
    pub(crate) payloads: Vec<Payload>,
}

/// The effects of one command.
pub(crate) struct Step {
    pub(crate) outcome: Outcome<Answer<Coordinator>>,
    pub(crate) applied: Applied<Coordinator>,
}

impl Driver {
    pub(crate) fn new() -> Self {
        Self {
            state: State::new(1),
            now: 0,
            epoch_ms: EPOCH_MS,
            quota_bytes: 1 << 30,
            queue_disk: None,
            marks: Some(Marks::default()),
            ceiling_bytes: None,
            payloads: Vec::new(),
        }
    }

    pub(crate) fn at_version(version: u32) -> Self {
        let mut driver = Self::new();
        driver.run(command::Body::RaiseApplyVersion(RaiseApplyVersion {
            version,
        }));
        driver
    }

    /// Runs a queue command without a session.
    pub(crate) fn queue(
        &mut self,
        command: queue_command::Command,
    ) -> Result<queue::Reply, queue::Rejection> {
        self.queue_after(None, command)
    }

    /// The same in an entry that has used up its work, so that a step changes only one job.
    pub(crate) fn queue_when_busy(
        &mut self,
        command: queue_command::Command,
    ) -> Result<queue::Reply, queue::Rejection> {
        self.run(command::Body::Put(Put {
            key: "k".into(),
            ..Put::default()
        }));
        let compare = Compare {
            key: "k".into(),
            end: "l".into(),
            target: Some(Target::Version(0)),
            ..Compare::default()
        };
        let work = Txn {
            compares: vec![compare; limits::ENTRY_KEYS_MAX],
            ..Txn::default()
        };
        self.queue_after(Some(command::Body::Txn(work)), command)
    }

    fn queue_after(
        &mut self,
        before: Option<command::Body>,
        command: queue_command::Command,
    ) -> Result<queue::Reply, queue::Rejection> {
        let body = coordinator::command(QueueCommand {
            command: Some(command),
            ..QueueCommand::default()
        });
        match self.run_after(before, None, body).outcome.map(|it| it.body) {
            Outcome::Done(AnswerBody::Machine(Ok(coordinator::Reply::Queue(reply)))) => Ok(reply),
            Outcome::Done(AnswerBody::Machine(Err(coordinator::Rejection::Queue(why)))) => Err(why),
            other => panic!("no answer of a queue: {other:?}"),
        }
    }

    pub(crate) fn ask_queues(&self, query: queue::Query) -> queue::QueryResult {
        let query = coordinator::Query::Queue(query);
        match self.state.machine().query(self.state.view(), query) {
            coordinator::QueryResult::Queue(found) => found,
            other => panic!("no answer of a queue: {other:?}"),
        }
    }

    pub(crate) fn queue_info(&self, name: &str) -> Option<queue::QueueInfo> {
        match self.ask_queues(queue::Query::Queue(name.to_owned())) {
            queue::QueryResult::Queues { mut queues, .. } => queues.pop(),
            other => panic!("no queues: {other:?}"),
        }
    }

    pub(crate) fn job(&self, number: u64) -> Option<queue::JobInfo> {
        match self.ask_queues(queue::Query::Numbers(vec![number])) {
            queue::QueryResult::Jobs { mut jobs, .. } => jobs.pop(),
            other => panic!("no jobs: {other:?}"),
        }
    }

    pub(crate) fn run(&mut self, body: command::Body) -> Step {
        self.run_as(None, body)
    }

    pub(crate) fn run_as(&mut self, caller: Option<Caller>, body: command::Body) -> Step {
        self.run_after(None, caller, body)
    }

    fn run_after(
        &mut self,
        before: Option<command::Body>,
        caller: Option<Caller>,
        body: command::Body,
    ) -> Step {
        let origin = Origin {
            node: 1,
            boot: 1,
            number: self.state.applied(),
        };
        let command = Command {
            address: String::new(),
            origin: Some(origin),
            body: Some(body),
            caller,
        };
        let before = before.map(|body| Command {
            body: Some(body),
            ..Command::default()
        });
        let mut applied = self.apply(before.into_iter().chain([command]).collect());
        let (_, outcome) = applied.outcomes.pop().expect("each command has an outcome");
        Step { outcome, applied }
    }

    /// Runs commands in one entry, so that the state is checked only once.
    pub(crate) fn run_all(&mut self, bodies: impl IntoIterator<Item = command::Body>) {
        let command = |body| Command {
            body: Some(body),
            ..Command::default()
        };
        self.apply(bodies.into_iter().map(command).collect());
    }

    /// Advances log time.
    pub(crate) fn pass(&mut self, ms: u64) -> Applied<Coordinator> {
        self.now += ms;
        self.apply(Vec::new())
    }

    pub(crate) fn open(&mut self, name: &str, secret: Bytes) -> Option<SessionId> {
        match self.open_with(name, secret).outcome {
            Outcome::Done(Answer {
                body: AnswerBody::SessionOpened { session, .. },
                ..
            }) => Some(session),
            _ => None,
        }
    }

    fn open_with(&mut self, name: &str, secret: Bytes) -> Step {
        self.run(command::Body::OpenSession(OpenSession {
            ttl_ms: 10_000,
            name: name.to_owned(),
            secret,
            ..OpenSession::default()
        }))
    }

    pub(crate) fn expire(&mut self, session: SessionId) -> Step {
        self.run(command::Body::ExpireSessions(ExpireSessions {
            term: TERM,
            session_ids: vec![session.0],
            opened_at_ms: vec![
                self.state
                    .sessions()
                    .get(session)
                    .map_or(0, |live| live.opened_at),
            ],
        }))
    }

    fn apply(&mut self, commands: Vec<Command>) -> Applied<Coordinator> {
        let stamp = Stamp {
            log_time_ms: self.now,
            date_ms: self.epoch_ms + self.now,
            agreed_date_ms: self.epoch_ms + self.now,
            quota_bytes: match self.state.system().apply_version() {
                5.. => self.quota_bytes,
                _ => 0,
            },
            ceiling_bytes: match self.state.system().apply_version() {
                7.. => self
                    .ceiling_bytes
                    .unwrap_or_else(|| Space::ceiling(self.quota_bytes, 0)),
                _ => 0,
            },
            queue_disk: self.queue_disk,
            marks: self
                .marks
                .filter(|_| self.state.system().apply_version() >= 8),
            ..Stamp::default()
        };
        let entry = Entry {
            stamp: Some(stamp),
            commands,
        };
        let data = Bytes::from(entry.encode_to_vec());
        let applied = self
            .state
            .apply(self.state.applied() + 1, TERM, &data, |_| true)
            .expect("this version knows all of its own commands");
        self.payloads.extend(self.state.take_payloads());
        assert_eq!(
            *self.state.machine(),
            Coordinator::rebuild(self.state.keyspace(), self.state.records()),
            "the index must follow from keys and records alone"
        );
        self.assert_no_start_leaks();
        self.restart();
        applied
    }

    fn assert_no_start_leaks(&self) {
        let all = KeyRange::prefix(b"");
        for token in self.state.system().history().started_grants() {
            let mut keys = self.state.keyspace().range(&all, None);
            assert!(
                keys.any(|key| key.create_revision == token),
                "grant {token} has ended"
            );
        }
    }

    /// Replaces the state with one restored from a checkpoint.
    fn restart(&mut self) {
        let mut reader = Reader::default();
        self.state.freeze();
        let whole = self.state.read_frozen_part(usize::MAX);
        for record in records(whole.into_iter()) {
            reader.take(&record).expect("it was just written");
        }
        let frozen = reader.finish().expect("it is whole");
        let restored = State::restore(frozen);
        assert_eq!(restored, self.state, "a checkpoint holds everything");
        assert!(conclave_primitives::are_consistent(restored.records()));
        assert!(conclave_primitives::are_keys_consistent(
            restored.keyspace()
        ));
        self.state = restored;
    }
}

/// Unwraps a lock or election response.
pub(crate) fn lock_result(
    result: Result<coordinator::Reply, coordinator::Rejection>,
) -> Result<Reply, Rejection> {
    match result {
        Ok(coordinator::Reply::Contention(reply)) => Ok(reply),
        Err(coordinator::Rejection::Contention(rejection)) => Err(rejection),
        other => panic!("no answer of a lock: {other:?}"),
    }
}

/// Unwraps a lock or election event.
pub(crate) fn lock_event(event: coordinator::Event) -> Event {
    match event {
        coordinator::Event::Contention(event) => event,
        other => panic!("no event of a lock: {other:?}"),
    }
}

/// Runs a lock or election query.
pub(crate) fn ask(state: &State<Coordinator>, question: Query) -> Found {
    let question = coordinator::Query::Contention(question);
    match state.machine().query(state.view(), question) {
        coordinator::QueryResult::Contention(result) => result,
        other => panic!("no answer of a lock: {other:?}"),
    }
}
