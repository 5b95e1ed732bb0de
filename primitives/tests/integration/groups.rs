//! Tests of the rates, pauses and limits of groups. The model in `ordering` covers who gets which job.

use conclave_core::{
    apply_version::APPLY_VERSION_SERVED_MIN,
    limits,
    machine::{Machine as _, Outcome},
};
use conclave_primitives::{
    coordinator,
    queue::{GroupPage, GroupQuery, Rejection, Reply, Shortage, Status},
};
use conclave_proto::internal::{
    GroupInfo, GroupRate, JobClaim, JobSnooze, NewJob, Queue, QueueCommand, QueueConfigure,
    QueueConfigureGroup, QueueFinish, QueuePurge, QueuePut, QueueTake, queue_command::Command,
};

use crate::{harness::Driver, space::job};

const DAY_MS: u64 = 86_400_000;
const SMALL_QUOTA: u64 = 256 << 10;

fn driver() -> Driver {
    let mut driver = Driver::at_version(APPLY_VERSION_SERVED_MIN);
    driver.pass(1);
    driver
}

fn grouped(group: impl ToString) -> NewJob {
    NewJob {
        group: group.to_string(),
        ..job("q", 0)
    }
}

fn one_per(period_ms: u64) -> GroupRate {
    GroupRate {
        rate_max: Some(1),
        rate_period_ms: Some(period_ms),
        burst_max: None,
    }
}

fn set_rate(rate: GroupRate) -> Command {
    Command::Configure(QueueConfigure {
        queue: "q".to_owned(),
        settings: Some(Queue {
            group_rate: Some(rate),
            ..Queue::default()
        }),
    })
}

fn pause(group: impl ToString, paused: bool) -> Command {
    Command::ConfigureGroup(QueueConfigureGroup {
        queue: "q".to_owned(),
        group: group.to_string(),
        paused: Some(paused),
        ..QueueConfigureGroup::default()
    })
}

fn snooze(claim: JobClaim, delay_ms: u64) -> Command {
    Command::Finish(QueueFinish {
        snoozes: vec![JobSnooze {
            claim: Some(claim),
            delay_ms,
            group: true,
            ..JobSnooze::default()
        }],
        ..QueueFinish::default()
    })
}

fn of_queue(command: Command) -> QueueCommand {
    QueueCommand {
        command: Some(command),
        ..QueueCommand::default()
    }
}

impl Driver {
    pub(crate) fn group_page(&self, query: GroupQuery) -> GroupPage {
        let query = coordinator::Query::Groups(query);
        match self.state.machine().query(self.state.view(), query) {
            coordinator::QueryResult::Groups(page) => page,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn group_records(&self) -> usize {
        self.state.records().scan(b"job-group/").count()
    }

    fn group(&self, name: &str) -> Option<GroupInfo> {
        let query = GroupQuery {
            queue: "q".to_owned(),
            group: name.to_owned(),
            limit: 1,
            ..GroupQuery::default()
        };
        self.group_page(query).groups.pop()
    }

    fn projected_bytes(&self) -> u64 {
        self.state.bytes() + self.state.machine().footprint().uncounted_bytes
    }

    fn ack_all(&mut self, acks: Vec<JobClaim>) {
        let finish = QueueFinish {
            acks,
            ..QueueFinish::default()
        };
        self.queue(Command::Finish(finish)).unwrap();
    }

    /// Puts a job into one new group after another until there is no space, and returns how many fit.
    fn fill_with_groups(&mut self) -> usize {
        self.quota_bytes = SMALL_QUOTA;
        let is_full = |at: &usize| self.try_put(grouped(at)).is_err();
        (0..1_000).find(is_full).expect("the quota fills")
    }
}

fn full() -> Result<Reply, Rejection> {
    Err(Rejection::Full(Shortage::SharedSpace, "q".to_owned()))
}

#[test]
fn a_waiting_take_gets_a_job_when_its_group_has_a_token_again() {
    let mut driver = driver();
    driver.queue(set_rate(one_per(200))).unwrap();
    driver.try_put(grouped("a")).unwrap();
    let first = driver.claim_all("q");
    driver.ack_all(first);
    driver.try_put(grouped("a")).unwrap();
    let take = Command::Take(QueueTake {
        queue: "q".to_owned(),
        ..QueueTake::default()
    });
    let outcome = driver.run(coordinator::command(of_queue(take))).outcome;
    assert!(matches!(outcome, Outcome::Waiting(_)));
    let queue = driver.queue_info("q").unwrap();
    assert!(queue.at_rate_limit && queue.counts.ready == 1 && queue.oldest_ready_ms.is_none());
    assert_eq!(driver.state.machine().next_due(), Some(driver.now + 200));
    assert!(driver.pass(199).resolved.is_empty());
    assert_eq!(driver.pass(1).resolved.len(), 1);
    driver.pass(200);
    assert_eq!(driver.group_records(), 0);
}

#[test]
fn a_snooze_of_a_group_lasts_between_a_second_and_a_day() {
    for (asked_ms, lasts_ms) in [(0, 1_000), (5_000, 5_000), (u64::MAX, DAY_MS)] {
        for group in ["a", ""] {
            let mut driver = driver();
            driver.try_put(grouped(group)).unwrap();
            let claim = driver.claim_all("q")[0];
            driver.queue(snooze(claim, asked_ms)).unwrap();
            assert_eq!(driver.job(1).unwrap().job.snoozes, 1);
            driver.pass(lasts_ms);
            assert_eq!(driver.claim_all("q"), []);
            driver.pass(1);
            assert_eq!(driver.claim_all("q").len(), 1);
            assert_eq!(driver.job(1).unwrap().attempts, 1);
        }
    }
}

#[test]
fn a_stale_claim_pauses_nothing() {
    let mut driver = driver();
    driver.try_put(grouped("a")).unwrap();
    let mut claim = driver.claim_all("q")[0];
    claim.token -= 1;
    let stale = driver.queue(snooze(claim, 5_000));
    assert_eq!(stale, Ok(Reply::Finished(vec![claim])));
    assert_eq!(driver.group_records(), 0);
}

#[test]
fn a_pause_outlasts_the_jobs_of_a_queue_without_settings() {
    let mut driver = driver();
    driver.try_put(grouped("a")).unwrap();
    let claim = driver.claim_all("q")[0];
    driver.queue(snooze(claim, 5_000)).unwrap();
    let purge = QueuePurge {
        queue: "q".to_owned(),
        ..QueuePurge::default()
    };
    driver.queue(Command::Purge(purge)).unwrap();
    assert_eq!(driver.group("a").unwrap().left_ms, Some(5_001));
    driver.pass(5_001);
    assert!(driver.queue_info("q").unwrap().is_idle);
}

#[test]
fn a_corrected_rate_reaches_many_groups_in_bounded_steps_beside_other_timers() {
    const GROUPS: usize = 3_000;
    let mut driver = driver();
    driver.queue(set_rate(one_per(DAY_MS))).unwrap();
    for _ in 0..2 {
        let jobs = (0..GROUPS).map(grouped).collect();
        driver.queue(Command::Put(QueuePut { jobs })).unwrap();
    }
    for _ in 0..GROUPS / limits::JOBS_TAKEN_MAX {
        let claims = driver.claim_all("q");
        driver.ack_all(claims);
    }
    let delayed = NewJob {
        delay_ms: 1,
        ..job("other", 0)
    };
    driver.try_put(delayed).unwrap();
    let waiting = |driver: &Driver| {
        let obstacles = driver.queue_info("q").unwrap().settings.obstacles;
        obstacles.unwrap().rate_limited_groups as usize
    };
    driver
        .queue(set_rate(GroupRate {
            rate_max: Some(0),
            ..one_per(0)
        }))
        .unwrap();
    assert!((GROUPS - limits::TIMERS_PER_ENTRY_MAX..=GROUPS).contains(&waiting(&driver)));
    driver.pass(2);
    assert_eq!(driver.queue_info("other").unwrap().counts.ready, 1);
    assert_ne!(waiting(&driver), 0);
    (0..2).for_each(|_| drop(driver.pass(0)));
    assert_eq!((waiting(&driver), driver.group_records()), (0, 0));
}

#[test]
fn deleting_a_queue_goes_on_until_the_records_of_its_groups_are_gone() {
    // Without any job so far, the range of the purge is empty.
    for jobs in [0, 1] {
        let mut driver = driver();
        let groups = 0..=limits::JOBS_PURGED_MAX;
        driver.run_all(groups.map(|group| coordinator::command(of_queue(pause(group, true)))));
        (0..jobs).for_each(|_| drop(driver.try_put(grouped(0))));
        let mut purge = QueuePurge {
            queue: "q".to_owned(),
            with_settings: true,
            ..QueuePurge::default()
        };
        for records_left in [1, 0] {
            let step = driver.queue(Command::Purge(purge.clone()));
            let Ok(Reply::Stepped { after, up_to, .. }) = step else {
                panic!("{step:?}");
            };
            assert_eq!(driver.group_records(), records_left);
            assert_eq!(after == up_to, records_left == 0);
            assert_eq!(driver.queue_info("q").is_none(), records_left == 0);
            (purge.after, purge.up_to) = (after, up_to);
        }
    }
}

#[test]
fn under_a_group_rate_claims_and_snoozes_need_no_further_space() {
    let mut driver = driver();
    driver.queue(set_rate(one_per(DAY_MS))).unwrap();
    let groups = driver.fill_with_groups();
    let before = driver.projected_bytes();
    let claims = driver.claim_all("q");
    assert_eq!((claims.len(), driver.group_records()), (groups, groups));
    assert!(driver.projected_bytes() <= before);
    driver.queue(snooze(claims[0], 5_000)).unwrap();
    assert!(driver.group("0").unwrap().paused);
}

#[test]
fn without_space_only_a_resume_changes_a_group() {
    let mut driver = driver();
    driver.queue(pause("paused", true)).unwrap();
    driver.fill_with_groups();
    driver.quota_bytes /= 2;
    assert_eq!(driver.try_queue(set_rate(one_per(200))), full());
    assert_eq!(driver.try_queue(pause(0, true)), full());
    let claim = driver.claim_all("q")[0];
    driver.queue(snooze(claim, 0)).unwrap();
    let snoozed = driver.job(claim.number).unwrap();
    assert_eq!(snoozed.status, Status::Delayed(driver.now + 1_001));
    assert_eq!(driver.group_records(), 1);
    driver.queue(pause("paused", false)).unwrap();
    assert_eq!(driver.group_records(), 0);
}

#[test]
fn a_step_of_the_list_returns_the_largest_groups_that_it_has_examined() {
    let mut driver = driver();
    let mut jobs = Vec::from_iter((0..5_000).map(|at| grouped(format!("{at:04}"))));
    jobs.extend(["0007", "0007", "0900", "4999"].map(grouped));
    driver.queue(Command::Put(QueuePut { jobs })).unwrap();
    let mut query = GroupQuery {
        queue: "q".to_owned(),
        by_backlog: true,
        limit: 2,
        ..GroupQuery::default()
    };
    let names = |page: &GroupPage| Vec::from_iter(page.groups.iter().map(|it| it.name.clone()));
    let first = driver.group_page(query.clone());
    assert_eq!(first.total, 5_000);
    assert_eq!(names(&first), ["0007", "0900"]);
    query.after = first.next.unwrap();
    let second = driver.group_page(query);
    assert_eq!((&*names(&second)[0], &second.next), ("4999", &None));
}
