//! Computes a schedule's next run times, outside of apply. The leader's server logs them.

use conclave_proto::internal::{Horizon, JobSchedule, QueueDates};

/// How many run times are added at once, so that a schedule rarely needs a log entry for them.
/// Together with the `RUN_TIMES_MIN` that remain, they must fit in `RUN_TIMES_MAX`.
const RUN_TIMES_ADDED: usize = 32;
/// The start of 2020. An earlier value means that the members have not agreed on the time yet.
const PLAUSIBLE_MS: u64 = 1_577_836_800_000;

/// The run times of a rule, in milliseconds since the Unix epoch.
pub trait Calendar {
    /// Up to `count` run times after `wall_ms`.
    fn after(&self, wall_ms: u64, count: usize) -> Vec<u64>;

    /// The last run time up to `wall_ms`. `known_ms` is an earlier run time, or the rule's start.
    fn last_up_to(&self, wall_ms: u64, known_ms: u64) -> Option<u64>;
}

/// A fixed interval in milliseconds, greater than 0.
#[derive(Clone, Copy, Debug)]
pub struct Interval(pub u64);

impl Calendar for Interval {
    fn after(&self, wall_ms: u64, count: usize) -> Vec<u64> {
        (1..=count as u64)
            .map_while(|number| wall_ms.checked_add(number.checked_mul(self.0)?))
            .collect()
    }

    fn last_up_to(&self, wall_ms: u64, known_ms: u64) -> Option<u64> {
        Some(wall_ms - wall_ms.checked_sub(known_ms)? % self.0)
    }
}

/// The command that adds run times to a schedule at the cluster's wall-clock time `wall_ms`, if one
/// is needed. A schedule that skips missed runs gets only the latest of them.
pub fn more_dates(
    name: String,
    schedule: &JobSchedule,
    calendar: &dyn Calendar,
    wall_ms: u64,
) -> Option<QueueDates> {
    if wall_ms < PLAUSIBLE_MS {
        return None;
    }
    let known_ms = known_ms(schedule, wall_ms);
    let missed = if schedule.skips_missed {
        calendar.last_up_to(wall_ms, known_ms)
    } else {
        None
    };
    let missed = missed.filter(|missed| *missed > known_ms);
    let skipped = missed.and_then(|last| calendar.after(known_ms, 1).pop().filter(|it| *it < last));
    let coming = calendar.after(missed.unwrap_or(known_ms), RUN_TIMES_ADDED);
    let horizon = match coming.len() {
        RUN_TIMES_ADDED => Horizon::More,
        _ => Horizon::End,
    };
    let dates: Vec<u64> = missed.into_iter().chain(coming).collect();
    Some(QueueDates {
        name,
        known_ms: schedule.known_ms,
        dates,
        horizon: horizon.into(),
        missed_ms: skipped.unwrap_or(0),
    })
}

/// The next `count` run times of a schedule after `wall_ms`, for display.
pub fn upcoming(
    schedule: &JobSchedule,
    calendar: &dyn Calendar,
    wall_ms: u64,
    count: usize,
) -> Vec<u64> {
    let known_ms = known_ms(schedule, wall_ms);
    let from_ms = calendar.last_up_to(wall_ms, known_ms).unwrap_or(0);
    let later = calendar.after(from_ms.max(known_ms), count);
    let dates = schedule.dates.iter().copied().chain(later);
    dates
        .filter(|run_ms| *run_ms > wall_ms)
        .take(count)
        .collect()
}

fn known_ms(schedule: &JobSchedule, wall_ms: u64) -> u64 {
    match schedule.known_ms {
        // The schedule was created before the cluster knew the wall-clock time.
        ..PLAUSIBLE_MS => wall_ms,
        known_ms => known_ms,
    }
}
