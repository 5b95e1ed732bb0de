//! Durations and dates. An input is a text, which is read as both.
//!
//! What the CLI prints must be read back as the same, up to its rounding and in any time zone. A date
//! without a time must span exactly that day. The model for durations is Go's `time.ParseDuration`,
//! in `.ci/fuzz-compare`.

#![no_main]

#[path = "../../clients/cli/src/common"]
#[allow(
    dead_code,
    reason = "an input must not depend on the clock or the local zone"
)]
mod common {
    pub mod date;
    pub mod duration;
    pub mod output {
        pub fn report_line(_: &str) {}
    }
}
#[path = "../models/verdict.rs"]
mod verdict;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use conclave_fuzz::{seeds, target};
use jiff::{Timestamp, civil::Date, tz::TimeZone};
use serde_json::json;

use crate::common::{date, duration};

target!(seeds, check);

/// With changes of the clock at night, and at midnight.
const ZONES: [&str; 3] = ["UTC", "Europe/Berlin", "America/Santiago"];
/// As in the tests, the day before daylight saving time ends in Europe.
const NOW: &str = "2026-10-24T10:00:00Z";

fn seeds() -> Vec<Vec<u8>> {
    seeds::literals(&[
        "server/src/duration.rs",
        "clients/cli/src/common/date.rs",
        "clients/cli/src/common/duration.rs",
    ])
}

fn check(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    check_duration(&text);
    for zone in ZONES {
        check_date(text.trim(), &TimeZone::get(zone).unwrap());
    }
}

fn check_duration(text: &str) {
    let (in_server, in_cli) = (
        conclave_server::duration::parse(text),
        duration::parse(text).ok(),
    );
    verdict::print(|| match in_server {
        Some(it) => json!({"input": text, "result": it.as_nanos().to_string()}),
        None => json!({"input": text, "error": "invalid"}),
    });
    assert!(in_server.is_none() || in_server == in_cli);
    let Some(ms) = in_cli.and_then(|it| u64::try_from(it.as_millis()).ok()) else {
        return;
    };
    let exact = Duration::from_millis(ms);
    assert_eq!(duration::parse(&duration::exact(ms)), Ok(exact));
    // At most a tenth of a second is cut off, or an hour from a day.
    let shown = duration::parse(&duration::show(ms)).unwrap();
    assert!(exact - shown < Duration::from_millis(100).max(exact / 24));
    assert_eq!(duration::show(shown.as_millis() as u64), duration::show(ms));
}

fn check_date(text: &str, zone: &TimeZone) {
    let Ok(span) = date::span_in(text, NOW.parse().unwrap(), || Ok(zone.clone())) else {
        return;
    };
    assert!(span.first < span.last);
    // Both writers name the offset, so the local zone is not used.
    assert_eq!(date::parse(&date::rfc3339(span.first)), Ok(span.first));
    let ms = date::ms(span.first);
    let second = UNIX_EPOCH + Duration::from_secs(ms / 1_000);
    assert_eq!(date::parse(&date::show_in(ms, zone.clone())), Ok(second));

    let day_of = |time: SystemTime| Some(zone.to_datetime(Timestamp::try_from(time).ok()?).date());
    if text.len() <= "2026-12-24".len()
        && let Ok(day) = text.parse::<Date>()
        && let Some(next) = day_of(span.last + Duration::from_millis(1))
    {
        assert_eq!([span.first, span.last].map(day_of), [Some(day); 2]);
        assert!(next > day);
    }
}
