//! Tests of a job's progress, times and snoozes, and of the search for retained jobs.

use std::collections::BTreeSet;

use bytes::Bytes;
use conclave_core::{apply_version::JOB_STATUS_SINCE, machine::Machine as _, space::Space};
use conclave_primitives::{
    coordinator,
    queue::{Found, Reply, Search, SearchStep, Status},
};
use conclave_proto::internal::{
    Job, JobClaim, JobNack, JobProgress, JobResult, JobSnooze, NewJob, Queue, QueueCommand,
    QueueConfigure, QueueDelete, QueueDisk, QueueFinish, QueuePolicy, QueuePurge, QueueRedrive,
    QueueReschedule, QueueTake, RaiseApplyVersion, command::Body, queue_command::Command,
};

use crate::{
    harness::{Driver, EPOCH_MS},
    space::job,
};

const HOUR_MS: u64 = 3_600_000;
const SMALL_QUOTA: u64 = 256 << 10;

fn driver() -> Driver {
    Driver::at_version(JOB_STATUS_SINCE)
}

fn kept(queue: &str) -> NewJob {
    NewJob {
        result_kept_ms: HOUR_MS,
        ..job(queue, 0)
    }
}

fn keyed(key: &str) -> NewJob {
    NewJob {
        key: key.to_owned(),
        key_kept_ms: HOUR_MS,
        ..job("q", 0)
    }
}

fn saving(claim: JobClaim, value: &str) -> QueueFinish {
    QueueFinish {
        progress: vec![JobProgress {
            claim: Some(claim),
            value: value.to_owned(),
        }],
        ..QueueFinish::default()
    }
}

fn acks(claims: &[JobClaim]) -> QueueFinish {
    QueueFinish {
        acks: claims.to_vec(),
        ..QueueFinish::default()
    }
}

fn failure(claim: JobClaim, dead: bool) -> JobNack {
    JobNack {
        claim: Some(claim),
        delay_ms: Some(0),
        dead,
        ..JobNack::default()
    }
}

fn take(queue: &str) -> Command {
    Command::Take(QueueTake {
        queue: queue.to_owned(),
        wait_ms: Some(0),
        ..QueueTake::default()
    })
}

fn finished(queue: &str) -> Search {
    Search {
        queue: queue.to_owned(),
        finished: true,
        ..Search::default()
    }
}

impl Driver {
    /// Claims the next job of `q`, and returns it as its worker gets it.
    fn next_job(&mut self) -> (JobClaim, Job) {
        let Ok(Reply::Taken(mut taken)) = self.try_queue(take("q")) else {
            panic!("claims always work");
        };
        let taken = taken.remove(0);
        let claim = JobClaim {
            number: taken.number,
            token: taken.token,
            ..JobClaim::default()
        };
        (claim, taken.job.unwrap())
    }

    fn start(&mut self, job: NewJob) -> JobClaim {
        self.try_put(job).unwrap();
        self.next_job().0
    }

    /// Returns the claims that were stale, or whose progress was dropped.
    fn report(&mut self, finish: QueueFinish) -> Vec<JobClaim> {
        match self.try_queue(Command::Finish(finish)) {
            Ok(Reply::Finished(claims)) => claims,
            other => panic!("{other:?}"),
        }
    }

    fn fail(&mut self, claim: JobClaim, dead: bool) {
        self.report(QueueFinish {
            nacks: vec![failure(claim, dead)],
            ..QueueFinish::default()
        });
    }

    fn snooze(&mut self, claim: JobClaim, delay_ms: u64, is_undelivered: bool) {
        let snooze = JobSnooze {
            claim: Some(claim),
            delay_ms,
            is_undelivered,
            group: false,
        };
        self.report(QueueFinish {
            snoozes: vec![snooze],
            ..QueueFinish::default()
        });
        self.pass(delay_ms + 1);
    }

    fn cancel_claimed(&mut self, claim: JobClaim) {
        let cancel = QueueDelete {
            numbers: vec![claim.number],
            claimed: true,
            ..QueueDelete::default()
        };
        self.try_queue(Command::Delete(cancel)).unwrap();
    }

    fn redrive_all(&mut self) {
        let redrive = QueueRedrive {
            queue: "q".to_owned(),
            ..QueueRedrive::default()
        };
        self.try_queue(Command::Redrive(redrive)).unwrap();
    }

    fn set_policy(&mut self, policy: QueuePolicy) {
        self.configure_q(Queue {
            policy: Some(policy),
            ..Queue::default()
        });
    }

    fn configure_q(&mut self, settings: Queue) {
        let configure = QueueConfigure {
            queue: "q".to_owned(),
            settings: Some(settings),
        };
        self.try_queue(Command::Configure(configure)).unwrap();
    }

    fn progress(&self, claim: JobClaim) -> String {
        self.job(claim.number).unwrap().job.progress.unwrap()
    }

    fn progress_records(&self) -> usize {
        self.state.view().records.scan(b"job-progress/").count()
    }

    fn search(&self, search: &Search) -> Found {
        let step = coordinator::Query::Search(SearchStep::new(search.clone(), (0, 0)));
        match self.state.machine().query(self.state.view(), step) {
            coordinator::QueryResult::Search(found) => found,
            other => panic!("{other:?}"),
        }
    }

    fn found(&self, search: &Search) -> Vec<u64> {
        Vec::from_iter(self.search(search).jobs.iter().map(|it| it.number))
    }
}

#[test]
fn progress_reaches_the_next_attempt_however_the_claim_ends() {
    let mut driver = driver();
    driver.try_put(job("q", 0)).unwrap();
    let (claim, first) = driver.next_job();
    assert_eq!(first.progress.as_deref(), Some(""));
    // A report saves the value before it ends the claim.
    let failed = QueueFinish {
        nacks: vec![failure(claim, false)],
        ..saving(claim, "1")
    };
    assert_eq!(driver.report(failed), []);
    let (claim, second) = driver.next_job();
    assert_eq!(second.progress(), "1");
    driver.report(saving(claim, "2"));
    driver.fail(claim, true);
    assert_eq!(driver.progress(claim), "2");
    driver.redrive_all();

    let session = driver.open("worker-7", Bytes::new()).unwrap();
    driver.run(coordinator::command(QueueCommand {
        session_id: session.0,
        request: None,
        command: Some(take("q")),
    }));
    let running = driver.job(claim.number).unwrap();
    assert_eq!(running.job.worker, "worker-7");
    let token = running.token;
    driver.report(saving(JobClaim { token, ..claim }, "3"));
    driver.expire(session);
    assert_eq!(driver.job(claim.number).unwrap().job.worker, "");
    assert_eq!(driver.next_job().1.progress(), "3");
}

#[test]
fn a_stale_claim_saves_nothing_and_is_listed_once_but_fails_no_report() {
    let mut driver = driver();
    let old = driver.start(job("q", 0));
    driver.fail(old, false);
    let (new, _) = driver.next_job();
    assert_eq!(driver.report(saving(old, "1")), [old]);
    let both = QueueFinish {
        releases: vec![old],
        ..saving(old, "1")
    };
    assert_eq!(driver.report(both), [old]);
    assert_eq!(driver.progress(new), "");
    let with_follow_up = QueueFinish {
        acks: vec![new],
        jobs: vec![job("next", 0)],
        ..saving(old, "1")
    };
    driver.try_queue(Command::Finish(with_follow_up)).unwrap();
    assert!(driver.job(new.number).is_none());
}

#[test]
fn a_new_body_never_gets_the_progress_of_the_old_one() {
    let mut driver = driver();
    let claim = driver.start(keyed("k"));
    driver.report(saving(claim, "1"));
    let replacement = NewJob {
        replace: true,
        ..keyed("k")
    };
    driver.try_put(replacement).unwrap();
    assert_eq!(driver.progress(claim), "");
    let released = QueueFinish {
        releases: vec![claim],
        ..saving(claim, "2")
    };
    assert_eq!(driver.report(released), []);
    assert_eq!(driver.next_job().1.progress(), "");
}

#[test]
fn progress_ends_with_its_job_even_if_it_is_saved_in_the_same_report() {
    let mut driver = driver();
    for job in [job("q", 0), keyed("k"), kept("q")] {
        let claim = driver.start(job);
        driver.report(QueueFinish {
            acks: vec![claim],
            ..saving(claim, "1")
        });
        assert_eq!(driver.progress_records(), 0);
    }
    let claim = driver.start(job("q", 0));
    driver.report(saving(claim, "1"));
    assert_eq!(driver.progress_records(), 1);
    driver.cancel_claimed(claim);
    assert_eq!(driver.progress_records(), 0);
}

#[test]
fn progress_ends_with_a_job_that_is_purged_or_has_been_dead_for_too_long() {
    let mut driver = driver();
    driver.configure_q(Queue {
        dead_ms_max: Some(HOUR_MS),
        ..Queue::default()
    });
    let claims = [job("q", 0), job("q", 0)].map(|job| driver.start(job));
    for (claim, is_dead) in claims.into_iter().zip([true, false]) {
        driver.report(saving(claim, "1"));
        driver.fail(claim, is_dead);
    }
    assert_eq!(driver.progress_records(), 2);
    driver.pass(HOUR_MS + 1);
    assert_eq!(driver.progress_records(), 1);
    let purge = QueuePurge {
        queue: "q".to_owned(),
        ..QueuePurge::default()
    };
    driver.try_queue(Command::Purge(purge)).unwrap();
    assert_eq!(driver.progress_records(), 0);
}

#[test]
fn rescheduling_clears_progress_only_on_request_and_only_of_the_jobs_that_it_moves() {
    let mut driver = driver();
    let claim = driver.start(job("q", 0));
    driver.report(saving(claim, "1"));
    for (claimed, clear_progress, expected) in
        [(false, true, "1"), (true, false, "1"), (false, true, "")]
    {
        let reschedule = QueueReschedule {
            numbers: vec![claim.number],
            claimed,
            clear_progress,
            ..QueueReschedule::default()
        };
        driver.try_queue(Command::Reschedule(reschedule)).unwrap();
        assert_eq!(driver.progress(claim), expected);
    }
}

#[test]
fn progress_counts_towards_the_size_of_a_take() {
    let mut driver = driver();
    for _ in 0..2 {
        driver.try_put(job("q", (1 << 19) - 500)).unwrap();
    }
    let claims = driver.claim_all("q");
    assert_eq!(claims.len(), 2);
    for claim in claims {
        driver.report(QueueFinish {
            releases: vec![claim],
            ..saving(claim, &"7".repeat(1_024))
        });
    }
    assert_eq!(driver.claim_all("q").len(), 1);
}

#[test]
fn a_full_queue_still_saves_progress_until_that_has_used_its_own_share() {
    let mut driver = driver();
    driver.quota_bytes = SMALL_QUOTA;
    while driver.try_put(job("q", 0)).is_ok() {}
    let claims = driver.claim_all("q");
    let value = "7".repeat(1_000);
    let mut all = QueueFinish::default();
    for claim in &claims {
        all.progress.extend(saving(*claim, &value).progress);
    }
    let dropped = driver.report(all);
    assert!(dropped.iter().all(|it| it.is_progress_dropped));
    let saved = claims.len() - dropped.len();
    assert!((5..claims.len()).contains(&saved), "{saved}");
    assert_eq!(driver.progress_records(), saved);
    assert!(driver.state.bytes() <= Space::ceiling(SMALL_QUOTA, 0));

    driver.quota_bytes /= 2;
    let first = claims[0];
    let other = "8".repeat(1_000);
    assert_eq!(driver.report(saving(first, &other)), []);
    let dropped = driver.report(QueueFinish {
        nacks: vec![failure(first, true)],
        ..saving(first, &"9".repeat(1_024))
    });
    assert_eq!(dropped.len(), 1);
    assert_eq!(driver.progress(first), other);
    assert_eq!(driver.job(first.number).unwrap().status, Status::Dead(0));
}

#[test]
fn only_a_workers_snoozes_with_a_delay_count_and_a_redrive_resets_those_of_the_job() {
    let mut driver = driver();
    let mut claim = driver.start(job("q", 0));
    for (delay_ms, is_undelivered, expected) in
        [(5, false, 1), (0, false, 1), (5, true, 1), (1, false, 2)]
    {
        driver.snooze(claim, delay_ms, is_undelivered);
        let job;
        (claim, job) = driver.next_job();
        assert_eq!(job.snoozes, expected);
    }
    driver.fail(claim, true);
    assert_eq!(driver.job(claim.number).unwrap().job.snoozes, 2);
    driver.redrive_all();
    assert_eq!(driver.job(claim.number).unwrap().job.snoozes, 0);
    assert_eq!(driver.queue_info("q").unwrap().settings.snoozed, 2);
}

#[test]
fn the_times_of_a_job_do_not_depend_on_log_time() {
    let mut driver = driver();
    let times = |driver: &Driver| {
        let job = driver.job(1).unwrap().job;
        [job.enqueued_ms, job.started_ms, job.finished_ms].map(|it| it.checked_sub(EPOCH_MS))
    };
    driver.try_put(kept("q")).unwrap();
    assert_eq!(times(&driver), [Some(0), None, None]);
    // Log time stands still while there is no leader.
    driver.epoch_ms += 13_000;
    let (claim, _) = driver.next_job();
    driver.pass(5);
    driver.fail(claim, true);
    assert_eq!(times(&driver), [Some(0), Some(13_000), Some(13_005)]);
    driver.redrive_all();
    assert_eq!(times(&driver), [Some(0), None, None]);
    let (claim, _) = driver.next_job();
    driver.pass(5);
    driver.report(acks(&[claim]));
    assert_eq!(times(&driver), [Some(0), Some(13_005), Some(13_010)]);
}

#[test]
fn version_9_has_no_progress_and_its_jobs_get_an_estimated_time() {
    let mut driver = Driver::at_version(JOB_STATUS_SINCE - 1);
    driver.try_put(kept("q")).unwrap();
    driver.pass(7);
    let (claim, job) = driver.next_job();
    assert_eq!((job.progress, job.enqueued_ms), (None, EPOCH_MS));
    driver.snooze(claim, 5, false);
    let (claim, job) = driver.next_job();
    assert_eq!((job.snoozes, job.started_ms), (0, 0));

    let version = JOB_STATUS_SINCE;
    driver.run(Body::RaiseApplyVersion(RaiseApplyVersion { version }));
    driver.report(acks(&[claim]));
    let job = driver.job(claim.number).unwrap().job;
    assert_eq!(
        (job.enqueued_ms, job.finished_ms),
        (EPOCH_MS, EPOCH_MS + 13)
    );
}

#[test]
fn a_retained_job_remembers_the_start_of_a_body_on_disk_if_it_was_to_be_retained() {
    let mut driver = driver();
    driver.queue_disk = Some(QueueDisk {
        limit_bytes: 1 << 30,
        inline_bytes_max: 256,
        ..QueueDisk::default()
    });
    let large = NewJob {
        group: "acme".to_owned(),
        key: "k".to_owned(),
        ..job("q", 5_000)
    };
    let early = driver.start(job("q", 5_000));
    driver.set_policy(QueuePolicy {
        result_kept_ms: Some(HOUR_MS),
        ..QueuePolicy::default()
    });
    let claims = [early, driver.start(large), driver.start(job("q", 200))];
    driver.report(acks(&claims));
    let remembered = claims.map(|claim| {
        let info = driver.job(claim.number).unwrap();
        (info.job.body.len(), info.body_bytes)
    });
    assert_eq!(remembered, [(0, 5_000), (100, 5_000), (100, 200)]);
    let job = driver.job(claims[1].number).unwrap().job;
    assert_eq!((&*job.group, &*job.key), ("acme", "k"));
}

#[test]
fn a_job_that_is_retained_only_for_its_worker_remembers_only_its_times() {
    let mut driver = driver();
    let claims = [job("q", 50), job("q", 50)].map(|job| driver.start(job));
    driver.cancel_claimed(claims[0]);
    driver.set_policy(QueuePolicy {
        result_kept_ms: Some(HOUR_MS),
        ..QueuePolicy::default()
    });
    driver.cancel_claimed(claims[1]);
    let bodies = claims.map(|claim| driver.job(claim.number).unwrap().job.body.len());
    assert_eq!(bodies, [0, 50]);
    let job = driver.job(claims[0].number).unwrap().job;
    assert_eq!((job.started_ms, job.finished_ms), (EPOCH_MS, EPOCH_MS));
}

#[test]
fn without_space_the_summary_is_dropped_with_the_result() {
    let mut driver = driver();
    driver.quota_bytes = SMALL_QUOTA;
    let claim = driver.start(NewJob {
        group: "acme".to_owned(),
        ..kept("q")
    });
    let result = JobResult {
        claim: Some(claim),
        result: vec![7; 60_000].into(),
        dropped: false,
    };
    driver.report(QueueFinish {
        results: vec![result],
        ..QueueFinish::default()
    });
    let info = driver.job(claim.number).unwrap();
    assert!(info.finished.unwrap().result_dropped);
    assert_eq!(info.job.group, "");
}

#[test]
fn a_search_lists_the_retained_jobs_of_one_queue_in_the_order_of_their_ends() {
    let mut driver = driver();
    for (group, body) in [("a", "Export"), ("b", "export"), ("c", "mail"), ("", "")] {
        let job = NewJob {
            group: group.to_owned(),
            key: format!("key-{group}"),
            body: body.into(),
            ..kept("q")
        };
        driver.try_put(job).unwrap();
    }
    driver.try_put(kept("other")).unwrap();
    let others = driver.claim_all("other");
    driver.report(acks(&others));
    let claims = driver.claim_all("q");
    driver.report(acks(&claims[1..3]));
    driver.report(acks(&claims[..1]));
    assert_eq!(driver.queue_info("q").unwrap().settings.kept, 3);

    let mut search = finished("q");
    assert_eq!(driver.found(&search), [1, 3, 2]);
    search.body = b"EXPORT".to_vec();
    assert_eq!(driver.found(&search), [1, 2]);
    search.group = "b".to_owned();
    assert_eq!(driver.found(&search), [2]);
    search.key = "key-a".to_owned();
    assert_eq!(driver.found(&search), [0; 0]);

    let mut search = finished("q");
    search.limit = 2;
    search.cursor = driver.search(&search).cursor;
    driver.report(acks(&claims[3..]));
    assert_eq!(driver.found(&search), [2]);
    assert_eq!(driver.search(&search).cursor, None);
    driver.pass(HOUR_MS + 1);
    assert_eq!(driver.queue_info("q").unwrap().settings.kept, 0);
}

#[test]
fn from_version_10_jobs_that_time_out_together_wait_for_different_times() {
    let waits = |version, backoff_ms_max| {
        let mut driver = Driver::at_version(version);
        driver.set_policy(QueuePolicy {
            attempt_timeout_ms: Some(100),
            backoff_ms_max: Some(backoff_ms_max),
            ..QueuePolicy::default()
        });
        for _ in 0..8 {
            driver.try_put(job("q", 0)).unwrap();
        }
        let claims = driver.claim_all("q");
        driver.pass(101);
        let wait = |claim: &JobClaim| driver.job(claim.number).unwrap().left_ms.unwrap() - 1;
        BTreeSet::from_iter(claims.iter().map(wait))
    };
    assert_eq!(waits(9, HOUR_MS), [1_000].into());
    let spread = waits(10, HOUR_MS);
    assert_eq!(spread.range(1_000..2_000).count(), 8, "{spread:?}");
    assert_eq!(waits(10, 1_500).last(), Some(&1_500));
}
