//! Parses and formats dates. Formatted output can be parsed back in any time zone.

use std::{
    env,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use jiff::{
    Timestamp, ZonedDateTime,
    civil::{Date, DateTime},
    tz::TimeZone,
};

const EXPECTED: &str = "expected a date such as `2026-12-24 18:00`, `2026-12-24T18:00Z` or \
     `2026-12-24 18:00 Asia/Tokyo`";

/// Parses a date with an optional UTC offset or time zone; defaults to the local zone.
pub(crate) fn parse(text: &str) -> Result<SystemTime, String> {
    let date = parse_in(text.trim(), local_zone)?;
    SystemTime::try_from(date).map_err(|error| error.to_string())
}

/// The day, hour, minute or second that a time names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) first: SystemTime,
    pub(crate) last: SystemTime,
}

/// Parses a date, the latest occurrence of a time of day, or how long ago.
pub(crate) fn parse_past(text: &str) -> Result<Span, String> {
    span_in(text.trim(), Timestamp::now(), local_zone)
}

/// Is [`parse_past`] at a given time and in a given local zone.
pub(crate) fn span_in(
    text: &str,
    now: Timestamp,
    local: impl Fn() -> Result<TimeZone, String>,
) -> Result<Span, String> {
    let first = parse_past_in(text, now, &local)?;
    let (date, _) = split(text);
    let clock = match date.find(':') {
        Some(1 | 2) => date,
        _ => date.split_once([' ', 'T', 't']).unwrap_or_default().1,
    };
    let clock = clock.chars().filter(|it| *it != ':');
    let seconds = match clock.take_while(char::is_ascii_digit).count() {
        _ if ago(text).is_some() => 1,
        // A change of the clock makes a day longer or shorter. If the change is at midnight, the
        // day's last second or else the next day's first one is unambiguous.
        0 => {
            let at = |time: String| parse_in(&text.replacen(date, &time, 1), &local).ok();
            let last = at(format!("{date} 23:59:59")).map(|it| it.as_second() + 1);
            let next = || at(date.parse::<Date>().ok()?.tomorrow().ok()?.to_string());
            let end = last.or_else(|| next().map(|it| it.as_second()));
            end.map_or(86_400, |it| it.abs_diff(first.as_second()))
        }
        2 => 3_600,
        3 | 4 => 60,
        _ => 1,
    };
    let first = SystemTime::try_from(first).map_err(|error| error.to_string())?;
    let last = first + Duration::from_secs(seconds) - Duration::from_millis(1);
    Ok(Span { first, last })
}

fn ago(text: &str) -> Option<Duration> {
    conclave_server::duration::parse(text.trim_end_matches(" ago"))
}

fn parse_past_in(
    text: &str,
    now: Timestamp,
    local: impl Fn() -> Result<TimeZone, String>,
) -> Result<Timestamp, String> {
    if let Some(ago) = ago(text) {
        let ms = i64::try_from(ago.as_millis()).unwrap_or(i64::MAX);
        let then = now.as_millisecond().saturating_sub(ms).max(0);
        return Timestamp::from_millisecond(then).map_err(|error| error.to_string());
    }
    let text = match text.find(':') {
        Some(1) => format!("0{text}"),
        _ => text.to_owned(),
    };
    if text.find(':') != Some(2) {
        let hint = |why: String| why.replace("expected a date", "expected 03:12, 8h, or a date");
        return parse_in(&text, local).map_err(hint);
    }
    // Tomorrow in UTC may be today in the time's zone.
    let day = |days: i64| Timestamp::from_second(now.as_second() + days * 86_400).ok();
    let days = [1, 0, -1, -2].into_iter().filter_map(day);
    let on =
        |day: Timestamp, time: &str| parse_in(&format!("{} {time}", day.strftime("%F")), &local);
    // A clock change that is still to come makes no time ambiguous.
    let mut dates = days.filter_map(|day| match on(day, &text) {
        Ok(date) => (date <= now).then_some(Ok(date)),
        Err(_) if on(day, "00:00").is_ok_and(|midnight| midnight > now) => None,
        Err(why) => Some(Err(why)),
    });
    dates.next().unwrap_or_else(|| Err(EXPECTED.to_owned()))
}

fn parse_in(text: &str, local: impl Fn() -> Result<TimeZone, String>) -> Result<Timestamp, String> {
    let (date, zone) = split(text);
    // An offset may follow after a space, as `date` prints it.
    let date = date.replace(" +", "+").replace(" -", "-");
    if let Ok(exact) = date.parse::<Timestamp>() {
        if let Some(name) = zone {
            let zoned = format!("{date}[{name}]").parse::<ZonedDateTime>();
            zoned.map_err(|error| error.to_string())?;
        }
        return Ok(exact);
    }
    let date: DateTime = date.parse().map_err(|_| EXPECTED.to_owned())?;
    let Some(name) = zone else {
        return unambiguous(date, &local()?);
    };
    if let Some(here) = local().ok().and_then(|zone| abbreviated(date, &zone, name)) {
        return Ok(here);
    }
    let zone = TimeZone::get(name).map_err(|_| {
        format!("unknown time zone `{name}`; use a name such as Asia/Tokyo, or an offset")
    })?;
    unambiguous(date, &zone)
}

/// Splits off a trailing time zone, given in brackets or as a word.
fn split(text: &str) -> (&str, Option<&str>) {
    let bracketed = text.strip_suffix(']').and_then(|it| it.rsplit_once('['));
    let word = text
        .rsplit_once(' ')
        .filter(|(_, it)| it.starts_with(char::is_alphabetic));
    match bracketed.or(word) {
        Some((date, zone)) => (date.trim_end(), Some(zone)),
        None => (text, None),
    }
}

/// Resolves the date if the zone uses this abbreviation (such as `CEST`) at that time.
fn abbreviated(date: DateTime, zone: &TimeZone, name: &str) -> Option<Timestamp> {
    let both = zone.to_ambiguous_timestamp(date);
    let mut both = [both.earlier(), both.later()].into_iter().flatten();
    both.find(|it| zone.to_datetime(*it) == date && zone.to_offset_info(*it).abbreviation() == name)
}

fn unambiguous(date: DateTime, zone: &TimeZone) -> Result<Timestamp, String> {
    let candidates = zone.to_ambiguous_timestamp(date);
    if candidates.is_ambiguous() {
        Err(
            "this time is ambiguous or does not exist because of a clock change; add an offset \
             such as +01:00"
                .to_owned(),
        )
    } else {
        candidates.unambiguous().map_err(|error| error.to_string())
    }
}

/// The local time zone. Defaults to UTC if none is configured, but rejects an invalid `TZ`.
fn local_zone() -> Result<TimeZone, String> {
    match (TimeZone::try_system(), env::var_os("TZ")) {
        (Ok(zone), _) => Ok(zone),
        (Err(_), None) => Ok(TimeZone::UTC),
        (Err(_), Some(name)) => Err(format!("TZ={} is not a valid time zone", name.display())),
    }
}

/// Formats a date in the local time zone.
pub(crate) fn show(ms: u64) -> String {
    show_in(ms, local_zone().unwrap_or(TimeZone::UTC))
}

/// Formats a date in this zone, to the second. One after the year 9999 is `-`.
pub(crate) fn show_in(ms: u64, zone: TimeZone) -> String {
    let Ok(date) = Timestamp::try_from(UNIX_EPOCH + Duration::from_millis(ms)) else {
        return "-".to_owned();
    };
    let date = date.to_zoned_datetime(zone);
    // Abbreviations mean different zones on different machines.
    let format = match date.offset().seconds() {
        0 => "%Y-%m-%d %H:%M:%S UTC",
        _ => "%Y-%m-%d %H:%M:%S %:z",
    };
    date.strftime(format).to_string()
}

/// Formats a date as RFC 3339, in UTC.
pub(crate) fn rfc3339(date: SystemTime) -> String {
    Timestamp::try_from(date)
        .map(|it| it.to_string())
        .unwrap_or_default()
}

/// Milliseconds since the Unix epoch.
pub(crate) fn ms(date: SystemTime) -> u64 {
    let since_1970 = date.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_of_day_is_the_latest_one() {
        let now: Timestamp = "2026-12-24T23:30:00Z".parse().unwrap();
        let tokyo = || Ok(TimeZone::get("Asia/Tokyo").unwrap());
        for (text, expected) in [
            ("03:12", "2026-12-24T18:12:00Z"),
            ("3:12", "2026-12-24T18:12:00Z"),
            ("09:00:05", "2026-12-24T00:00:05Z"),
            ("03:12 UTC", "2026-12-24T03:12:00Z"),
            ("23:45Z", "2026-12-23T23:45:00Z"),
            ("90m", "2026-12-24T22:00:00Z"),
            ("2h ago", "2026-12-24T21:30:00Z"),
            ("2026-12-01 09:00", "2026-12-01T00:00:00Z"),
        ] {
            let parsed = parse_past_in(text, now, tokyo).map(|it| it.to_string());
            assert_eq!(parsed.as_deref(), Ok(expected), "{text}");
        }
        let before_the_change: Timestamp = "2026-10-24T10:00:00Z".parse().unwrap();
        let berlin = || Ok(TimeZone::get("Europe/Berlin").unwrap());
        let today = parse_past_in("02:30", before_the_change, berlin).unwrap();
        assert_eq!(today.to_string(), "2026-10-24T00:30:00Z");
        for text in ["", "25:00", "yesterday", "5"] {
            assert!(parse_past_in(text, now, tokyo).is_err(), "{text}");
        }
    }

    #[test]
    fn a_span_is_as_long_as_the_last_unit_that_is_written() {
        let now: Timestamp = "2026-12-24T23:30:00Z".parse().unwrap();
        let berlin = || Ok(TimeZone::get("Europe/Berlin").unwrap());
        for (text, seconds) in [
            ("2026-12-01", 24 * 3_600),
            ("20261201", 24 * 3_600),
            ("2026-03-29", 23 * 3_600),
            ("2026-10-25", 25 * 3_600),
            ("2026-04-04 America/Santiago", 25 * 3_600),
            ("2026-12-01 09", 3_600),
            ("2026-12-01T0900Z", 60),
            ("2026-12-01 09:00 +01:00", 60),
            ("3:12", 60),
            ("3:12:05", 1),
            ("2h 30m ago", 1),
        ] {
            let Span { first, last } = span_in(text, now, berlin).unwrap();
            assert_eq!(ms(last) + 1 - ms(first), seconds * 1_000, "{text}");
        }
    }

    fn in_berlin(text: &str) -> Result<String, String> {
        let date = parse_in(text, || Ok(TimeZone::get("Europe/Berlin").unwrap()));
        date.map(|date| date.to_string())
    }

    #[test]
    fn a_date_is_local_unless_it_names_an_offset_or_a_zone() {
        for text in [
            "2026-01-01 10:00",
            "2026-01-01T10:00:00",
            "2026-01-01T09:00Z",
            "2026-01-01 09:00:00 UTC",
            "2026-01-01 10:00:00 CET",
            "2026-01-01 04:00:00 -0500",
            "2026-01-01 18:00:00 +09:00",
            "2026-01-01 18:00 Asia/Tokyo",
            "2026-01-01T18:00[Asia/Tokyo]",
            "2026-01-01T18:00+09:00[Asia/Tokyo]",
        ] {
            assert_eq!(in_berlin(text).unwrap(), "2026-01-01T09:00:00Z", "{text}");
        }
        assert_eq!(
            in_berlin("2026-10-25 02:30 CEST").unwrap(),
            "2026-10-25T00:30:00Z"
        );
    }

    #[test]
    fn invalid_and_ambiguous_dates_are_rejected() {
        for (text, reason) in [
            ("", "expected"),
            ("soon", "expected"),
            ("18:00", "expected"),
            ("2026-13-01 00:00", "expected"),
            ("2026-03-29 02:30", "clock change"),
            ("2026-10-25 02:30", "clock change"),
            ("2026-01-01 06:00+01:00 PM", "PM"),
            ("2026-01-01 18:00 IST", "unknown time zone"),
            ("2026-01-01T18:00[Mars/Olympus]", "unknown time zone"),
            ("2026-01-01T18:00+01:00[Asia/Tokyo]", "offset"),
        ] {
            let error = in_berlin(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn printed_dates_can_be_read_back_in_another_zone() {
        for zone in ["UTC", "America/New_York", "Asia/Kolkata"] {
            let printed = show_in(1_767_258_000_000, TimeZone::get(zone).unwrap());
            assert_eq!(in_berlin(&printed).unwrap(), "2026-01-01T09:00:00Z");
        }
    }
}
