//! Parses Go-style durations, plus days and spaces: `1.5s`, `1h30m`, `2d 12h`.

use std::time::Duration;

/// Parses a duration. Every number needs a unit, except for `0`.
pub fn parse(text: &str) -> Option<Duration> {
    let text = text.trim();
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let mut rest = text;
    let mut total = Duration::ZERO;
    while !rest.is_empty() {
        let is_number = |c: char| c.is_ascii_digit() || c == '.';
        let (number, behind) = rest.split_at(rest.find(|c| !is_number(c))?);
        let (unit, behind) = behind.split_at(behind.find(is_number).unwrap_or(behind.len()));
        let seconds = match unit.trim() {
            "ns" => 1e-9,
            "us" | "µs" | "μs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3_600.0,
            "d" => 86_400.0,
            _ => return None,
        };
        let amount = number.parse::<f64>().ok()? * seconds;
        total = total.checked_add(Duration::try_from_secs_f64(amount).ok()?)?;
        rest = behind;
    }
    (!text.is_empty()).then_some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_as_by_etcd() {
        let good = [
            ("0", 0),
            ("0s", 0),
            ("90m", 90 * 60_000),
            ("1h30m5s", 5_405_000),
            ("10m0s", 600_000),
            ("500ms", 500),
            ("1.5h", 90 * 60_000),
            (".5s", 500),
            ("2000µs", 2),
            ("1d01h", 25 * 3_600_000),
            (" 1 h 30 m ", 90 * 60_000),
        ];
        for (text, ms) in good {
            assert_eq!(parse(text), Some(Duration::from_millis(ms)), "{text}");
        }
        let long = "99999999999999999999h";
        for bad in [
            "", "h", "-1h", "1w", "1h30", "1 2h", "1..5h", ".s", "5", long,
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
