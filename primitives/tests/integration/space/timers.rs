//! Timers take turns when more are due than one entry fires.

use conclave_core::limits::TIMERS_PER_ENTRY_MAX;
use conclave_proto::internal::{LockAcquire, QueueDates, primitive_command::Contention};

use super::*;
use crate::harness::EPOCH_MS;

fn due_at(queue: &str, ms: u64, is_dated: bool) -> NewJob {
    NewJob {
        due_ms: if is_dated { EPOCH_MS + ms } else { 0 },
        delay_ms: if is_dated { 0 } else { ms },
        ..job(queue, 0)
    }
}

#[test]
fn many_due_jobs_delay_no_other_queue_schedule_or_lock_and_keep_their_order() {
    for is_dated in [false, true] {
        let mut driver = Driver::at_version(MARKS_SINCE);
        let mut jobs = vec![due_at("flood", 10, is_dated); 2 * TIMERS_PER_ENTRY_MAX];
        jobs.extend([due_at("dated", 20, true), due_at("delayed", 20, false)]);
        driver.try_queue(Command::Put(QueuePut { jobs })).unwrap();
        assert!(driver.is_admitted(schedule(0)));
        let runs = QueueDates {
            name: "0".to_owned(),
            known_ms: EPOCH_MS,
            dates: vec![EPOCH_MS + 20],
            ..QueueDates::default()
        };
        driver.try_queue(Command::Dates(runs)).unwrap();
        for session in [driver.session(), driver.session()] {
            driver.contend(Contention::LockAcquire(LockAcquire {
                name: "lock".to_owned(),
                session_id: session.0,
                wait_ms: Some(20),
                ..LockAcquire::default()
            }));
        }
        assert_eq!(driver.pass(30).resolved.len(), 1);
        let ready = ["dated", "delayed", "scheduled", "flood"]
            .map(|it| driver.queue_info(it).unwrap().counts.ready);
        assert_eq!(ready, [1, 1, 1, TIMERS_PER_ENTRY_MAX - 4]);
        assert!(
            driver
                .claim("flood", 100)
                .iter()
                .map(|it| it.number)
                .eq(1..=100)
        );
    }
}
