//! Applies a fixed log, so that `.ci/budget` can count the instructions under callgrind.
//!
//! `apply_cost WORKLOAD ROUNDS` records the log of eight clients, applies it again in
//! [`measured`], and prints the number of operations. It reads no clock, and has no randomness.

use std::{env, io, io::Write as _, process::ExitCode};

use bytes::Bytes;
use conclave_core::{
    apply_version::APPLY_VERSION_LATEST,
    limits,
    machine::Outcome,
    replica::{Answer, AnswerBody},
    space::Space,
    state::State,
};
use conclave_primitives::{
    Coordinator, contention,
    coordinator::{self, Reply},
    queue,
};
use conclave_proto::internal::{
    Command, ElectCampaign, ElectResign, Entry, JobClaim, LockAcquire, LockRelease, Marks, NewJob,
    OpenSession, Origin, Put, QueueCommand, QueueDisk, QueueFinish, QueuePut, QueueTake,
    RaiseApplyVersion, Request, Stamp, command::Body, primitive_command::Contention, queue_command,
};
use prost::Message as _;

const CLUSTER: u64 = 1;
/// Each entry has one command of every client, as under load.
const CLIENTS: usize = 8;
const BODY: &[u8] = &[b'x'; 100];
/// Large enough to become a payload.
const LARGE_BODY: &[u8] = &[b'x'; 1_000];
const BATCH: usize = 100;
const BACKLOG_BATCHES: usize = 25;

/// A log in the making, and the state that it has led to.
struct Recorder {
    state: State<Coordinator>,
    log: Vec<Bytes>,
    sessions: Vec<i64>,
    job_body: &'static [u8],
}

/// The sender of a command.
struct Client {
    index: usize,
    session_id: i64,
    request: Option<Request>,
}

impl Recorder {
    fn new() -> Self {
        let mut recorder = Self {
            state: State::new(CLUSTER),
            log: Vec::new(),
            sessions: Vec::new(),
            job_body: BODY,
        };
        let version = APPLY_VERSION_LATEST;
        recorder.entry(vec![Body::RaiseApplyVersion(RaiseApplyVersion { version })]);
        let open = Body::OpenSession(OpenSession {
            ttl_ms: 10_000,
            ..OpenSession::default()
        });
        for opened in recorder.entry(vec![open; CLIENTS]) {
            let AnswerBody::SessionOpened { session, .. } = opened else {
                panic!("no session: {opened:?}");
            };
            recorder.sessions.push(session.0);
        }
        recorder
    }

    /// Appends an entry. Returns the responses to its commands, then those to resolved waits.
    fn entry(&mut self, bodies: Vec<Body>) -> Vec<AnswerBody<Coordinator>> {
        let index = self.state.applied() + 1;
        let command = |(body, position)| Command {
            origin: Some(Origin {
                node: 1,
                boot: 1,
                number: index * CLIENTS as u64 + position,
            }),
            body: Some(body),
            ..Command::default()
        };
        let entry = Entry {
            stamp: Some(Stamp {
                log_time_ms: index,
                agreed_date_ms: 1_800_000_000_000 + index,
                quota_bytes: 1 << 30,
                ceiling_bytes: Space::ceiling(1 << 30, 0),
                queue_disk: Some(QueueDisk {
                    limit_bytes: 8 << 30,
                    inline_bytes_max: limits::INLINE_BYTES_MAX,
                    ..QueueDisk::default()
                }),
                marks: Some(Marks::default()),
                ..Stamp::default()
            }),
            commands: bodies.into_iter().zip(0..).map(command).collect(),
        };
        let data = Bytes::from(entry.encode_to_vec());
        let applied = self.state.apply(index, 1, &data, |_| true);
        let applied = applied.expect("the entry is known");
        self.log.push(data);
        let done = |(_, outcome): (_, Outcome<Answer<_>>)| match outcome {
            Outcome::Done(response) => Some(response.body),
            Outcome::Waiting(_) => None,
        };
        let resolved = applied.resolved.into_iter();
        let resolved = resolved.map(|it| AnswerBody::Machine(it.result));
        let done = applied.outcomes.into_iter().filter_map(done);
        done.chain(resolved).collect()
    }

    /// The next request of a client, which has the responses to all earlier ones.
    fn client(&self, index: usize) -> Client {
        let number = self.state.applied();
        let request = Request {
            number,
            acknowledged: number - 1,
            ..Request::default()
        };
        Client {
            index,
            session_id: self.sessions[index],
            request: Some(request),
        }
    }

    /// Appends an entry with a command of each client, and returns the replies.
    fn each(&mut self, command: impl Fn(Client) -> Body) -> Vec<Reply> {
        let bodies = (0..CLIENTS).map(|index| command(self.client(index)));
        replies(self.entry(bodies.collect()))
    }

    fn put_jobs(&mut self, count: usize, has_groups: bool) {
        let body = self.job_body;
        self.each(|client| {
            let job = NewJob {
                queue: "jobs".to_owned(),
                body: Bytes::from_static(body),
                group: String::from_iter(has_groups.then(|| client.index.to_string())),
                ..NewJob::default()
            };
            let jobs = vec![job; count];
            client.queue(queue_command::Command::Put(QueuePut { jobs }))
        });
    }

    /// Each client enqueues, claims and completes `count` jobs.
    fn jobs(&mut self, count: usize, has_groups: bool) -> usize {
        self.put_jobs(count, has_groups);
        let take = QueueTake {
            queue: "jobs".to_owned(),
            max: count as u32,
            ..QueueTake::default()
        };
        let taken = self.each(|client| client.queue(queue_command::Command::Take(take.clone())));
        self.each(|client| {
            let finish = QueueFinish {
                acks: claims(&taken[client.index], count),
                ..QueueFinish::default()
            };
            client.queue(queue_command::Command::Finish(finish))
        });
        CLIENTS * count
    }

    /// Each client acquires and releases a lock of its own.
    fn lock_pairs(&mut self) -> usize {
        let name = |client: &Client| format!("lock-{}", client.index);
        let granted = self.each(|client| client.acquire(name(&client)));
        self.each(|client| client.release(name(&client), token(&granted[client.index])));
        CLIENTS
    }

    /// All clients ask for one lock or leadership, and pass it on.
    fn handoffs(
        &mut self,
        acquire: fn(&Client, String) -> Body,
        release: fn(&Client, String, u64) -> Body,
    ) -> usize {
        let mut granted = self.each(|client| acquire(&client, "hot".to_owned()));
        for index in 0..CLIENTS {
            let token = token(granted.last().expect("the last reply is a grant"));
            let release = release(&self.client(index), "hot".to_owned(), token);
            granted = replies(self.entry(vec![release]));
        }
        CLIENTS
    }

    fn puts(&mut self) -> usize {
        let put = |index| {
            Body::Put(Put {
                key: format!("key-{index}-{}", self.state.applied() % 100).into(),
                value: Bytes::from_static(BODY),
                ..Put::default()
            })
        };
        let responses = self.entry((0..CLIENTS).map(put).collect());
        let is_done = |it: &&AnswerBody<_>| matches!(it, AnswerBody::Operation(Ok(_)));
        responses.iter().filter(is_done).count()
    }
}

impl Client {
    fn queue(&self, command: queue_command::Command) -> Body {
        coordinator::command(QueueCommand {
            session_id: self.session_id,
            request: self.request.clone(),
            command: Some(command),
        })
    }

    fn acquire(&self, name: String) -> Body {
        coordinator::command(Contention::LockAcquire(LockAcquire {
            name,
            session_id: self.session_id,
            request: self.request.clone(),
            ..LockAcquire::default()
        }))
    }

    fn release(&self, name: String, token: u64) -> Body {
        coordinator::command(Contention::LockRelease(LockRelease {
            name,
            token,
            session_id: self.session_id,
            request: self.request.clone(),
            ..LockRelease::default()
        }))
    }

    fn campaign(&self, name: String) -> Body {
        coordinator::command(Contention::ElectCampaign(ElectCampaign {
            name,
            session_id: self.session_id,
            request: self.request.clone(),
            value: "10.0.0.7:5432".into(),
            ..ElectCampaign::default()
        }))
    }

    fn resign(&self, name: String, token: u64) -> Body {
        coordinator::command(Contention::ElectResign(ElectResign {
            name,
            token,
            session_id: self.session_id,
            request: self.request.clone(),
            ..ElectResign::default()
        }))
    }
}

fn replies(responses: Vec<AnswerBody<Coordinator>>) -> Vec<Reply> {
    let reply = |response| match response {
        AnswerBody::Machine(Ok(reply)) => reply,
        other => panic!("a command failed: {other:?}"),
    };
    responses.into_iter().map(reply).collect()
}

fn claims(reply: &Reply, count: usize) -> Vec<JobClaim> {
    let claim = |job: &queue::Taken| JobClaim {
        number: job.number,
        token: job.token,
        ..JobClaim::default()
    };
    match reply {
        Reply::Queue(queue::Reply::Taken(jobs)) if jobs.len() == count => {
            jobs.iter().map(claim).collect()
        }
        other => panic!("not {count} jobs: {other:?}"),
    }
}

fn token(reply: &Reply) -> u64 {
    match reply {
        Reply::Contention(contention::Reply::Granted { token, .. }) => *token,
        other => panic!("no grant: {other:?}"),
    }
}

/// Only this function is counted. It returns the state, so that dropping that is not.
#[inline(never)]
fn measured(log: &[Bytes]) -> State<Coordinator> {
    let mut state = State::new(CLUSTER);
    for (data, index) in log.iter().zip(1..) {
        let applied = state.apply(index, 1, data, |_| true);
        applied.expect("it was applied before");
    }
    state
}

/// Records and applies a log, and returns its number of operations.
fn run(workload: &str, rounds: usize) -> Option<usize> {
    let round: fn(&mut Recorder) -> usize = match workload {
        "single_jobs" | "large_jobs" | "backlog" => |it| it.jobs(1, false),
        "batched_jobs" => |it| it.jobs(BATCH, false),
        "grouped_jobs" => |it| it.jobs(1, true),
        "lock_pairs" => Recorder::lock_pairs,
        "hot_lock" => |it| it.handoffs(Client::acquire, Client::release),
        "terms" => |it| it.handoffs(Client::campaign, Client::resign),
        "puts" => Recorder::puts,
        _ => return None,
    };
    let mut recorder = Recorder::new();
    if workload == "large_jobs" {
        recorder.job_body = LARGE_BODY;
    } else if workload == "backlog" {
        (0..BACKLOG_BATCHES).for_each(|_| recorder.put_jobs(BATCH, false));
    }
    let operations = (0..rounds).map(|_| round(&mut recorder)).sum();
    assert_eq!(measured(&recorder.log).digest(), recorder.state.digest());
    Some(operations)
}

fn main() -> io::Result<ExitCode> {
    let arguments = Vec::from_iter(env::args().skip(1));
    if let [workload, rounds] = &arguments[..]
        && let Some(operations) = rounds.parse().ok().and_then(|it| run(workload, it))
    {
        writeln!(io::stdout(), "{operations}")?;
        return Ok(ExitCode::SUCCESS);
    }
    let usage = "usage: apply_cost WORKLOAD ROUNDS; apply_cost.txt lists the workloads";
    writeln!(io::stderr(), "{usage}")?;
    Ok(ExitCode::from(2))
}
