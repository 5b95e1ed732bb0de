//! Parses and evaluates cron expressions.
//!
//! Users write Vixie cron syntax. Expressions are stored in the stricter syntax of `croner`, which
//! every release evaluates alike, so a stored expression keeps its meaning.

use conclave_primitives::queue::Calendar;
use croner::{
    Cron,
    parser::{CronParser, FixedTimeRule},
};
use jiff::{Timestamp, ZonedDateTime, tz::TimeZone};

/// The name, minimum and maximum of each of the seven fields.
const FIELDS: [(&str, u32, u32); 7] = [
    ("seconds", 0, 59),
    ("minutes", 0, 59),
    ("hours", 0, 23),
    ("days", 1, 31),
    ("months", 1, 12),
    ("weekdays", 0, 6),
    ("years", 1, 5_000),
];

/// A stored cron expression and its time zone.
pub(super) struct CronLine {
    cron: Cron,
    zone: TimeZone,
}

impl CronLine {
    pub(super) fn new(line: &str, zone: &str) -> Result<Self, String> {
        // As in Vixie cron, a time of day without `*` fires once on days with a DST change.
        let mut time_of_day = line.split_whitespace().take(3 - first_field(line));
        let rule = if line.starts_with('@') || time_of_day.any(|it| it.starts_with('*')) {
            FixedTimeRule::SingleValue
        } else {
            FixedTimeRule::All
        };
        let cron = CronParser::builder()
            .fixed_time_rule(rule)
            .build()
            .parse(line);
        let zone = match zone {
            "" => Ok(TimeZone::UTC),
            name => TimeZone::get(name),
        };
        Ok(Self {
            cron: cron.map_err(|error| format!("cron: `{line}`: {error}"))?,
            zone: zone.map_err(|error| format!("zone: {error}"))?,
        })
    }

    fn zoned(&self, wall_ms: u64) -> Option<ZonedDateTime> {
        let time = Timestamp::from_millisecond(i64::try_from(wall_ms).ok()?);
        Some(time.ok()?.to_zoned_datetime(self.zone.clone()))
    }
}

impl Calendar for CronLine {
    fn after(&self, wall_ms: u64, count: usize) -> Vec<u64> {
        let times = self.zoned(wall_ms).map(|time| self.cron.iter_after(time));
        let times = times.into_iter().flatten().take(count);
        times.filter_map(|time| milliseconds(&time)).collect()
    }

    fn last_up_to(&self, wall_ms: u64, _known_ms: u64) -> Option<u64> {
        let last = self
            .cron
            .find_previous_occurrence(&self.zoned(wall_ms)?, true);
        milliseconds(&last.ok()?)
    }
}

/// Returns the stored form of an expression, if it differs. Rejects steps larger than their range, and
/// weekdays whose meaning is unclear.
pub(super) fn translate(line: &str) -> Result<Option<String>, String> {
    let written = Vec::from_iter(line.split_whitespace());
    let first = first_field(line);
    if !(5..=7).contains(&written.len()) {
        return Ok(None);
    }
    let mut fields = Vec::new();
    for (field, bounds) in written.iter().zip(&FIELDS[first..]) {
        let parts = field.split(',').map(|part| stepped(part, *bounds));
        fields.push(parts.collect::<Result<Vec<_>, _>>()?.join(","));
    }
    // If days or weekdays start with `*`, both must match; otherwise either may. A `+` before the
    // weekdays asks for both, and `stepped` may have read it as the sign of a number.
    let (days, weekdays) = (written[3 - first], written[5 - first]);
    // Only Quartz and its likes have `?` and years. Some of them count from Sunday as 1, and others as 0.
    let is_quartz = written.len() == 7 || written.len() == 6 && days == "?";
    if is_quartz && weekdays.split(',').any(has_numbered_weekday) {
        return Err(format!(
            "Quartz counts Sunday as 1 and cron counts it as 0, so write `{weekdays}` with the names \
             of weekdays, as in MON-FRI, FRI#3, or FRI#L for the last Friday"
        ));
    }
    let is_any = |field| matches!(field, "*" | "?");
    let has_star = days.starts_with('*') || weekdays.starts_with('*');
    let needs_both = weekdays.starts_with('+') || has_star && !is_any(days) && !is_any(weekdays);
    if needs_both && !fields[5 - first].starts_with('+') {
        fields[5 - first].insert(0, '+');
    }
    Ok((fields != written).then(|| fields.join(" ")))
}

/// Whether a part of the weekdays has a number other than a step or the `3` of `FRI#3`.
fn has_numbered_weekday(part: &str) -> bool {
    let days = part.split(['/', '#']).next().unwrap_or_default();
    days.contains(|it: char| it.is_ascii_digit())
}

/// Writes `5/15` as `5-59/15`.
fn stepped(part: &str, (name, lowest, highest): (&str, u32, u32)) -> Result<String, String> {
    let Some((range, step)) = part.split_once('/') else {
        return Ok(part.to_owned());
    };
    let values = highest - lowest + 1;
    if step.parse::<u32>().is_ok_and(|step| step > values) {
        return Err(format!(
            "step {step} exceeds the field's range of {values} {name}; use an interval (--every) \
             instead"
        ));
    }
    let unsigned = range.strip_prefix('+').unwrap_or(range);
    Ok(match range.parse::<u32>() {
        Ok(start) if start <= highest => format!("{start}-{highest}/{step}"),
        Err(_) if !unsigned.is_empty() && unsigned.chars().all(char::is_alphabetic) => {
            format!("{range}-{highest}/{step}")
        }
        _ => part.to_owned(),
    })
}

/// The index in [`FIELDS`] of the expression's first field.
fn first_field(line: &str) -> usize {
    usize::from(line.split_whitespace().count() <= 5)
}

fn milliseconds(time: &ZonedDateTime) -> Option<u64> {
    u64::try_from(time.timestamp().as_millisecond()).ok()
}
