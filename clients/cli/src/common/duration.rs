//! Parses and formats durations: `500ms`, `1.5s`, `1h30m`, `7d`. A bare number is in seconds.

use std::{sync::Once, time::Duration};

use crate::common::output;

/// Parses a duration. Accepts everything that this module formats.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    static WARNED: Once = Once::new();
    if let Some(doubt) = doubt_of_unit(text) {
        WARNED.call_once(|| output::report_line(&doubt));
    }
    let is_bare = text.trim().chars().all(|c| c.is_ascii_digit() || c == '.');
    let unit = if is_bare { "s" } else { "" };
    conclave_server::duration::parse(&format!("{text}{unit}"))
        .ok_or_else(|| "expected a duration such as 500ms, 10s, 1h30m or 7d".to_owned())
}

/// Parses a TTL, a lock-delay or a minimum hold. In the wrong unit, one would block others for hours.
pub(crate) fn parse_hold(text: &str) -> Result<Duration, String> {
    doubt_of_unit(text).map_or_else(|| parse(text), Err)
}

/// Explains a bare number such as 1500 or 30000. People write such round numbers for milliseconds,
/// and whole hours or days, such as 18000 or 432000, for seconds.
fn doubt_of_unit(text: &str) -> Option<String> {
    let number: u32 = text.trim().trim_end_matches(".0").parse().ok()?;
    let whole = if number < 86_400 { 3_600 } else { 86_400 };
    (number.is_multiple_of(500) && !number.is_multiple_of(whole)).then(|| {
        let time = exact(u64::from(number) * 1_000);
        format!("{number} means {time}, since a bare number is in seconds; write {number}ms or {number}s")
    })
}

/// Formats a duration without rounding, for settings.
pub(crate) fn exact(mut ms: u64) -> String {
    let mut text = String::new();
    for (unit, size) in [
        ("d", 86_400_000),
        ("h", 3_600_000),
        ("m", 60_000),
        ("s", 1_000),
        ("ms", 1),
    ] {
        if ms >= size {
            text += &format!("{}{unit}", ms / size);
        }
        ms %= size;
    }
    if text.is_empty() {
        "0".to_owned()
    } else {
        text
    }
}

/// Formats a duration compactly, with at most two units.
pub(crate) fn show(ms: u64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        0..60 => format!("{}.{}s", seconds, ms % 1_000 / 100),
        60..3_600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{}h{:02}m", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{}d{:02}h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_with_and_without_units() {
        let good = [
            ("10", 10_000),
            ("10s", 10_000),
            ("500ms", 500),
            ("300ms", 300),
            ("2m", 120_000),
            ("1h", 3_600_000),
            ("1d", 86_400_000),
            ("1.5s", 1_500),
            ("0", 0),
            (".5", 500),
            ("1h30m", 5_400_000),
            (" 10 s ", 10_000),
        ];
        for (text, ms) in good {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for bad in [
            "",
            "s",
            "-1s",
            "1w",
            "1.2.3s",
            "1e3",
            "inf",
            "ms10",
            "9".repeat(400).as_str(),
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn printed_durations_can_be_read_back() {
        for ms in [0, 1_200, 61_000, 7_260_000, 90_000_000] {
            assert_eq!(parse(&show(ms)), Ok(Duration::from_millis(ms)));
        }
        for ms in [0, 1, 250, 999, 3_600_000, 90_061_001] {
            assert_eq!(parse(&exact(ms)), Ok(Duration::from_millis(ms)));
        }
    }

    #[test]
    fn durations_are_shown_with_at_most_two_units() {
        assert_eq!(show(1_250), "1.2s");
        assert_eq!(show(61_000), "1m01s");
        assert_eq!(show(7_260_000), "2h01m");
        assert_eq!(show(90_000_000), "1d01h");
    }
}
