//! Tests the places of claims that have ended against a model: a list of the places that are taken under
//! a queue's limit on concurrency. The model in `ordering` covers groups.

use bytes::Bytes;
use conclave_core::{
    apply_version::STOPPING_HOLDERS_SINCE,
    ids::SessionId,
    machine::{Machine as _, Outcome},
    replica::AnswerBody,
};
use conclave_proto::internal::{
    AttachSession, JobClaim, JobExtension, JobNack, JobProgress, NewJob, OpenSession, Queue,
    QueueConfigure, QueueDelete, QueueFinish, QueuePolicy, QueueReschedule, QueueTake,
    command::Body, queue_command::Command,
};
use proptest::prelude::*;

use super::{NOBODY, ack, handed_over, job, take};
use crate::harness::Driver;

const LIMIT: usize = 3;
const ATTEMPT_TIMEOUT_MS: u64 = 7_000;
const CLAIM_MS: u64 = 3_000;
/// The TTL of each worker, and how long it gets to stop. The last one has no session.
const WORKERS: [(u64, u64); 3] = [(5_000, 5_000), (600_000, 30_000), (0, 0)];

#[derive(Clone, Copy, Debug)]
enum Action {
    /// By this worker, and whether the claim expires before the attempt times out.
    Take(usize, bool),
    Cancel(usize),
    Reschedule(usize),
    /// On this place, by its own worker or by another.
    Report(usize, Report, bool),
    Expire(usize),
    TakeOver(usize),
    Pass(u64),
}

#[derive(Clone, Copy, Debug)]
enum Report {
    Ack,
    Nack,
    Release,
    /// These do not say that the job has stopped.
    Extension,
    Progress,
}

#[derive(Clone, Copy, Debug)]
struct Place {
    claim: JobClaim,
    worker: usize,
    is_stopping: bool,
    /// The last time at which it stays as it is.
    until_ms: u64,
}

struct World {
    driver: Driver,
    /// With the secret and the attachment.
    sessions: [(SessionId, Bytes, u64); 3],
    places: Vec<Place>,
}

fn limited(version: u32) -> Driver {
    let mut driver = Driver::at_version(version);
    let policy = QueuePolicy {
        concurrency_max: Some(LIMIT as u32),
        attempt_timeout_ms: Some(ATTEMPT_TIMEOUT_MS),
        ..QueuePolicy::default()
    };
    let configure = QueueConfigure {
        queue: "a".into(),
        settings: Some(Queue {
            policy: Some(policy),
            ..Queue::default()
        }),
    };
    driver.queue(Command::Configure(configure)).unwrap();
    driver
}

/// With one attempt, no job becomes a suspect.
fn single() -> NewJob {
    NewJob {
        attempts_max: 1,
        ..job("a")
    }
}

fn cancel(claim: JobClaim) -> Command {
    Command::Delete(QueueDelete {
        numbers: vec![claim.number],
        claimed: true,
        ..QueueDelete::default()
    })
}

fn report(claim: JobClaim, report: Report) -> Command {
    let mut finish = QueueFinish::default();
    match report {
        Report::Ack => finish.acks.push(claim),
        Report::Release => finish.releases.push(claim),
        Report::Nack => finish.nacks.push(JobNack {
            claim: Some(claim),
            ..JobNack::default()
        }),
        Report::Extension => finish.extensions.push(JobExtension {
            claim: Some(claim),
            timeout_ms: 1,
        }),
        Report::Progress => finish.progress.push(JobProgress {
            claim: Some(claim),
            value: "1".into(),
        }),
    }
    Command::Finish(finish)
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            driver: limited(STOPPING_HOLDERS_SINCE),
            sessions: [const { (NOBODY, Bytes::new(), 0) }; 3],
            places: Vec::new(),
        };
        (0..2).for_each(|worker| world.open(worker));
        world
    }

    fn open(&mut self, worker: usize) {
        let secret = Bytes::from(
            u128::from(self.driver.state.applied())
                .to_be_bytes()
                .to_vec(),
        );
        let open = OpenSession {
            ttl_ms: WORKERS[worker].0,
            secret: secret.clone(),
            ..OpenSession::default()
        };
        let opened = self
            .driver
            .run(Body::OpenSession(open))
            .outcome
            .map(|it| it.body);
        let Outcome::Done(AnswerBody::SessionOpened { session, .. }) = opened else {
            panic!("{opened:?}");
        };
        self.sessions[worker] = (session, secret, 1);
    }

    fn send(&mut self, worker: usize, command: Command) {
        self.driver.send(self.sessions[worker].0, command);
    }

    fn step(&mut self, action: Action) {
        let chosen = |at: usize| at.checked_rem(self.places.len());
        match action {
            Action::Take(worker, expires) => self.take(worker, expires),
            Action::Cancel(at) | Action::Reschedule(at) => {
                if let Some(at) = chosen(at).filter(|at| !self.places[*at].is_stopping) {
                    self.take_away(at, matches!(action, Action::Cancel(_)));
                }
            }
            Action::Report(at, kind, is_own) => {
                if let Some(at) = chosen(at) {
                    self.report(at, kind, is_own);
                }
            }
            Action::Expire(worker) | Action::TakeOver(worker) => {
                self.places.retain(|it| it.worker != worker);
                self.lose(worker, matches!(action, Action::Expire(_)));
            }
            Action::Pass(ms) => self.pass(ms),
        }
        let obstacles = self
            .driver
            .queue_info("a")
            .unwrap()
            .settings
            .obstacles
            .unwrap();
        let stopping = self.places.iter().filter(|it| it.is_stopping).count();
        assert_eq!(obstacles.stopping, stopping as u64);
    }

    fn take(&mut self, worker: usize, expires: bool) {
        self.driver.put_jobs(vec![single(); 2]);
        let take = QueueTake {
            max: 2,
            timeout_ms: if expires { CLAIM_MS } else { 0 },
            ..take("a")
        };
        let claims = self.driver.claim_for(self.sessions[worker].0, take);
        assert_eq!(claims.len(), (LIMIT - self.places.len()).min(2));
        let until_ms = self.driver.now
            + if expires {
                CLAIM_MS
            } else {
                ATTEMPT_TIMEOUT_MS
            };
        let place = |claim| Place {
            claim,
            worker,
            is_stopping: false,
            until_ms,
        };
        self.places.extend(claims.into_iter().map(place));
    }

    fn take_away(&mut self, at: usize, is_cancel: bool) {
        let claim = self.places[at].claim;
        let reschedule = QueueReschedule {
            numbers: vec![claim.number],
            claimed: true,
            ..QueueReschedule::default()
        };
        let command = if is_cancel {
            cancel(claim)
        } else {
            Command::Reschedule(reschedule)
        };
        self.driver.queue(command).unwrap();
        self.tell(|it| it.claim == claim);
    }

    /// Ends these claims without a report.
    fn tell(&mut self, is_ended: impl Fn(&Place) -> bool) {
        self.places.retain_mut(|place| {
            if place.is_stopping || !is_ended(place) {
                return true;
            }
            (place.is_stopping, place.until_ms) = (true, self.driver.now + WORKERS[place.worker].1);
            self.sessions[place.worker].0 != NOBODY
        });
    }

    fn report(&mut self, at: usize, kind: Report, is_own: bool) {
        let Place {
            claim,
            worker,
            is_stopping,
            ..
        } = self.places[at];
        let is_end = matches!(kind, Report::Ack | Report::Nack | Report::Release);
        if is_stopping || is_end {
            self.send(
                (worker + usize::from(!is_own)) % WORKERS.len(),
                report(claim, kind),
            );
        }
        if is_end && (is_own || !is_stopping) {
            self.places.remove(at);
        }
    }

    fn lose(&mut self, worker: usize, expires: bool) {
        let (session, secret, attachment) = self.sessions[worker].clone();
        if expires {
            self.driver.expire(session);
        } else {
            self.driver.run(Body::AttachSession(AttachSession {
                session_id: session.0,
                secret,
                replaces: attachment,
                nonce: self.driver.state.applied(),
                wanted: Vec::new(),
            }));
        }
        self.open(worker);
    }

    fn pass(&mut self, ms: u64) {
        self.driver.pass(ms);
        let now_ms = self.driver.now;
        self.places
            .retain(|it| !it.is_stopping || now_ms <= it.until_ms);
        self.tell(|it| it.until_ms < now_ms);
    }
}

fn action() -> impl Strategy<Value = Action> {
    let kinds = [
        Report::Ack,
        Report::Nack,
        Report::Release,
        Report::Extension,
        Report::Progress,
    ];
    let report = (
        0..LIMIT,
        prop::sample::select(kinds.to_vec()),
        prop::bool::weighted(0.7),
    );
    let ms = prop::sample::select(vec![1, CLAIM_MS, 5_000, ATTEMPT_TIMEOUT_MS, 30_000]);
    prop_oneof![
        6 => (0..WORKERS.len(), any::<bool>()).prop_map(|(worker, expires)| Action::Take(worker, expires)),
        3 => (0..LIMIT).prop_map(Action::Cancel),
        1 => (0..LIMIT).prop_map(Action::Reschedule),
        4 => report.prop_map(|(at, kind, is_own)| Action::Report(at, kind, is_own)),
        1 => prop_oneof![(0..2_usize).prop_map(Action::Expire), (0..2_usize).prop_map(Action::TakeOver)],
        4 => ms.prop_map(Action::Pass),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_place_is_free_once_its_worker_has_stopped_or_its_time_is_up(actions in prop::collection::vec(action(), 1..50)) {
        let mut world = World::new();
        for action in actions {
            world.step(action);
        }
    }
}

#[test]
fn a_waiting_worker_gets_the_place_at_the_report_but_before_the_switch_at_the_cancel() {
    for version in [STOPPING_HOLDERS_SINCE - 1, STOPPING_HOLDERS_SINCE] {
        let mut driver = limited(version);
        let worker = driver.session();
        driver.put_jobs(vec![single(); LIMIT + 1]);
        let first = driver.claim_for(worker, take("a"))[0];
        driver.claim_for(
            worker,
            QueueTake {
                wait_ms: None,
                ..take("a")
            },
        );
        let steps = [cancel(first), ack(first)]
            .map(|it| handed_over(&driver.send(worker, it).applied).len());
        assert_eq!(
            steps,
            if version < STOPPING_HOLDERS_SINCE {
                [1, 0]
            } else {
                [0, 1]
            }
        );
    }
}

#[test]
fn the_claim_has_reserved_the_space_for_its_place() {
    let mut driver = limited(STOPPING_HOLDERS_SINCE);
    let projected = |driver: &Driver| {
        let footprint = driver.state.machine().footprint();
        footprint.uncounted_bytes + footprint.job_bytes
    };
    let worker = driver.session();
    driver.put_jobs(vec![NewJob {
        group: "g".repeat(1_000),
        ..single()
    }]);
    driver.claim_for(worker, take("a"));
    let claimed = projected(&driver);
    driver.pass(ATTEMPT_TIMEOUT_MS + 1);
    assert!(projected(&driver) <= claimed);
}
