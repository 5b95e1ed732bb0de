//! Cron expressions. An input is a time in four bytes of Unix seconds, a byte that selects a time
//! zone, and an expression.
//!
//! The stored form must be stable, run times must ascend, and searching backwards must find the
//! same ones. For five numeric fields in UTC, the model is the rule of Vixie cron.

#![no_main]

#[path = "../../server/src/node/schedules/cron.rs"]
mod cron;

use std::{collections::BTreeSet, ops::RangeInclusive};

use conclave_fuzz::{seeds, target};
use conclave_primitives::queue::Calendar as _;
use jiff::Timestamp;

use crate::cron::{CronLine, translate};

target!(seeds, check);

/// With changes of the clock at night, at midnight, and by half an hour.
const ZONES: [&str; 4] = [
    "",
    "Europe/Berlin",
    "America/Santiago",
    "Australia/Lord_Howe",
];
/// As in the tests, shortly before daylight saving time starts and ends in Europe in 2026.
const SEED_TIMES: [u32; 2] = [1_774_699_200, 1_792_886_400];
const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

fn seeds() -> Vec<Vec<u8>> {
    let mut inputs = Vec::new();
    for line in seeds::literals(&["server/src/node/schedules.rs"]) {
        for zone in [0, 1] {
            inputs.extend(SEED_TIMES.map(|it| [&it.to_le_bytes()[..], &[zone], &line].concat()));
        }
    }
    inputs
}

fn check(input: &[u8]) {
    let Some((seconds, [zone, line @ ..])) = input.split_first_chunk() else {
        return;
    };
    let now_ms = u64::from(u32::from_le_bytes(*seconds)) * 1_000;
    let (zone, line) = (
        ZONES[usize::from(*zone) % ZONES.len()],
        String::from_utf8_lossy(line),
    );
    let Ok(translated) = translate(&line) else {
        return;
    };
    let stored = translated.as_deref().unwrap_or(&line).trim();
    let Ok(calendar) = CronLine::new(stored, zone) else {
        return;
    };
    assert_eq!(translate(stored), Ok(None), "{stored:?}");
    let model = Vixie::parse(&line).filter(|_| zone.is_empty());
    let mut previous = now_ms;
    let times = calendar.after(now_ms, 3);
    for &time in &times {
        let case = format!("{line:?} in {zone:?} after {previous}");
        assert!(time > previous, "{case}: {time}");
        assert_eq!(calendar.last_up_to(time, 0), Some(time), "{case}");
        let before = calendar.last_up_to(time - 1_000, 0);
        assert!(before <= Some(previous), "{case}: {time} skips {before:?}");
        if let Some(model) = &model {
            assert_eq!(model.first_in(previous + 1..=time), Some(time), "{case}");
        }
        previous = time;
    }
    if let Some(model) = model.filter(|_| times.len() < 3) {
        assert_eq!(
            model.first_in(previous + 1..=previous + 3_000 * DAY_MS),
            None,
            "{line:?}"
        );
    }
}

struct Vixie {
    /// The values of the minutes, hours, days, months and weekdays.
    fields: [BTreeSet<u64>; 5],
    /// Whether both the day and the weekday must match, rather than either.
    needs_both: bool,
}

impl Vixie {
    fn parse(line: &str) -> Option<Self> {
        let written: [&str; 5] = Vec::from_iter(line.split(' ')).try_into().ok()?;
        let bounds = [(0, 59), (0, 23), (1, 31), (1, 12), (0, 7)];
        let mut fields = <[BTreeSet<u64>; 5]>::default();
        for ((field, text), bounds) in fields.iter_mut().zip(written).zip(bounds) {
            for item in text.split(',') {
                field.extend(values(item, bounds)?);
            }
        }
        fields[4] = fields[4].iter().map(|it| it % 7).collect();
        let needs_both = written[2].starts_with('*') || written[4].starts_with('*');
        (!line.contains('+')).then_some(Self { fields, needs_both })
    }

    fn first_in(&self, times: RangeInclusive<u64>) -> Option<u64> {
        let [minutes, hours, ..] = &self.fields;
        let days = (times.start() / DAY_MS..=times.end() / DAY_MS).filter(|it| self.runs_on(*it));
        days.flat_map(|day| hours.iter().map(move |hour| day * 24 + hour))
            .flat_map(|hour| minutes.iter().map(move |it| (hour * 60 + it) * MINUTE_MS))
            .find(|it| times.contains(it))
    }

    /// Day 0 is Thursday, 1 January 1970.
    fn runs_on(&self, day: u64) -> bool {
        let [.., days, months, weekdays] = &self.fields;
        let midnight = Timestamp::from_millisecond((day * DAY_MS) as i64).unwrap();
        let date = jiff::tz::TimeZone::UTC.to_datetime(midnight);
        let matches = [
            days.contains(&(date.day() as u64)),
            weekdays.contains(&((day + 4) % 7)),
        ];
        months.contains(&(date.month() as u64))
            && if self.needs_both {
                matches == [true; 2]
            } else {
                matches != [false; 2]
            }
    }
}

/// The values of `5`, `*` or `1-5`. The last two may have a step.
fn values(item: &str, bounds: (u64, u64)) -> Option<impl Iterator<Item = u64> + use<>> {
    let (range, step) = item.split_once('/').unwrap_or((item, "1"));
    let (first, last) = match range.split_once('-') {
        Some((first, last)) => (first.parse().ok()?, last.parse().ok()?),
        None if range == "*" => bounds,
        None => item.parse().map(|it| (it, it)).ok()?,
    };
    let step = step.parse().ok().filter(|it| *it > 0)?;
    [bounds.0, first, last, bounds.1]
        .is_sorted()
        .then(|| (first..=last).step_by(step))
}
