//! The value of a contender's key: its request options, the acquires that share the grant, and the
//! lock-delay that a lost holder leaves.
//!
//! Candidates and etcd clients can write arbitrary values, so a value is interpreted only if it
//! carries the marker and matches its key:
//!
//! - A key bound to the session that it is named after is a native contender.
//! - A key bound to no session, whose value has a delay expiration, is the lock-delay of a lost
//!   holder. It does not hold the lock, but it blocks the queue.
//! - Any other key is a plain contender that waits indefinitely.

use bytes::Bytes;
use conclave_core::{
    ids::{LogTime, SessionId},
    keyspace::Record,
    limits,
};
use conclave_proto::internal::{Campaign, LockContender};
use prost::Message as _;

use crate::name;

/// Marks the value of every native lock contender.
const MARK: u32 = 0xC0_9C_1A_7E;
/// The tags of `LockContender::inner`.
const INNER: u8 = 0x38;
const INNER_PACKED: u8 = 0x3a;

/// What a key in a queue represents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ContenderKind {
    /// Any key that is not bound to the session it is named after. It may be a plain key.
    Other,
    /// A native or etcd contender, with its wait deadline; 0 means none.
    OfSession(LogTime),
    /// The lock-delay of a lost holder, until this time.
    Delays(LogTime),
}

impl ContenderKind {
    pub(crate) fn of(record: &Record) -> Self {
        match record.lease {
            None => delay(record).map_or(Self::Other, |it| Self::Delays(it.delay_until_ms)),
            Some(session) if name::is_of(&record.key, session) => {
                Self::OfSession(decode(record).map_or(0, |value| value.wait_until_ms))
            }
            Some(_) => Self::Other,
        }
    }

    /// Whether it is meant as a lock's, unlike a key that only contains a `/`.
    pub(crate) fn is_lock_key(self) -> bool {
        self != Self::Other
    }

    /// The session that contends with this record, which is of this kind.
    pub(crate) fn session(self, record: &Record) -> Option<SessionId> {
        record.lease.filter(|_| matches!(self, Self::OfSession(_)))
    }

    pub(crate) fn is_delay(self) -> bool {
        matches!(self, Self::Delays(_))
    }

    /// When its timer fires, if it has one.
    pub(crate) fn end(self) -> Option<LogTime> {
        match self {
            Self::Other | Self::OfSession(0) => None,
            Self::OfSession(end) | Self::Delays(end) => Some(end),
        }
    }
}

/// The value for a request that arrives now.
pub(crate) fn new(
    now: LogTime,
    request: u64,
    wait_ms: Option<u64>,
    delay_ms: u64,
    reentrant: bool,
) -> LockContender {
    LockContender {
        request,
        wait_until_ms: wait_ms.map_or(0, |ms| end_of(now, ms)),
        asked_ms: now,
        delay_ms: delay_ms.min(limits::LOCK_DELAY_MS_MAX),
        reentrant,
        mark: MARK,
        ..LockContender::default()
    }
}

/// The value of a native contender; `None` for any other key.
pub(crate) fn native(record: &Record) -> Option<LockContender> {
    let session = record.lease?;
    decode(record).filter(|_| name::is_of(&record.key, session))
}

/// The value that a lost holder left, during its lock-delay.
pub(crate) fn delay(record: &Record) -> Option<LockContender> {
    if record.lease.is_some() {
        return None;
    }
    decode(record).filter(|value| value.delay_until_ms != 0)
}

/// Whether a key with this value and no session is just a lock-delay.
pub fn is_lock_delay(value: &Bytes) -> bool {
    lock_value(value).is_some_and(|value| value.delay_until_ms != 0)
}

/// The value of a native contender or of its lock-delay.
pub(crate) fn native_or_lost(record: &Record) -> Option<LockContender> {
    native(record).or_else(|| delay(record))
}

/// The same, if several acquires share it.
pub(crate) fn reentered(record: &Record) -> Option<LockContender> {
    // Avoid decoding: few grants are reentered, and most other values have no byte that could start the
    // tag of `inner`.
    let may_be_tag = |byte: &&u8| matches!(**byte & 0x7f, INNER | INNER_PACKED);
    record.value.iter().find(may_be_tag)?;
    native_or_lost(record).filter(|value| !value.inner.is_empty())
}

/// The session that a key is bound to. For a lock-delay, the session of the lost holder.
pub(crate) fn session_of(record: &Record) -> Option<SessionId> {
    let lost = || delay(record).and_then(|_| name::session_of(&record.key));
    record.lease.or_else(lost)
}

/// The lock-delay value for a holder that is lost now, if it requested a delay or `stopping_ms` is not 0.
/// It retains the acquires that share the grant, so that only releasing the last one ends the delay early.
pub(crate) fn lock_delay_value(holder: &Record, now: LogTime, stopping_ms: u64) -> Option<Bytes> {
    let value = native(holder)?;
    let delay_ms = Some(value.delay_ms.max(stopping_ms)).filter(|ms| *ms != 0)?;
    let left = LockContender {
        wait_until_ms: 0,
        delay_until_ms: end_of(now, delay_ms),
        ..value
    };
    Some(left.encode_to_vec().into())
}

/// The lock-delay value for a leader that is forced out now. Unlike a lock's, it has no `delay_ms`.
pub(crate) fn leader_delay(now: LogTime, delay_ms: u64) -> LockContender {
    LockContender {
        asked_ms: now,
        delay_until_ms: end_of(now, delay_ms),
        mark: MARK,
        ..LockContender::default()
    }
}

/// The lock-delay value for a minimum hold that begins now.
pub(crate) fn minimum_hold(now: LogTime, delay_ms: u64) -> LockContender {
    LockContender {
        delay_ms,
        ..leader_delay(now, delay_ms)
    }
}

/// Whether this is a lock-delay that its holder has not asked for, because that was forced out.
pub(crate) fn is_awaited_holder(record: &Record) -> bool {
    delay(record).is_some_and(|value| value.delay_ms == 0)
}

/// The same for reports, which must not decode every value that they show.
pub fn is_forced_out(record: &Record) -> bool {
    ends_with_mark(&record.value) && is_awaited_holder(record)
}

/// The IDs of all acquires that share a grant or queue position, oldest first.
pub(crate) fn acquire_ids(value: &LockContender) -> impl Iterator<Item = u64> {
    std::iter::once(value.request).chain(value.inner.iter().copied())
}

/// Removes the acquire `acquire_id`, or the newest if `acquire_id` is 0. `None` if there is only
/// one.
pub(crate) fn without(mut value: LockContender, acquire_id: u64) -> Option<LockContender> {
    if value.inner.is_empty() {
        return None;
    }
    match value.inner.iter().position(|inner| *inner == acquire_id) {
        Some(at) => {
            value.inner.remove(at);
        }
        None if acquire_id == 0 => {
            value.inner.pop();
        }
        None => value.request = value.inner.remove(0),
    }
    Some(value)
}

/// The log time `ms` from now, plus one so that truncation to milliseconds cannot make it early.
/// Never 0, which means no deadline.
pub(crate) fn end_of(now: LogTime, ms: u64) -> LogTime {
    now.saturating_add(ms).saturating_add(1)
}

/// Whether this is the value of a native lock contender.
pub(crate) fn is_lock_value(value: &Bytes) -> bool {
    lock_value(value).is_some()
}

/// A fast approximation of [`is_lock_value`], for reports.
pub(crate) fn ends_with_mark(value: &[u8]) -> bool {
    value.ends_with(&MARK.to_le_bytes())
}

fn decode(record: &Record) -> Option<LockContender> {
    lock_value(&record.value)
}

fn lock_value(bytes: &Bytes) -> Option<LockContender> {
    if !is_possible_first_byte(*bytes.first()?) {
        return None;
    }
    let value = LockContender::decode(&bytes[..]).ok()?;
    let is_ours = value.mark == MARK && value.encoded_len() == bytes.len();
    is_ours.then_some(value)
}

/// A cheap filter for most foreign values: whether a [`LockContender`] without unknown fields can
/// start with this byte, the first of a field tag.
fn is_possible_first_byte(byte: u8) -> bool {
    const VARINTS: [u8; 7] = [0x08, 0x10, 0x18, 0x20, 0x28, 0x30, INNER];
    const FIXED: u8 = 0x45;
    let tag = byte & 0x7f;
    VARINTS.contains(&tag) || matches!(tag, INNER_PACKED | FIXED)
}

/// The request in a companion key.
pub(crate) fn campaign(record: &Record) -> Option<Campaign> {
    let value = Campaign::decode(&record.value[..]).ok()?;
    (value.encoded_len() == record.value.len()).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shared(request: u64, inner: &[u64]) -> LockContender {
        LockContender {
            request,
            inner: inner.to_vec(),
            ..LockContender::default()
        }
    }

    #[test]
    fn undoing_one_of_several_acquires_keeps_the_rest() {
        assert_eq!(without(shared(1, &[2, 3]), 2), Some(shared(1, &[3])));
        assert_eq!(without(shared(1, &[2, 3]), 1), Some(shared(2, &[3])));
        assert_eq!(without(shared(1, &[2, 3]), 0), Some(shared(1, &[2])));
        assert_eq!(without(shared(1, &[]), 1), None);
        assert_eq!(without(shared(1, &[]), 0), None);
    }

    #[test]
    fn a_lock_value_is_recognized_whichever_field_comes_first() {
        let all = LockContender {
            request: 1,
            wait_until_ms: 1,
            asked_ms: 1,
            delay_ms: 1,
            delay_until_ms: 1,
            reentrant: true,
            inner: vec![1],
            mark: MARK,
        };
        let whole = Bytes::from(all.encode_to_vec());
        assert_eq!(lock_value(&whole), Some(all));
        // The offsets of the fields: six take two bytes each, and the list takes three.
        for from in [0, 2, 4, 6, 8, 10, 12, 15] {
            assert!(is_lock_value(&whole.slice(from..)), "{from}");
        }
        assert!(!is_lock_value(&whole.slice(1..)));
        // A two-byte tag adds one byte, and an unpacked list saves one.
        let odd = [0xb8, 0, 1, 0x45, 0x7e, 0x1a, 0x9c, 0xc0];
        assert!(is_lock_value(&Bytes::copy_from_slice(&odd)));
        assert!(!is_lock_value(&Bytes::new()));
    }

    #[test]
    fn an_end_time_beyond_the_maximum_saturates() {
        assert_eq!(end_of(5, 10), 16);
        assert_eq!(end_of(5, u64::MAX), u64::MAX);
    }

    #[test]
    fn a_lock_is_reentered_in_any_encoding_of_its_acquires() {
        let encodings: [&[u8]; 3] = [&[0x3a, 1, 1], &[0x38, 1, 0x38, 1], &[0xb8, 0, 1]];
        for inner in encodings {
            let record = Record {
                key: "l/7".into(),
                value: [inner, &[0x45], &MARK.to_le_bytes()].concat().into(),
                create_revision: 2,
                mod_revision: 2,
                version: 1,
                lease: Some(SessionId(7)),
            };
            assert_eq!(reentered(&record).unwrap().inner[0], 1);
        }
    }
}
