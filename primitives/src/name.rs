//! Names of locks and elections, owners, and the keys built from them.
//!
//! The contenders for lock or election `N` are all keys `N/S` with no `/` in `S`, whoever wrote
//! them, provided that `N` passes [`validate_name`]. Keys with an invalid name, such as those under
//! `_conclave/`, are not contenders. For a native contender, `S` is its session ID in lowercase
//! hex, followed by `:` and the percent-encoded owner if it has one.
//!
//! A native lock stores its request ID and options in the value of the contender's key. Other
//! contenders cannot: a candidate's value is what it proclaims, and etcd's lock service leaves the
//! value empty. Their metadata goes into a *companion key*, a second key that has the same session
//! and is deleted together with the contender's. It is `_conclave/elect/N/S` for a candidate, and
//! `_conclave/lock/N/S` for a contender of etcd's lock service that has to wait.

use std::array;

use bytes::Bytes;
use conclave_core::{
    ids::SessionId,
    limits::{
        BARRIER_PARTIES_MAX, ELECTION_VALUE_BYTES_MAX, LOCK_SET_MAX, NAME_BYTES_MAX,
        OWNER_BYTES_MAX, REASON_BYTES_MAX,
    },
};
use memchr::memrchr;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use smallvec::SmallVec;

use crate::described::{Described, Kind};

/// The namespace of all internal keys except contenders. Clients cannot write to it.
const RESERVED: &str = "_conclave";
/// The prefix of a candidate's companion key.
const CAMPAIGNS: &[u8] = b"_conclave/elect/";
/// The prefix of a plain lock contender's companion key. The key outlives the wait.
const PLAIN_WAITS: &[u8] = b"_conclave/lock/";

const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";
/// The value of each of those, and 16 for all other bytes.
const HEX_VALUES: [u8; 256] = {
    let mut values = [16; 256];
    let mut value = 0;
    while value < 16 {
        values[HEX_DIGITS[value as usize] as usize] = value;
        value += 1;
    }
    values
};
const ID_DIGITS_MAX: usize = 16;

/// Why an argument is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// The name is empty.
    #[error("name is empty")]
    NameEmpty,
    /// The name is too long.
    #[error("name is longer than {NAME_BYTES_MAX} bytes")]
    NameTooLong,
    /// The name contains a zero byte, which environment variables and paths cannot hold.
    #[error("name contains a zero byte")]
    NameWithZero,
    /// The name is in the reserved namespace.
    #[error("names under `{RESERVED}` are reserved")]
    NameReserved,
    /// The owner is too long.
    #[error("owner is longer than {OWNER_BYTES_MAX} bytes")]
    OwnerTooLong,
    /// The reason is empty.
    #[error("reason is empty")]
    ReasonEmpty,
    /// The reason is too long.
    #[error("reason is longer than {REASON_BYTES_MAX} bytes")]
    ReasonTooLong,
    /// A candidate's value is too long.
    #[error("value is longer than {ELECTION_VALUE_BYTES_MAX} bytes")]
    ValueTooLong,
    /// A candidate's value would make it look like a lock contender.
    #[error("value is reserved for locks")]
    ValueOfLock,
    /// A sequence has this name.
    #[error("name is in use by a sequence, whose keys would collide with a lock or election")]
    NameOfSequence,
    /// A set has no locks, or too many.
    #[error("a request must name 1 to {LOCK_SET_MAX} locks")]
    SetSize,
    /// A set names a lock twice.
    #[error("the same lock is named twice")]
    LockTwice,
    /// A set of several locks is reentrant.
    #[error("a request for several locks cannot be reentrant")]
    ReentrantSet,
    /// A semaphore's limit is missing or 0.
    #[error("a semaphore needs a limit of at least 1")]
    Limit,
    /// A semaphore's permits are 0 or above its limit.
    #[error("permits must be at least 1 and at most the limit")]
    Permits,
    /// A shared holder requested the lock exclusively.
    #[error("a shared lock cannot be upgraded: release it, then acquire it exclusively")]
    Upgrade,
    /// The grant is reentered, or is not a native lock's.
    #[error("cannot downgrade a reentered lock, a leadership or an etcd client's lock")]
    Downgrade,
    /// A forced release without a token found several holders.
    #[error("the lock has several holders: give the token of the one to release")]
    TokenNeeded,
    /// A barrier has no parties, or too many.
    #[error("a barrier must have 1 to {BARRIER_PARTIES_MAX} parties")]
    Parties,
}

/// All variants of `Invalid`. Append only: stored responses hold an index into this table.
pub(crate) const INVALID: [Invalid; 19] = [
    Invalid::NameEmpty,
    Invalid::NameTooLong,
    Invalid::NameWithZero,
    Invalid::NameReserved,
    Invalid::OwnerTooLong,
    Invalid::ReasonEmpty,
    Invalid::ReasonTooLong,
    Invalid::ValueTooLong,
    Invalid::ValueOfLock,
    Invalid::NameOfSequence,
    Invalid::SetSize,
    Invalid::LockTwice,
    Invalid::ReentrantSet,
    Invalid::Limit,
    Invalid::Permits,
    Invalid::Upgrade,
    Invalid::Downgrade,
    Invalid::TokenNeeded,
    Invalid::Parties,
];

impl Invalid {
    /// Describes the rejection for clients.
    pub fn describe(&self) -> Described {
        let reason = match self {
            Self::NameEmpty
            | Self::NameTooLong
            | Self::NameWithZero
            | Self::NameReserved
            | Self::NameOfSequence => "INVALID_NAME",
            Self::OwnerTooLong => "INVALID_OWNER",
            Self::ReasonEmpty | Self::ReasonTooLong => "INVALID_REASON",
            Self::ValueTooLong | Self::ValueOfLock => "INVALID_VALUE",
            Self::SetSize | Self::LockTwice | Self::ReentrantSet => "INVALID_LOCKS",
            Self::Limit | Self::Permits => "INVALID_PERMITS",
            Self::Upgrade => "INVALID_UPGRADE",
            Self::Downgrade => "INVALID_DOWNGRADE",
            Self::TokenNeeded => "INVALID_TOKEN",
            Self::Parties => "INVALID_PARTIES",
        };
        Described::new(Kind::InvalidArgument, reason, self.to_string())
    }
}

/// Validates a name: 1 to 1,024 bytes, no zero byte, and neither `_conclave` nor under it.
pub fn validate_name(name: &str) -> Result<(), Invalid> {
    if name.is_empty() {
        return Err(Invalid::NameEmpty);
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(Invalid::NameTooLong);
    }
    if name.contains('\0') {
        return Err(Invalid::NameWithZero);
    }
    match name.strip_prefix(RESERVED) {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => Err(Invalid::NameReserved),
        _ => Ok(()),
    }
}

/// Validates an owner: at most 256 bytes. Empty means no owner.
pub fn validate_owner(owner: &str) -> Result<(), Invalid> {
    if owner.len() > OWNER_BYTES_MAX {
        Err(Invalid::OwnerTooLong)
    } else {
        Ok(())
    }
}

/// Validates an operator's reason: 1 to 1,024 bytes.
pub fn validate_reason(reason: &str) -> Result<(), Invalid> {
    match reason.len() {
        0 => Err(Invalid::ReasonEmpty),
        1..=REASON_BYTES_MAX => Ok(()),
        _ => Err(Invalid::ReasonTooLong),
    }
}

/// The contender key of a session, or of one owner inside it.
pub fn contender_key(name: &str, session: SessionId, owner: &str) -> Result<Bytes, Invalid> {
    validate_name(name)?;
    validate_owner(owner)?;
    // As `SessionId` displays itself, but several times as fast.
    let id = session.0.unsigned_abs();
    let digits: [u8; ID_DIGITS_MAX] =
        array::from_fn(|at| HEX_DIGITS[(id >> (60 - 4 * at) & 0xf) as usize]);
    let mut key = SmallVec::<[u8; 64]>::from_slice(name.as_bytes());
    key.extend_from_slice(if session.0 < 0 { b"/-" } else { b"/" });
    key.extend_from_slice(&digits[(id | 1).leading_zeros() as usize / 4..]);
    if !owner.is_empty() {
        key.push(b':');
        percent_encoded(owner).for_each(|part| key.extend_from_slice(part.as_bytes()));
    }
    Ok(Bytes::from_owner(key))
}

/// The UTF-8 name of the lock or election that a key contends for, if any. Shares the key's memory.
pub fn lock_of(key: &Bytes) -> Option<Bytes> {
    let slash = memrchr(b'/', key)?;
    validate_name(str::from_utf8(&key[..slash]).ok()?).ok()?;
    Some(key.slice(..slash))
}

/// The companion key of a candidate.
pub(crate) fn campaign_key(contender: &[u8]) -> Bytes {
    [CAMPAIGNS, contender].concat().into()
}

/// The companion key of a plain lock contender.
pub(crate) fn plain_wait_key(contender: &[u8]) -> Bytes {
    [PLAIN_WAITS, contender].concat().into()
}

/// The possible companion keys of a contender. At most one of them exists.
pub(crate) fn companion_keys(contender: &[u8]) -> [Bytes; 2] {
    [campaign_key(contender), plain_wait_key(contender)]
}

/// The candidate's key, if this is its companion key. Shares the key's memory.
pub(crate) fn candidate_of(key: &Bytes) -> Option<Bytes> {
    key.starts_with(CAMPAIGNS)
        .then(|| key.slice(CAMPAIGNS.len()..))
}

/// The lock's name, if this is the companion key of a plain contender.
pub(crate) fn plain_wait_of(key: &Bytes) -> Option<Bytes> {
    let is_companion = key.starts_with(PLAIN_WAITS);
    is_companion.then(|| lock_of(&key.slice(PLAIN_WAITS.len()..)))?
}

/// The owner in a contender's key; empty if it is absent or malformed.
pub(crate) fn owner_of(key: &[u8]) -> String {
    let suffix = suffix(key);
    let owner = suffix
        .iter()
        .position(|byte| *byte == b':')
        .map(|at| &suffix[at + 1..]);
    owner.and_then(percent_decode).unwrap_or_default()
}

/// Whether the key is named after this session, with or without an owner.
pub fn is_of(key: &[u8], session: SessionId) -> bool {
    session_of(key) == Some(session)
}

/// The session that a key is named after, if the key has the native format.
pub fn session_of(key: &[u8]) -> Option<SessionId> {
    let (is_negative, digits) = match suffix(key) {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    let mut id = 0_u64;
    let mut places = 0;
    for digit in digits.iter().take(ID_DIGITS_MAX) {
        let value @ ..16 = HEX_VALUES[usize::from(*digit)] else {
            break;
        };
        (id, places) = (id << 4 | u64::from(value), places + 1);
    }
    // Each ID has one spelling.
    let is_canonical = match digits.split_at(places) {
        (_, [next, ..]) if *next != b':' => false,
        ([b'0'], _) => !is_negative,
        ([] | [b'0', ..], _) => false,
        _ => true,
    };
    let id = if is_negative {
        -i128::from(id)
    } else {
        id.into()
    };
    is_canonical.then_some(SessionId(id.try_into().ok()?))
}

/// The part after the last `/`, or the entire key if there is none.
fn suffix(key: &[u8]) -> &[u8] {
    let slash = memrchr(b'/', key);
    &key[slash.map_or(0, |slash| slash + 1)..]
}

/// Escapes all but RFC 3986's unreserved characters, so the result has no `/`.
pub(crate) fn percent_encoded(text: &str) -> impl Iterator<Item = &str> {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, ESCAPED)
}

/// Returns `None` unless this is valid percent-encoded UTF-8.
fn percent_decode(encoded: &[u8]) -> Option<String> {
    let mut decoded = Vec::with_capacity(encoded.len());
    let mut rest = encoded.iter();
    while let Some(byte) = rest.next() {
        decoded.push(match byte {
            b'%' => hex_digit(*rest.next()?)? << 4 | hex_digit(*rest.next()?)?,
            plain => *plain,
        });
    }
    String::from_utf8(decoded).ok()
}

fn hex_digit(digit: u8) -> Option<u8> {
    let value = char::from(digit).to_digit(16)?;
    Some(u8::try_from(value).expect("a hex digit is below 16"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lock(key: &[u8]) -> Option<Bytes> {
        lock_of(&Bytes::copy_from_slice(key))
    }

    #[test]
    fn a_lock_key_consists_of_name_session_in_hex_and_escaped_owner() {
        let key = |owner| contender_key("jobs/a", SessionId(0x1f), owner).unwrap();
        assert_eq!(key(""), "jobs/a/1f");
        assert_eq!(key("worker-1"), "jobs/a/1f:worker-1");
        assert_eq!(key("a/b: ü"), "jobs/a/1f:a%2Fb%3A%20%C3%BC");
    }

    #[test]
    fn a_lock_key_may_contain_a_negative_session_id() {
        let session = SessionId(-0x1f);
        let key = contender_key("a", session, "").unwrap();
        assert_eq!(key, "a/-1f");
        assert_eq!(session_of(&key), Some(session));
    }

    #[test]
    fn the_lock_name_ends_at_the_last_slash_of_the_key() {
        assert_eq!(lock(b"a/b/c").unwrap(), "a/b");
        assert_eq!(lock(b"a//").unwrap(), "a/");
        assert_eq!(lock(b"_conclaves/1").unwrap(), "_conclaves");
    }

    #[test]
    fn keys_with_an_invalid_lock_name_are_not_contenders() {
        let long = [&[b'n'; NAME_BYTES_MAX + 1][..], b"/1"].concat();
        for key in [
            &b"plain"[..],
            b"/1",
            b"_conclave/1",
            b"_conclave/q/1",
            b"\xff/1",
            b"a\0/1",
        ] {
            assert_eq!(lock(key), None, "{key:?}");
        }
        assert_eq!(lock(&long), None);
        assert!(lock(&long[1..]).is_some());
    }

    #[test]
    fn a_malformed_key_suffix_has_no_owner() {
        for key in ["a/1", "a/", "a/x:%", "a/x:%4", "a/x:%zz", "a/x:%ff"] {
            assert_eq!(owner_of(key.as_bytes()), "", "{key}");
        }
    }

    #[test]
    fn a_key_belongs_to_a_session_only_if_the_id_matches_exactly() {
        assert!(is_of(b"a/1f:1e", SessionId(0x1f)));
        for other in [0x1e, 0x1, 0xf, 0x1f1] {
            assert!(!is_of(b"a/1f:1e", SessionId(other)));
        }
        assert!(!is_of(b"a/1F", SessionId(0x1f)));
        for other in [
            &b"a/1F"[..],
            b"a/",
            b"a/+1f",
            b"a/x:1f",
            b"a/01f",
            b"a/-0",
            b"a/-",
            b"a/8000000000000000",
            b"a/\xff",
        ] {
            assert_eq!(session_of(other), None);
        }
    }

    #[test]
    fn names_owners_and_reasons_may_be_as_long_as_their_limits() {
        let bytes = |n| "x".repeat(n);
        assert_eq!(validate_name(&bytes(NAME_BYTES_MAX)), Ok(()));
        assert_eq!(
            validate_name(&bytes(NAME_BYTES_MAX + 1)),
            Err(Invalid::NameTooLong)
        );
        assert_eq!(validate_name(""), Err(Invalid::NameEmpty));
        assert_eq!(validate_name("a\0"), Err(Invalid::NameWithZero));
        assert_eq!(validate_name("_conclave"), Err(Invalid::NameReserved));
        assert_eq!(validate_owner(&bytes(OWNER_BYTES_MAX)), Ok(()));
        assert_eq!(
            validate_owner(&bytes(OWNER_BYTES_MAX + 1)),
            Err(Invalid::OwnerTooLong)
        );
        assert_eq!(validate_reason(""), Err(Invalid::ReasonEmpty));
        assert_eq!(validate_reason(&bytes(REASON_BYTES_MAX)), Ok(()));
        assert_eq!(
            validate_reason(&bytes(REASON_BYTES_MAX + 1)),
            Err(Invalid::ReasonTooLong)
        );
    }

    proptest! {
        #[test]
        fn name_owner_and_session_can_be_read_back_from_a_key(
            name in "[^\0]{1,20}",
            owner in ".{0,20}",
            session: i64,
        ) {
            prop_assume!(validate_name(&name).is_ok());
            let key = contender_key(&name, SessionId(session), &owner).unwrap();
            prop_assert_eq!(lock_of(&key).unwrap(), name);
            prop_assert_eq!(owner_of(&key), owner);
            prop_assert!(is_of(&key, SessionId(session)));
            prop_assert_eq!(session_of(&key), Some(SessionId(session)));
        }
    }
}
