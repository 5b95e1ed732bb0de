//! Tests of the suspects of apply version 8, and of the events of claims. The model in `queues` covers who gets which job.

mod attempts;
mod several_queues;
mod stopping;
mod suspects;

use conclave_core::{
    ids::SessionId,
    machine::{Machine as _, Outcome},
    replica::{AnswerBody, SessionEventBody},
    state::Applied,
};
use conclave_primitives::{
    Coordinator,
    contention::{Detailed, Query},
    coordinator::{self, Event},
    queue::{self, BatchQuery, ClaimEnd, Reply},
};
use conclave_proto::internal::{
    JobClaim, JobNack, JobSnooze, NewJob, Queue, QueueCommand, QueueConfigure, QueueDelete,
    QueueFinish, QueueOrdering, QueuePut, QueueTake, queue_command::Command,
};

use crate::harness::{Driver, Step};

const NOBODY: SessionId = SessionId::NONE;
const LAPSE_MS: u64 = 600_000;

fn job(queue: &str) -> NewJob {
    NewJob {
        queue: queue.into(),
        attempts_max: 2,
        ..NewJob::default()
    }
}

fn take(queue: &str) -> QueueTake {
    QueueTake {
        queue: queue.into(),
        max: 9,
        wait_ms: Some(0),
        ..QueueTake::default()
    }
}

fn ack(claim: JobClaim) -> Command {
    Command::Finish(QueueFinish {
        acks: vec![claim],
        ..QueueFinish::default()
    })
}

impl Driver {
    fn send(&mut self, session: SessionId, command: Command) -> Step {
        self.run(coordinator::command(QueueCommand {
            session_id: session.0,
            request: None,
            command: Some(command),
        }))
    }

    fn put_jobs(&mut self, jobs: Vec<NewJob>) {
        self.queue(Command::Put(QueuePut { jobs })).unwrap();
    }

    fn claim_for(&mut self, session: SessionId, take: QueueTake) -> Vec<JobClaim> {
        let outcome = self.send(session, Command::Take(take)).outcome;
        match outcome.map(|it| it.body) {
            Outcome::Done(AnswerBody::Machine(Ok(reply))) => claims(&reply),
            Outcome::Waiting(_) => Vec::new(),
            other => panic!("{other:?}"),
        }
    }

    /// The jobs of queue `a` or `b` become suspects, since their next attempt is the last.
    fn with_suspects(version: u32, jobs: Vec<NewJob>) -> Self {
        let mut driver = Self::at_version(version);
        let crashed = driver.session();
        driver.put_jobs(jobs);
        driver.claim_for(crashed, take("a"));
        driver.claim_for(crashed, take("b"));
        driver.expire(crashed);
        driver
    }

    fn kill(&mut self, queue: &str) {
        let take = QueueTake {
            max: 1,
            ..take(queue)
        };
        let nack = JobNack {
            claim: Some(self.claim_for(NOBODY, take)[0]),
            dead: true,
            ..JobNack::default()
        };
        let finish = QueueFinish {
            nacks: vec![nack],
            ..QueueFinish::default()
        };
        self.queue(Command::Finish(finish)).unwrap();
    }

    fn stuck(&self, batch: &str) -> Option<(u64, u64)> {
        let query = coordinator::Query::Batch(BatchQuery::new(batch.to_owned()));
        match self.state.machine().query(self.state.view(), query) {
            coordinator::QueryResult::Batch(found) => found.unwrap().stuck,
            other => panic!("{other:?}"),
        }
    }
}

fn claims(reply: &coordinator::Reply) -> Vec<JobClaim> {
    let coordinator::Reply::Queue(Reply::Taken(taken)) = reply else {
        panic!("{reply:?}");
    };
    Vec::from_iter(taken.iter().map(|it| JobClaim {
        number: it.number,
        token: it.token,
        ..JobClaim::default()
    }))
}

fn numbers(claims: Vec<JobClaim>) -> Vec<u64> {
    claims.iter().map(|it| it.number).collect()
}

#[test]
fn a_cancel_spares_a_job_that_was_replaced_after_it_was_found() {
    let mut driver = Driver::new();
    let keyed = |key: &str, body| NewJob {
        key: key.into(),
        body,
        replace: true,
        ..job("a")
    };
    driver.put_jobs(vec![keyed("x", "bad".into()), keyed("y", "bad".into())]);
    let found_at = driver.state.keyspace().revision();
    driver.claim_for(NOBODY, take("a"));
    driver.put_jobs(vec![keyed("y", "good".into())]);
    let cancel = QueueDelete {
        numbers: vec![1, 2],
        claimed: true,
        dead_only: false,
        found_at,
    };
    let reply = driver.queue(Command::Delete(cancel));
    assert!(
        matches!(&reply, Ok(Reply::Numbers(it)) if it.all == [1]),
        "{reply:?}"
    );
}

fn handed_over(applied: &Applied<Coordinator>) -> Vec<u64> {
    let replies = applied.resolved.iter().flat_map(|it| &it.result);
    numbers(replies.flat_map(claims).collect())
}

fn ends(applied: &Applied<Coordinator>) -> Vec<(SessionId, JobClaim, ClaimEnd)> {
    Vec::from_iter(applied.events.iter().filter_map(|event| match event.body {
        SessionEventBody::Machine(Event::Queue(queue::Event::ClaimEnded(claim, end))) => {
            Some((event.session, claim, end))
        }
        _ => None,
    }))
}

#[test]
fn a_session_gets_one_suspect_across_queues_until_its_claim_ends() {
    let mut driver = Driver::with_suspects(8, vec![job("a"), job("b")]);
    let worker = driver.session();
    let first = driver.claim_for(worker, take("a"))[0];
    let wait = QueueTake {
        wait_ms: None,
        ..take("b")
    };
    assert!(driver.claim_for(worker, wait).is_empty());
    assert_eq!(handed_over(&driver.send(worker, ack(first)).applied), [2]);
}

#[test]
fn a_take_without_a_session_gets_one_suspect_unless_its_caller_has_one() {
    for (version, expected) in [(7, vec![1, 2, 3]), (8, vec![1, 3])] {
        let mut driver = Driver::with_suspects(version, vec![job("a"); 2]);
        driver.put_jobs(vec![job("a")]);
        assert_eq!(numbers(driver.claim_for(NOBODY, take("a"))), expected);
        assert!(driver.job(1).unwrap().job.suspect);
    }
    let mut driver = Driver::with_suspects(8, vec![job("a")]);
    let wait = QueueTake {
        wait_ms: None,
        has_suspect: true,
        ..take("a")
    };
    assert!(driver.claim_for(NOBODY, wait).is_empty());
    let put = Command::Put(QueuePut {
        jobs: vec![job("a")],
    });
    assert_eq!(handed_over(&driver.send(NOBODY, put).applied), [2]);
}

#[test]
fn a_waiting_suspect_lapses_after_ten_minutes_and_a_claimed_one_does_not() {
    let mut driver = Driver::with_suspects(8, vec![job("a"); 3]);
    let worker = driver.session();
    driver.claim_for(worker, take("a"));
    driver.claim_for(
        worker,
        QueueTake {
            wait_ms: None,
            max: 1,
            ..take("a")
        },
    );
    assert!(handed_over(&driver.pass(LAPSE_MS - 1)).is_empty());
    assert_eq!(handed_over(&driver.pass(1)), [2]);
    let marks = [1, 2, 3].map(|number| driver.job(number).unwrap().job.suspect);
    assert_eq!(marks, [true, false, false]);
}

#[test]
fn only_a_snooze_with_a_delay_clears_the_mark_of_a_suspect() {
    for (delay_ms, is_suspect) in [(0, true), (1, false)] {
        let mut driver = Driver::with_suspects(8, vec![job("a")]);
        let claim = Some(driver.claim_for(NOBODY, take("a"))[0]);
        let finish = QueueFinish {
            snoozes: vec![JobSnooze {
                claim,
                delay_ms,
                ..JobSnooze::default()
            }],
            ..QueueFinish::default()
        };
        driver.queue(Command::Finish(finish)).unwrap();
        assert_eq!(driver.job(1).unwrap().job.suspect, is_suspect);
    }
}

#[test]
fn a_suspect_keeps_the_order_of_its_group() {
    let mut driver = Driver::at_version(8);
    configure(
        &mut driver,
        QueueOrdering {
            group_concurrency: Some(9),
            ..QueueOrdering::default()
        },
    );
    let grouped = NewJob {
        group: "g".into(),
        ..job("a")
    };
    driver.put_jobs(vec![grouped.clone(); 2]);
    let (crashed, worker) = (driver.session(), driver.session());
    driver.claim_for(crashed, take("a"));
    driver.expire(crashed);
    driver.put_jobs(vec![grouped, job("a")]);
    assert_eq!(numbers(driver.claim_for(worker, take("a"))), [1, 4]);
    assert_eq!(numbers(driver.claim_for(NOBODY, take("a"))), [2, 3]);
}

fn configure(driver: &mut Driver, ordering: QueueOrdering) {
    let configure = QueueConfigure {
        queue: "a".into(),
        settings: Some(Queue {
            ordering: Some(ordering),
            ..Queue::default()
        }),
    };
    driver.queue(Command::Configure(configure)).unwrap();
}

#[test]
fn a_session_hears_why_its_claims_end_unless_it_ends_them() {
    for version in [7, 8] {
        let mut driver = Driver::at_version(version);
        let slow = NewJob {
            attempt_timeout_ms: 5,
            ..job("a")
        };
        driver.put_jobs(vec![job("a"), job("a"), job("a"), slow, job("a")]);
        let worker = driver.session();
        let all = driver.claim_for(
            worker,
            QueueTake {
                timeout_ms: 9,
                ..take("a")
            },
        );
        let cancel = QueueDelete {
            numbers: vec![3],
            claimed: true,
            dead_only: false,
            found_at: 0,
        };
        let steps = [
            driver.send(worker, ack(all[0])).applied,
            driver.send(NOBODY, ack(all[1])).applied,
            driver.send(NOBODY, Command::Delete(cancel)).applied,
            driver.pass(10),
        ];
        let reasons = [
            ClaimEnd::Done,
            ClaimEnd::Cancelled,
            ClaimEnd::TimedOut,
            ClaimEnd::Other,
        ];
        let expected = all[1..].iter().zip(reasons).filter(|_| version == 8);
        assert_eq!(
            Vec::from_iter(steps.iter().flat_map(ends)),
            Vec::from_iter(expected.map(|(claim, end)| (worker, *claim, end)))
        );
    }
}

#[test]
fn the_list_of_a_session_has_its_claims() {
    let mut driver = Driver::at_version(8);
    driver.put_jobs(vec![job("a"); 2]);
    let worker = driver.session();
    let all = driver.claim_for(worker, take("a"));
    driver.claim_for(
        worker,
        QueueTake {
            wait_ms: None,
            ..take("a")
        },
    );
    driver.send(worker, ack(all[0]));
    let query = coordinator::Query::Detailed(Detailed(Query::GrantsOf(worker)));
    let found = driver.state.machine().query(driver.state.view(), query);
    let coordinator::QueryResult::Detailed(details) = found else {
        panic!("{found:?}");
    };
    assert_eq!(details.claims.0, all[1..]);
    assert!(details.claims.1 >= all[1].token);
}

#[test]
fn a_batch_names_the_dead_job_that_halts_a_member_or_holds_its_stage() {
    let mut driver = Driver::at_version(8);
    configure(
        &mut driver,
        QueueOrdering {
            halt_on_dead: Some(true),
            ..QueueOrdering::default()
        },
    );
    let member = |queue, batch: &str, after: &[&str]| NewJob {
        batch: batch.into(),
        after: after.iter().map(ToString::to_string).collect(),
        ..job(queue)
    };
    let grouped = NewJob {
        group: "g".into(),
        ..member("a", "halted", &[])
    };
    driver.put_jobs(vec![grouped.clone(), grouped]);
    driver.put_jobs(vec![member("b", "first", &[])]);
    driver.put_jobs(vec![member("b", "second", &["first"])]);
    driver.put_jobs(vec![member("b", "third", &["second"])]);
    let all = ["halted", "first", "second", "third"];
    assert_eq!(all.map(|it| driver.stuck(it)), [None; 4]);
    driver.kill("a");
    driver.kill("b");
    let expected = [Some((2, 1)), None, Some((4, 3)), Some((5, 3))];
    assert_eq!(all.map(|it| driver.stuck(it)), expected);
}
