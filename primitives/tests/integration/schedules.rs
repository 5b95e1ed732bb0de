//! Tests of schedules, with due times supplied as the leader's server would supply them.

use conclave_core::apply_version::OWNED_SCHEDULES_SINCE;
use conclave_primitives::queue::{
    Conflict, Interval, Query, QueryResult, Rejection, Which, more_dates,
};
use conclave_proto::internal::{
    AcceptClocks, Horizon, JobSchedule, NewJob, NoSpace, Queue, QueueConfigure, QueueDates,
    QueuePurge, QueueSchedule, command::Body, queue_command::Command,
};

use proptest::prelude::*;

use crate::harness::Driver;

const START_MS: u64 = 1_800_000_000_000;
const MINUTE_MS: u64 = 60_000;
const YEAR_MS: u64 = 365 * 24 * 60 * MINUTE_MS;

struct World(Driver);

impl World {
    /// Creates a schedule that fires every minute.
    fn new(version: u32, skips_missed: bool) -> Self {
        let mut world = Self(Driver::at_version(version));
        world.0.epoch_ms = START_MS;
        world.declare("", skips_missed);
        world
    }

    fn declare(&mut self, body: &'static str, skips_missed: bool) {
        let schedule = JobSchedule {
            job: Some(NewJob {
                queue: "q".into(),
                body: body.into(),
                ..NewJob::default()
            }),
            every_ms: MINUTE_MS,
            skips_missed,
            ..JobSchedule::default()
        };
        let declare = QueueSchedule {
            name: "s".into(),
            queue: String::new(),
            schedule: Some(schedule),
        };
        self.0.queue(Command::Schedule(declare)).unwrap();
        self.pass(0);
    }

    fn schedules(&self, query: Query) -> (Vec<(String, JobSchedule)>, u64) {
        match self.0.ask_queues(query) {
            QueryResult::Schedules {
                schedules, date_ms, ..
            } => (schedules, date_ms),
            other => panic!("{other:?}"),
        }
    }

    /// Advances time in one step, then supplies due times for a few rounds.
    fn pass(&mut self, ms: u64) {
        self.0.pass(ms);
        for _ in 0..3 {
            for query in [
                Query::SchedulesAhead,
                Query::ShortSchedules {
                    after: String::new(),
                },
            ] {
                let (schedules, date_ms) = self.schedules(query);
                for (name, it) in schedules {
                    if let Some(dates) = more_dates(name, &it, &Interval(MINUTE_MS), date_ms) {
                        self.0.queue(Command::Dates(dates)).unwrap();
                    }
                }
            }
            self.0.pass(0);
        }
    }

    fn limit_jobs(&mut self, max: u64) {
        let configure = QueueConfigure {
            queue: "q".into(),
            settings: Some(Queue {
                jobs_max: Some(max),
                ..Queue::default()
            }),
        };
        self.0.queue(Command::Configure(configure)).unwrap();
    }

    fn stored(&self) -> Option<JobSchedule> {
        let (mut schedules, _) = self.schedules(Query::Schedule("s".into()));
        schedules.pop().map(|(_, schedule)| schedule)
    }

    fn set_clocks_ahead(&mut self, ms: u64) {
        self.0.epoch_ms = START_MS + ms;
        self.pass(0);
    }

    fn accept_right_clocks(&mut self) {
        self.0.epoch_ms = START_MS;
        let date_ms = START_MS + self.0.now;
        self.0.run(Body::AcceptClocks(AcceptClocks { date_ms }));
        self.pass(0);
    }

    /// Purges the jobs and returns the minutes for which they were scheduled.
    fn minutes(&mut self) -> Vec<u64> {
        let all = Query::Jobs {
            queue: "q".into(),
            which: Which::All(0),
            limit: 0,
            body_bytes_max: 0,
        };
        let QueryResult::Jobs { jobs, .. } = self.0.ask_queues(all) else {
            panic!("no jobs");
        };
        let purge = QueuePurge {
            queue: "q".into(),
            ..QueuePurge::default()
        };
        self.0.queue(Command::Purge(purge)).unwrap();
        let minute = |ms: u64| ms.saturating_sub(START_MS) / MINUTE_MS;
        jobs.iter().map(|it| minute(it.job.scheduled_ms)).collect()
    }
}

#[test]
fn redeclaring_a_rule_keeps_its_due_times_since_version_5() {
    for (version, expected) in [(4, &[][..]), (5, &[1, 2])] {
        let mut world = World::new(version, true);
        for body in ["", "", "changed", "changed"] {
            world.pass(MINUTE_MS / 2);
            world.declare(body, true);
        }
        assert_eq!(world.minutes(), expected);
    }
}

#[test]
fn an_outage_of_any_length_enqueues_one_job_for_the_last_due_time() {
    for minutes in [2, 31, 32, 33, 34, 1_000] {
        let mut world = World::new(5, true);
        world.pass(minutes * MINUTE_MS + 1);
        assert_eq!(world.minutes(), [minutes]);
    }
    let mut world = World::new(5, false);
    world.pass(70 * MINUTE_MS);
    assert_eq!(world.minutes(), Vec::from_iter(1..=70));
}

#[test]
fn a_schedule_continues_after_clocks_were_a_year_ahead() {
    for skips_missed in [true, false] {
        let mut world = World::new(5, skips_missed);
        world.pass(MINUTE_MS);
        world.set_clocks_ahead(YEAR_MS);
        world.accept_right_clocks();
        world.minutes();
        (0..2).for_each(|_| world.pass(MINUTE_MS));
        assert_eq!(world.minutes(), [2, 3]);
    }
}

#[test]
fn a_due_time_that_fired_early_does_not_fire_again() {
    let mut world = World::new(5, true);
    world.set_clocks_ahead(3 * MINUTE_MS);
    world.pass(MINUTE_MS);
    world.accept_right_clocks();
    (0..4).for_each(|_| world.pass(MINUTE_MS));
    assert_eq!(world.minutes(), [3, 4, 2, 5]);
}

#[test]
fn a_full_queue_or_state_gets_no_jobs() {
    let mut world = World::new(5, true);
    world.limit_jobs(2);
    (0..3).for_each(|_| world.pass(MINUTE_MS));
    assert_eq!(world.minutes(), [1, 2]);
    let alarm = |raised| Body::NoSpace(NoSpace { raised, member: 1 });
    world.0.run(alarm(true));
    (0..40).for_each(|_| world.pass(MINUTE_MS));
    world.0.run(alarm(false));
    world.pass(MINUTE_MS);
    assert_eq!(world.minutes(), [44]);
    assert_eq!(world.stored().unwrap().overflows, 41);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Each step lets some seconds pass, and may then empty a queue that has room for one job.
    #[test]
    fn a_run_without_room_is_enqueued_later_like_one_that_an_outage_has_missed(
        skips_missed: bool,
        steps in prop::collection::vec((1..150_u64, prop::bool::weighted(0.4)), 1..20),
    ) {
        let mut world = World::new(OWNED_SCHEDULES_SINCE, skips_missed);
        world.limit_jobs(1);
        let mut ran = Vec::new();
        for (seconds, is_drained) in steps {
            world.pass(seconds * 1_000);
            if is_drained {
                ran.extend(world.minutes());
            }
        }
        world.limit_jobs(0);
        world.pass(MINUTE_MS);
        ran.extend(world.minutes());
        let last = world.0.now / MINUTE_MS;
        prop_assert!(ran.is_sorted_by(|earlier, later| earlier < later));
        prop_assert_eq!(ran.last(), Some(&last));
        prop_assert!(skips_missed || ran.len() as u64 == last, "{ran:?}");
    }
}

#[test]
fn a_run_without_room_is_tried_ever_less_often_until_it_fits() {
    let mut world = World::new(OWNED_SCHEDULES_SINCE, false);
    world.limit_jobs(1);
    (0..2).for_each(|_| world.pass(MINUTE_MS));
    let before = world.0.state.keyspace().revision();
    (0..600).for_each(|_| drop(world.0.pass(1_000)));
    let tries = world.0.state.keyspace().revision() - before;
    assert!((10..40).contains(&tries), "{tries}");
    assert_eq!(world.minutes(), [1]);
    world.pass(MINUTE_MS);
    assert_eq!(world.minutes(), [2]);
    assert_eq!(world.stored().unwrap().overflows, 0);
}

#[test]
fn a_run_waits_for_the_end_of_the_alarm_and_only_later_runs_replace_it() {
    let mut world = World::new(OWNED_SCHEDULES_SINCE, true);
    let alarm = |raised| Body::NoSpace(NoSpace { raised, member: 1 });
    world.0.run(alarm(true));
    (0..3).for_each(|_| world.pass(MINUTE_MS));
    world.0.run(alarm(false));
    world.pass(1_000);
    assert_eq!(world.minutes(), [3]);
    let stored = world.stored().unwrap();
    assert_eq!((stored.overflows, stored.retry_ms), (2, 0));
}

#[test]
fn a_schedule_belongs_to_its_queue() {
    let change = |queue: &str, is_declared: bool| {
        let schedule = JobSchedule {
            job: Some(NewJob {
                queue: queue.into(),
                ..NewJob::default()
            }),
            every_ms: MINUTE_MS,
            ..JobSchedule::default()
        };
        Command::Schedule(QueueSchedule {
            name: "s".into(),
            queue: if is_declared { "" } else { queue }.into(),
            schedule: is_declared.then_some(schedule),
        })
    };
    let mut before_switch = World::new(OWNED_SCHEDULES_SINCE - 1, true);
    before_switch.0.queue(change("other", true)).unwrap();

    let mut world = World::new(OWNED_SCHEDULES_SINCE, true);
    let taken = Rejection::Conflict(Conflict::ScheduleOfOtherQueue, "q".into());
    assert_eq!(world.0.queue(change("other", true)), Err(taken));
    world.0.queue(change("other", false)).unwrap();
    assert_eq!(world.stored().unwrap().job.unwrap().queue, "q");
    world.0.queue(change("q", false)).unwrap();
    assert_eq!(world.stored(), None);
    world.0.queue(change("other", true)).unwrap();
}

#[test]
fn a_finite_schedule_enqueues_its_last_job_and_needs_no_more_due_times() {
    let mut world = World::new(5, true);
    let last = QueueDates {
        name: "s".into(),
        known_ms: START_MS + 32 * MINUTE_MS,
        dates: Vec::new(),
        horizon: Horizon::End.into(),
        missed_ms: 0,
    };
    world.0.queue(Command::Dates(last)).unwrap();
    world.pass(100 * MINUTE_MS);
    assert_eq!(world.minutes(), [32]);
    assert_eq!(
        world
            .schedules(Query::ShortSchedules {
                after: String::new()
            })
            .0,
        []
    );
}

#[test]
fn every_run_of_a_long_outage_is_in_the_history() {
    let mut world = World::new(7, true);
    world.pass(1_000 * MINUTE_MS);
    let events = crate::history::events(&world.0);
    let minute = |ms: u64| (ms - START_MS) / MINUTE_MS;
    let runs = events.iter().filter(|it| it.since_ms != 0);
    let (missed, single): (Vec<_>, Vec<_>) = runs.partition(|it| it.action == "missed");
    let single = Vec::from_iter(single.iter().map(|it| minute(it.since_ms)));
    assert_eq!(single, Vec::from_iter((1..=32).chain([1_000])));
    let missed = missed
        .iter()
        .map(|it| (minute(it.since_ms), minute(it.time_ms)));
    assert_eq!(Vec::from_iter(missed), [(33, 1_000)]);
}
