//! `auto-compaction-mode` and `auto-compaction-retention`, as in etcd.

use conclave_core::replica::Retention;

use crate::{config::error::OptionsError, duration};

/// The unit of `auto-compaction-retention`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CompactionMode {
    /// Time: `90m`, `1h30m`, `500ms`; a bare number is hours.
    #[default]
    Periodic,
    /// Revisions.
    Revision,
}

const HOUR_MS: u64 = 60 * 60 * 1_000;

/// By default, history may use at most this fraction of the quota, so that commands are not
/// rejected for lack of space that compaction could free.
const QUOTA_PART: u64 = 4;

/// Parses the two flags. 0 yields `None`, which retains all history. The default is
/// [`Retention::default`], with a lower byte limit for a small quota. An explicit value has no byte
/// limit except the quota.
pub(crate) fn retention(
    mode: CompactionMode,
    text: Option<&str>,
    quota_bytes: u64,
) -> Result<Option<Retention>, OptionsError> {
    let Some(text) = text else {
        let kept = Retention::default();
        let bytes = kept.bytes.min(quota_bytes / QUOTA_PART);
        return Ok(Some(Retention { bytes, ..kept }));
    };
    let amount = match mode {
        CompactionMode::Periodic => milliseconds(text),
        CompactionMode::Revision => text.parse().ok(),
    };
    let amount = amount.ok_or_else(|| OptionsError::CompactionRetention {
        text: text.to_owned(),
    })?;
    let (revisions, ms) = match mode {
        CompactionMode::Periodic => (0, amount),
        CompactionMode::Revision => (amount, 0),
    };
    let bytes = u64::MAX;
    Ok((amount > 0).then_some(Retention {
        revisions,
        ms,
        bytes,
    }))
}

/// Parses a duration into milliseconds; a bare number is hours.
fn milliseconds(text: &str) -> Option<u64> {
    match text.parse::<u64>() {
        Ok(hours) => hours.checked_mul(HOUR_MS),
        Err(_) => duration::parse(text)?.as_millis().try_into().ok(),
    }
}

#[cfg(test)]
mod tests {
    use conclave_core::limits;

    use super::*;

    #[test]
    fn compaction_flags_are_parsed_into_a_retention_rule() {
        let by = |mode, text| {
            let kept = retention(mode, text, u64::MAX);
            kept.map(|kept| kept.map(|r| (r.revisions, r.ms)))
        };
        let (periodic, revision) = (CompactionMode::Periodic, CompactionMode::Revision);
        assert_eq!(by(periodic, None), Ok(Some((1_000_000, 600_000))));
        assert_eq!(by(periodic, Some("1s")), Ok(Some((0, 1_000))));
        assert_eq!(by(periodic, Some("2")), Ok(Some((0, 2 * HOUR_MS))));
        assert_eq!(by(revision, Some("10")), Ok(Some((10, 0))));
        assert_eq!(by(periodic, Some("0")), Ok(None));
        assert_eq!(by(revision, Some("0")), Ok(None));
        assert!(by(revision, Some("1h")).is_err());
        assert_eq!(by(periodic, Some("1d")), Ok(Some((0, 24 * HOUR_MS))));
        assert!(by(periodic, Some("1w")).is_err());
    }

    #[test]
    fn by_default_history_may_use_a_quarter_of_the_quota() {
        let bytes = |text, quota| {
            let kept = retention(CompactionMode::Periodic, text, quota).unwrap();
            kept.unwrap().bytes
        };
        assert_eq!(bytes(None, limits::QUOTA_BYTES_DEFAULT), 512 << 20);
        assert_eq!(bytes(None, 256 << 20), 64 << 20);
        assert_eq!(bytes(Some("1h"), 256 << 20), u64::MAX);
    }
}
