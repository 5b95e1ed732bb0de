//! Parsers for the values of `conclave serve`.
//!
//! etcd takes bare numbers, whose unit one has to know. People also write `8Gi` as in Kubernetes, and
//! `1s`. Both forms work, and a bare number keeps the unit that it has in etcd.

use std::time::Duration;

use crate::common::duration;

/// Parses a number of bytes, such as `1048576`, `8Gi`, `8GiB` or `2GB`.
pub(super) fn bytes<T: TryFrom<u64>>(text: &str) -> Result<T, &'static str> {
    let bytes = parse_size::parse_size(text).ok();
    let bytes = bytes.and_then(|it| it.try_into().ok());
    bytes.ok_or("expected a number of bytes, such as 1048576, 64Mi or 8GB")
}

/// Like [`bytes`], but a negative number means no limit.
pub(super) fn quota(text: &str) -> Result<i64, &'static str> {
    text.parse().or_else(|_| bytes(text))
}

/// Parses the transfer rate. One below 1 MiB is probably in the wrong unit.
pub(super) fn transfer_rate(text: &str) -> Result<u64, &'static str> {
    match bytes(text) {
        Ok(rate @ (0 | 1_048_576..)) => Ok(rate),
        _ => Err("must be 0 (no limit) or at least 1048576"),
    }
}

/// A smaller limit would leave no room for the largest job.
pub(super) fn disk_bytes(text: &str) -> Result<u64, &'static str> {
    match bytes(text) {
        Ok(bytes @ (0 | 4_194_304..)) => Ok(bytes),
        _ => Err("must be 0 (keep bodies in memory), or a number of bytes of at least 4194304"),
    }
}

/// Parses a time in milliseconds, which is also the unit of a bare number.
pub(super) fn millis(text: &str) -> Result<u64, &'static str> {
    let with_unit = || u64::try_from(conclave_server::duration::parse(text)?.as_millis()).ok();
    let millis = text.parse().ok().or_else(with_unit);
    millis.ok_or("expected a number of milliseconds, or a time such as 1s")
}

/// Parses a time in whole seconds, which is also the unit of a bare number.
pub(super) fn seconds(text: &str) -> Result<u64, &'static str> {
    let with_unit = || conclave_server::duration::parse(text).filter(|it| it.subsec_nanos() == 0);
    let seconds = text.parse().ok().or_else(|| Some(with_unit()?.as_secs()));
    seconds.ok_or("expected a number of seconds, or a time such as 5m")
}

/// Parses the snapshot interval. Snapshot file names have one-second resolution.
pub(super) fn interval(text: &str) -> Result<Duration, String> {
    let interval = Some(duration::parse(text)?).filter(|interval| interval.as_secs() > 0);
    interval.ok_or_else(|| "must be at least 1s".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_times_are_read_with_and_without_units() {
        assert_eq!(
            ["8Gi", "8 GiB", "2GB", "-1", "7"].map(quota),
            [8 << 30, 8 << 30, 2_000_000_000, -1, 7].map(Ok)
        );
        assert_eq!(
            ["500", "1s", "1.5s"].map(millis),
            [500, 1_000, 1_500].map(Ok)
        );
        assert_eq!(["300", "5m"].map(seconds), [Ok(300), Ok(300)]);
        assert!(quota("lots").is_err() && millis("-1").is_err() && seconds("500ms").is_err());
    }
}
