//! The order in which jobs, keys and locks stop.

use conclave_proto::internal::{
    DeleteRange, ElectCampaign, GrantLease, LockAcquire, Put, SlotsJoin,
    primitive_command::Contention, queue_disk::Bound,
};

use super::{follow_ups::bodies, *};

impl Driver {
    fn has_space(&mut self, body: Body) -> bool {
        !matches!(self.run(body).outcome, Outcome::Done(it) if matches!(it.body, AnswerBody::NoSpace))
    }

    fn put_key(&mut self, key: usize, bytes: usize) -> bool {
        self.has_space(Body::Put(Put {
            key: key.to_string().into(),
            value: vec![0; bytes].into(),
            ..Put::default()
        }))
    }

    /// Whether a lock and a campaign have space, natively or through etcd's services.
    fn may_contend(&mut self, plain: bool) -> [bool; 2] {
        let session_id = self.session().0;
        let lock = Contention::LockAcquire(LockAcquire {
            name: "lock".to_owned(),
            session_id,
            plain,
            ..LockAcquire::default()
        });
        let campaign = Contention::ElectCampaign(ElectCampaign {
            name: "election".to_owned(),
            session_id,
            plain,
            ..ElectCampaign::default()
        });
        [lock, campaign].map(|it| self.has_space(coordinator::command(it)))
    }
}

#[test]
fn keys_and_their_retained_history_leave_what_jobs_have_reserved() {
    for counts_history in [false, true] {
        let mut driver = driver();
        driver.marks.as_mut().unwrap().counts_history = counts_history;
        driver.fill(|_| job("mail", 100));
        assert!((0..100).any(|at| !driver.put_key(if counts_history { 0 } else { at }, 1_000)));
        driver.fail_all("mail", &"e".repeat(100));
        assert!(driver.state.bytes() <= QUOTA);
        assert_eq!(driver.put_key(0, 1_000), !counts_history);
    }
}

#[test]
fn native_calls_go_on_during_the_alarm_and_on_full_disks_but_not_those_of_etcd() {
    for run_out in [Driver::raise_alarm, Driver::fill_the_disks] {
        let mut driver = driver();
        assert!(driver.put_key(0, 1_000));
        run_out(&mut driver);
        assert_eq!(driver.may_contend(false), [true; 2]);
        assert_eq!(driver.may_contend(true), [false; 2]);
        assert!(
            !driver.put_key(1, 0) && !driver.has_space(Body::GrantLease(GrantLease::default()))
        );
        let join = SlotsJoin {
            name: "slots".to_owned(),
            session_id: driver.session().0,
            count: 4,
            ..SlotsJoin::default()
        };
        assert!(
            driver
                .contend(Contention::SlotsJoin(join))
                .response()
                .is_ok()
        );
        assert!(driver.has_space(Body::DeleteRange(DeleteRange {
            key: "0".into(),
            ..DeleteRange::default()
        })));
    }
}

#[test]
fn locks_stop_at_the_end_of_their_share() {
    for (excess, has_space) in [(3 << 20, true), (4 << 20, false)] {
        let mut driver = driver();
        assert!(driver.put_key(0, QUOTA as usize + excess));
        assert_eq!(driver.may_contend(false), [has_space; 2]);
    }
}

#[test]
fn an_entry_that_was_stamped_before_the_upgrade_follows_the_old_rules() {
    let mut driver = driver();
    driver.raise_alarm();
    driver.marks = None;
    assert_eq!(driver.may_contend(false), [false; 2]);
}

#[test]
fn full_disks_stop_replacements_errors_counters_and_schedules() {
    let mut driver = driver();
    driver.queue_disk = Some(bodies(1 << 20, Bound::Setting));
    let debounced = NewJob {
        key: "k".to_owned(),
        replace: true,
        ..job("q", 5_000)
    };
    driver.try_put(debounced.clone()).unwrap();
    driver.fill_the_disks();
    let full = Rejection::Full(Shortage::FreeSpace, "q".to_owned());
    assert_eq!(driver.try_put(debounced), Err(full));
    driver.fail_all("q", &"e".repeat(1_000));
    assert_eq!(driver.job(1).unwrap().error.len(), 64);
    assert!(!driver.is_admitted(add("counter".to_owned())) && !driver.is_admitted(schedule(0)));
}
