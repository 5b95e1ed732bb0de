//! Works out the next dates of a schedule, outside of apply. The leader's server logs them.

use conclave_proto::internal::{Horizon, JobSchedule, QueueDates};

use super::{POLICIES_SINCE, index::DATES_MIN};

/// How many dates are added at a time.
const DATES: usize = 32;
/// The start of 2020. An earlier date means that the members have not agreed on the date yet.
const PLAUSIBLE_MS: u64 = 1_577_836_800_000;

/// The dates of a rule, in milliseconds since 1970.
pub trait Calendar {
    /// The next `count` dates after this one, or as many as there are.
    fn after(&self, date_ms: u64, count: usize) -> Vec<u64>;

    /// The last date up to `date_ms`. `known_ms` is an earlier date of the rule, or its start.
    fn last_up_to(&self, date_ms: u64, known_ms: u64) -> Option<u64>;
}

/// A date every so many milliseconds, which are more than 0.
#[derive(Clone, Copy, Debug)]
pub struct Interval(pub u64);

impl Calendar for Interval {
    fn after(&self, date_ms: u64, count: usize) -> Vec<u64> {
        (1..=count as u64)
            .map_while(|number| date_ms.checked_add(number.checked_mul(self.0)?))
            .collect()
    }

    fn last_up_to(&self, date_ms: u64, known_ms: u64) -> Option<u64> {
        Some(date_ms - date_ms.checked_sub(known_ms)? % self.0)
    }
}

/// The command that adds dates to a schedule when the cluster's date is `date_ms`, if one is
/// needed. A schedule that skips missed dates gets only the last one of those.
pub fn more_dates(
    name: String,
    schedule: &JobSchedule,
    calendar: &dyn Calendar,
    date_ms: u64,
    apply_version: u32,
) -> Option<QueueDates> {
    let has_horizons = apply_version >= POLICIES_SINCE;
    if date_ms < PLAUSIBLE_MS || !has_horizons && schedule.dates.len() >= DATES_MIN {
        return None;
    }
    let known_ms = known_ms(schedule, date_ms);
    let missed = match schedule.skips_missed {
        true => calendar.last_up_to(date_ms, known_ms),
        false => None,
    };
    let missed = missed.filter(|missed| *missed > known_ms);
    let coming = calendar.after(missed.unwrap_or(known_ms), DATES);
    let horizon = match coming.len() {
        _ if !has_horizons => Horizon::Unknown,
        DATES => Horizon::More,
        _ => Horizon::End,
    };
    let dates: Vec<u64> = missed.into_iter().chain(coming).collect();
    (has_horizons || !dates.is_empty()).then(|| QueueDates {
        name,
        known_ms: schedule.known_ms,
        dates,
        horizon: horizon.into(),
    })
}

/// The next `count` dates of a schedule after `date_ms`, for people.
pub fn upcoming(
    schedule: &JobSchedule,
    calendar: &dyn Calendar,
    date_ms: u64,
    count: usize,
) -> Vec<u64> {
    let known_ms = known_ms(schedule, date_ms);
    let from_ms = calendar.last_up_to(date_ms, known_ms).unwrap_or(0);
    let later = calendar.after(from_ms.max(known_ms), count);
    let dates = schedule.dates.iter().copied().chain(later);
    dates.filter(|date| *date > date_ms).take(count).collect()
}

fn known_ms(schedule: &JobSchedule, date_ms: u64) -> u64 {
    match schedule.known_ms {
        // The schedule was made before the cluster knew the date.
        ..PLAUSIBLE_MS => date_ms,
        known_ms => known_ms,
    }
}
