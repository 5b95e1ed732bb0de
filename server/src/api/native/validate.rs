//! Validates native API requests before they are submitted.

use std::collections::HashMap;

use conclave_core::{ids::SessionId, limits};
use conclave_primitives::{contention::validate_locks, name};
use conclave_proto::{
    internal::{Guard, LockSpec, Request},
    v1,
};

use crate::node::status::{ApiError, Invalid};

/// Maximum wait for a call without a request ID. Bounds how long a vanished client stays queued.
pub(crate) const WAIT_WITHOUT_ID_MS_MAX: u64 = 60_000;
/// Below the read timeout of common proxies, which is a minute.
const WAIT_WITHOUT_ID_MS_DEFAULT: u64 = 50_000;

pub(crate) fn contender(name: &str, session_id: i64, owner: &str) -> Result<(), ApiError> {
    name::validate_name(name).map_err(Invalid::from)?;
    name::validate_owner(owner).map_err(Invalid::from)?;
    session(session_id)?;
    Ok(())
}

/// Validates the name of a lock's or barrier's party.
pub(crate) fn party(party: &str) -> Result<(), Invalid> {
    name::validate_owner(party).map_err(|_| Invalid::Argument("party: must be at most 256 bytes"))
}

pub(crate) fn lock_name(name: &str) -> Result<(), Invalid> {
    Ok(name::validate_name(name)?)
}

/// Validates the lock and token on which a request depends.
pub(crate) fn guard(guard: Option<v1::Guard>) -> Result<Option<Guard>, Invalid> {
    let Some(guard) = guard else {
        return Ok(None);
    };
    lock_name(&guard.name)?;
    Ok(Some(Guard {
        name: guard.name,
        token: guard.token,
        allow_shared: guard.allow_shared,
    }))
}

/// Validates the locks of one request, and fills in the default number of permits.
pub(crate) fn locks(
    locks: Vec<v1::LockSpec>,
    is_reentrant: bool,
) -> Result<Vec<LockSpec>, Invalid> {
    let spec = |lock: v1::LockSpec| {
        let (permits, limit) = match (lock.permits, lock.limit) {
            (None, None) => (0, 0),
            (_, None | Some(0)) => return Err(name::Invalid::Limit),
            (permits, Some(limit)) => (permits.unwrap_or(1), limit),
        };
        Ok(LockSpec {
            name: lock.name,
            shared: lock.shared || limit != 0,
            permits,
            limit,
        })
    };
    let locks = locks.into_iter().map(spec).collect::<Result<Vec<_>, _>>()?;
    validate_locks(&locks, is_reentrant)?;
    Ok(locks)
}

/// Validates a list filter: one name, or all names after `after`.
pub(crate) fn listed(name: String, after: &str) -> Result<Option<String>, Invalid> {
    if after.len() > limits::NAME_BYTES_MAX {
        return Err(Invalid::Argument("after: exceeds the maximum name length"));
    }
    if name.is_empty() {
        return Ok(None);
    }
    lock_name(&name)?;
    Ok(Some(name))
}

/// Validates how long a lock stays blocked after its holder is lost.
pub(crate) fn lock_delay(delay_ms: u64) -> Result<(), Invalid> {
    if delay_ms > limits::LOCK_DELAY_MS_MAX {
        Err(Invalid::LockDelay)
    } else {
        Ok(())
    }
}

pub(crate) fn minimum_hold(at_least_ms: u64, wait_ms: Option<u64>) -> Result<(), Invalid> {
    if at_least_ms > limits::AT_LEAST_MS_MAX {
        Err(Invalid::Argument("at_least_ms: must be at most 24 hours"))
    } else if at_least_ms != 0 && wait_ms != Some(0) {
        Err(Invalid::Argument("at_least_ms: needs a wait_ms of 0"))
    } else {
        Ok(())
    }
}

pub(crate) fn election_value(value: &[u8]) -> Result<(), Invalid> {
    match value.len() {
        0..=limits::ELECTION_VALUE_BYTES_MAX => Ok(()),
        _ => Err(name::Invalid::ValueTooLong.into()),
    }
}

pub(crate) fn reason(reason: &str) -> Result<(), Invalid> {
    Ok(name::validate_reason(reason)?)
}

/// Validates a session TTL; 0 selects the default.
pub(crate) fn ttl_ms(ttl_ms: u64) -> Result<u64, Invalid> {
    match ttl_ms {
        0 => Ok(limits::SESSION_TTL_MS_DEFAULT),
        limits::SESSION_TTL_MS_MIN..=limits::SESSION_TTL_MS_MAX => Ok(ttl_ms),
        _ => Err(Invalid::Ttl),
    }
}

/// Validates a session's name and metadata, which are informational only.
pub(crate) fn session_info(name: &str, metadata: &HashMap<String, String>) -> Result<(), Invalid> {
    if name.len() > limits::SESSION_NAME_BYTES_MAX {
        return Err(Invalid::SessionName);
    }
    let bytes: usize = metadata
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    if metadata.len() > limits::SESSION_METADATA_ENTRIES_MAX
        || bytes > limits::SESSION_METADATA_BYTES_MAX
    {
        return Err(Invalid::SessionMetadata);
    }
    Ok(())
}

/// Validates a session secret; empty means none.
pub(crate) fn secret(secret: &[u8]) -> Result<(), Invalid> {
    if secret.is_empty() || secret.len() == limits::SECRET_BYTES {
        Ok(())
    } else {
        Err(Invalid::Argument("secret: must be 16 bytes or empty"))
    }
}

/// Validates the request ID that makes a request idempotent.
pub(crate) fn number(number: Option<v1::RequestNumber>) -> Result<Request, Invalid> {
    let v1::RequestNumber {
        attachment,
        request,
        acknowledged,
        unfinished,
    } = number.unwrap_or_default();
    if request.max(acknowledged) > limits::REQUEST_NUMBER_MAX {
        return Err(Invalid::Argument("number: must be less than 2^63"));
    }
    if unfinished.len() > limits::REQUESTS_OPEN_MAX || !unfinished.is_sorted_by(|a, b| a < b) {
        return Err(Invalid::Argument(
            "number: unfinished must be sorted and have at most 4,096 entries",
        ));
    }
    Ok(Request {
        attachment,
        number: request,
        acknowledged,
        unfinished,
    })
}

/// Validates the wait of a call without a request ID, and fills in the default.
pub(crate) fn wait_without_id(wait_ms: Option<u64>) -> Result<u64, Invalid> {
    match wait_ms.unwrap_or(WAIT_WITHOUT_ID_MS_DEFAULT) {
        wait_ms @ ..=WAIT_WITHOUT_ID_MS_MAX => Ok(wait_ms),
        _ => Err(Invalid::Argument(
            "wait_ms: must be at most one minute without a request number",
        )),
    }
}

/// Validates a session ID. No session has ID 0.
pub(crate) fn session(id: i64) -> Result<SessionId, ApiError> {
    if id == 0 {
        return Err(ApiError::NoSession);
    }
    Ok(SessionId(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_ttls_are_limited_and_have_a_default() {
        assert_eq!(ttl_ms(0), Ok(10_000));
        assert_eq!(ttl_ms(500), Ok(500));
        assert_eq!(ttl_ms(86_400_000), Ok(86_400_000));
        for bad in [1, 499, 86_400_001, u64::MAX] {
            assert_eq!(ttl_ms(bad), Err(Invalid::Ttl));
        }
    }

    #[test]
    fn list_filters_accept_a_name_up_to_its_limit() {
        let longest = "n".repeat(limits::NAME_BYTES_MAX);
        assert_eq!(listed(String::new(), &longest), Ok(None));
        assert_eq!(listed("one".into(), ""), Ok(Some("one".into())));
        assert!(listed(String::new(), &format!("{longest}n")).is_err());
        assert!(listed(format!("{longest}n"), "").is_err());
    }

    #[test]
    fn lock_delays_are_limited() {
        assert_eq!(lock_delay(0), Ok(()));
        assert_eq!(lock_delay(60_000), Ok(()));
        assert_eq!(lock_delay(60_001), Err(Invalid::LockDelay));
    }

    #[test]
    fn the_name_and_metadata_of_a_session_are_limited() {
        let metadata = |entries: usize, bytes: usize| {
            (0..entries)
                .map(|i| (format!("{i:02}"), "x".repeat(bytes)))
                .collect::<HashMap<_, _>>()
        };
        assert_eq!(session_info("worker", &metadata(16, 254)), Ok(()));
        let invalid = |name: &str, entries, bytes| session_info(name, &metadata(entries, bytes));
        assert_eq!(invalid(&"x".repeat(257), 0, 0), Err(Invalid::SessionName));
        assert_eq!(invalid("", 17, 0), Err(Invalid::SessionMetadata));
        assert_eq!(invalid("", 16, 255), Err(Invalid::SessionMetadata));
    }

    #[test]
    fn a_session_secret_is_empty_or_has_the_exact_length() {
        for good in [0, limits::SECRET_BYTES] {
            assert_eq!(secret(&vec![1; good]), Ok(()));
        }
        for bad in [1, 15, 17] {
            assert!(secret(&vec![1; bad]).is_err());
        }
    }

    #[test]
    fn request_numbers_are_limited_and_unfinished_ones_must_ascend() {
        let with_id = |request, acknowledged, unfinished: &[u64]| {
            number(Some(v1::RequestNumber {
                attachment: 0,
                request,
                acknowledged,
                unfinished: unfinished.to_vec(),
            }))
        };
        let max = limits::REQUEST_NUMBER_MAX;
        assert!(with_id(max, max, &[3, 4]).is_ok());
        assert!(with_id(max + 1, 0, &[]).is_err());
        assert!(with_id(1, max + 1, &[]).is_err());
        assert!(with_id(9, 8, &[4, 3]).is_err());
        assert!(with_id(9, 8, &[4, 4]).is_err());
        assert!(with_id(9, 8, &(0..4_097).collect::<Vec<_>>()).is_err());
        assert_eq!(number(None), Ok(Request::default()));
    }

    #[test]
    fn session_id_zero_is_rejected_as_unknown() {
        for good in [1, -1, i64::MIN] {
            assert_eq!(session(good), Ok(SessionId(good)));
        }
        assert_eq!(session(0), Err(ApiError::NoSession));
    }
}
