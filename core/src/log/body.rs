//! Encodes and decodes record bodies. See the format in [`super`].

use bytes::{Buf, BufMut, Bytes, TryGetError};

use super::{Batch, EntryKind, HardState, Identity, Layout, LogEntry, Membership};
use crate::ids::{Index, NodeId, Term};

/// The only format version that this code reads and writes.
pub(super) const FORMAT_VERSION: u32 = 1;

const HEADER: u8 = 1;
const BATCH: u8 = 2;

const HAS_HARD_STATE: u8 = 1;
const HAS_MEMBERSHIP: u8 = 2;
const HAS_LAST_INCLUDED: u8 = 4;

const NORMAL: u8 = 0;
const MEMBERSHIP: u8 = 1;

/// The state after all records so far, excluding entries. Stored in each segment header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogState {
    pub(super) identity: Identity,
    pub(super) hard_state: HardState,
    pub(super) membership: Membership,
    /// The entry before the first of the log, and its term; (0, 0) for none.
    pub(super) last_included: (Index, Term),
    /// The index after the newest entry.
    pub(super) next: Index,
}

impl LogState {
    /// Checks that a batch may follow, and returns the index after its last entry. Also used when
    /// writing, so that nothing is written that recovery would reject.
    pub(super) fn check(&self, batch: &Batch) -> Result<Index, &'static str> {
        let mut next = self.next;
        let (last_included, _) = batch.last_included.unwrap_or(self.last_included);
        if let Some((last_included, term)) = batch.last_included {
            if last_included < self.hard_state.commit {
                return Err("a last included entry below the commit index");
            }
            if last_included == 0 || term == 0 {
                return Err("a last included entry without a term");
            }
            next = last_included
                .checked_add(1)
                .ok_or("a last included index that overflows")?;
        }
        for entry in &batch.entries {
            if entry.term == 0 {
                return Err("an entry without a term");
            }
            if entry.index <= last_included {
                return Err("an entry below the first index");
            }
            if entry.index > next {
                return Err("a gap between two entries");
            }
            next = entry
                .index
                .checked_add(1)
                .ok_or("an entry index that overflows")?;
        }
        if batch.hard_state.unwrap_or(self.hard_state).commit >= next {
            return Err("a commit index beyond the last entry");
        }
        Ok(next)
    }

    /// Whether a batch changes at most the commit index, so that Raft is safe without it.
    pub(super) fn is_expendable(&self, batch: &Batch) -> bool {
        let vote = |it: HardState| (it.term, it.vote);
        batch.entries.is_empty()
            && batch.membership.is_none()
            && batch.last_included.is_none()
            && batch
                .hard_state
                .is_none_or(|it| vote(it) == vote(self.hard_state))
    }

    /// Applies a checked batch.
    pub(super) fn advance(&mut self, batch: &Batch, next: Index) {
        self.next = next;
        self.last_included = batch.last_included.unwrap_or(self.last_included);
        if let Some(hard_state) = batch.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(membership) = &batch.membership {
            self.membership.clone_from(membership);
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Malformed {
    /// A header with another format version.
    Version(u32),
    /// Invalid content.
    Content(&'static str),
}

impl From<TryGetError> for Malformed {
    fn from(_: TryGetError) -> Self {
        Self::Content("a truncated record body")
    }
}

pub(super) fn put_header(buffer: &mut Vec<u8>, state: &LogState, layout: Layout) {
    buffer.put_u8(HEADER);
    buffer.put_u32_le(FORMAT_VERSION);
    buffer.put_u64_le(layout.segment_bytes);
    buffer.put_u64_le(layout.step_bytes);
    buffer.put_u64_le(state.identity.cluster);
    buffer.put_u64_le(state.identity.node.0);
    buffer.put_u64_le(state.identity.incarnation);
    put_hard_state(buffer, &state.hard_state);
    put_membership(buffer, &state.membership);
    buffer.put_u64_le(state.last_included.0 + 1);
    buffer.put_u64_le(state.next);
    if state.last_included.0 > 0 {
        buffer.put_u64_le(state.last_included.1);
    }
}

pub(super) fn header(mut body: Bytes) -> Result<(LogState, Layout), Malformed> {
    if body.try_get_u8()? != HEADER {
        return Err(Malformed::Content(
            "a record that is not the expected header",
        ));
    }
    let version = body.try_get_u32_le()?;
    if version != FORMAT_VERSION {
        return Err(Malformed::Version(version));
    }
    let layout = Layout {
        segment_bytes: body.try_get_u64_le()?,
        step_bytes: body.try_get_u64_le()?.max(1),
    };
    let mut state = LogState {
        identity: Identity {
            cluster: body.try_get_u64_le()?,
            node: NodeId(body.try_get_u64_le()?),
            incarnation: body.try_get_u64_le()?,
        },
        hard_state: hard_state(&mut body)?,
        membership: membership(&mut body)?,
        last_included: (body.try_get_u64_le()?.wrapping_sub(1), 0),
        next: body.try_get_u64_le()?,
    };
    if state.last_included.0 > 0 {
        state.last_included.1 = body.try_get_u64_le()?;
    }
    let LogState {
        last_included,
        next,
        ..
    } = state;
    // A first index of 0 wraps around to the maximum last included index, which is rejected here.
    if state.identity.node.0 == 0
        || next <= last_included.0.max(state.hard_state.commit)
        || (last_included.0 > 0) != (last_included.1 > 0)
    {
        return Err(Malformed::Content("an inconsistent header"));
    }
    finish(&body)?;
    Ok((state, layout))
}

pub(super) fn put_batch(buffer: &mut Vec<u8>, batch: &Batch) {
    let mut parts = 0;
    if batch.hard_state.is_some() {
        parts |= HAS_HARD_STATE;
    }
    if batch.membership.is_some() {
        parts |= HAS_MEMBERSHIP;
    }
    if batch.last_included.is_some() {
        parts |= HAS_LAST_INCLUDED;
    }
    buffer.put_u8(BATCH);
    buffer.put_u8(parts);
    if let Some(hard_state) = &batch.hard_state {
        put_hard_state(buffer, hard_state);
    }
    if let Some(membership) = &batch.membership {
        put_membership(buffer, membership);
    }
    if let Some((index, term)) = batch.last_included {
        buffer.put_u64_le(index);
        buffer.put_u64_le(term);
    }
    for entry in &batch.entries {
        buffer.put_u64_le(entry.index);
        buffer.put_u64_le(entry.term);
        buffer.put_u8(match entry.kind {
            EntryKind::Normal => NORMAL,
            EntryKind::Membership => MEMBERSHIP,
        });
        // If the length overflows, the body is too long and is rejected before being written.
        buffer.put_u32_le(entry.data.len() as u32);
        buffer.extend_from_slice(&entry.data);
    }
}

/// The entries' data are slices of `body`.
pub(super) fn batch(mut body: Bytes) -> Result<Batch, Malformed> {
    if body.try_get_u8()? != BATCH {
        return Err(Malformed::Content(
            "a record that is not the expected batch",
        ));
    }
    let parts = body.try_get_u8()?;
    if parts & !(HAS_HARD_STATE | HAS_MEMBERSHIP | HAS_LAST_INCLUDED) != 0 {
        return Err(Malformed::Content("a batch with an unknown part"));
    }
    let mut batch = Batch::default();
    if parts & HAS_HARD_STATE != 0 {
        batch.hard_state = Some(hard_state(&mut body)?);
    }
    if parts & HAS_MEMBERSHIP != 0 {
        batch.membership = Some(membership(&mut body)?);
    }
    if parts & HAS_LAST_INCLUDED != 0 {
        batch.last_included = Some((body.try_get_u64_le()?, body.try_get_u64_le()?));
    }
    while !body.is_empty() {
        batch.entries.push(entry(&mut body)?);
    }
    Ok(batch)
}

fn entry(body: &mut Bytes) -> Result<LogEntry, Malformed> {
    let index = body.try_get_u64_le()?;
    let term = body.try_get_u64_le()?;
    let kind = match body.try_get_u8()? {
        NORMAL => EntryKind::Normal,
        MEMBERSHIP => EntryKind::Membership,
        _ => return Err(Malformed::Content("an entry of an unknown kind")),
    };
    let length = body.try_get_u32_le()? as usize;
    if length > body.len() {
        return Err(Malformed::Content("a truncated entry"));
    }
    Ok(LogEntry {
        index,
        term,
        kind,
        data: body.split_to(length),
    })
}

fn put_hard_state(buffer: &mut Vec<u8>, hard_state: &HardState) {
    buffer.put_u64_le(hard_state.term);
    buffer.put_u64_le(hard_state.vote);
    buffer.put_u64_le(hard_state.commit);
}

fn hard_state(body: &mut Bytes) -> Result<HardState, Malformed> {
    Ok(HardState {
        term: body.try_get_u64_le()?,
        vote: body.try_get_u64_le()?,
        commit: body.try_get_u64_le()?,
    })
}

fn put_membership(buffer: &mut Vec<u8>, membership: &Membership) {
    buffer.put_u8(u8::from(membership.admitted));
    buffer.put_u32_le(membership.incarnations.len() as u32);
    for (node, incarnation) in &membership.incarnations {
        buffer.put_u64_le(node.0);
        buffer.put_u64_le(*incarnation);
    }
    buffer.put_u32_le(membership.voters.len() as u32);
    for node in &membership.voters {
        buffer.put_u64_le(node.0);
    }
}

fn membership(body: &mut Bytes) -> Result<Membership, Malformed> {
    let mut membership = Membership {
        admitted: match body.try_get_u8()? {
            0 => false,
            1 => true,
            _ => return Err(Malformed::Content("an invalid admitted flag")),
        },
        ..Membership::default()
    };
    for _ in 0..body.try_get_u32_le()? {
        let node = NodeId(body.try_get_u64_le()?);
        membership.incarnations.insert(node, body.try_get_u64_le()?);
    }
    for _ in 0..body.try_get_u32_le()? {
        membership.voters.push(NodeId(body.try_get_u64_le()?));
    }
    Ok(membership)
}

fn finish(body: &Bytes) -> Result<(), Malformed> {
    if body.is_empty() {
        Ok(())
    } else {
        Err(Malformed::Content("trailing bytes after the record body"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full_batch() -> Batch {
        Batch {
            hard_state: Some(HardState {
                term: 3,
                vote: 2,
                commit: 9,
            }),
            membership: Some(Membership {
                admitted: true,
                incarnations: [(NodeId(1), 11), (NodeId(2), 22)].into(),
                voters: vec![NodeId(1), NodeId(2)],
            }),
            last_included: Some((9, 2)),
            entries: vec![
                LogEntry {
                    index: 10,
                    term: 3,
                    kind: EntryKind::Normal,
                    data: Bytes::from_static(b"data"),
                },
                LogEntry {
                    index: 11,
                    term: 3,
                    kind: EntryKind::Membership,
                    data: Bytes::new(),
                },
            ],
        }
    }

    fn state() -> LogState {
        LogState {
            identity: Identity {
                cluster: 5,
                node: NodeId(1),
                incarnation: 77,
            },
            hard_state: HardState::default(),
            membership: full_batch().membership.unwrap(),
            last_included: (4, 2),
            next: 10,
        }
    }

    fn encoded(put: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        let mut buffer = Vec::new();
        put(&mut buffer);
        buffer.into()
    }

    #[test]
    fn batches_and_headers_survive_encoding_and_decoding() {
        for original in [Batch::default(), full_batch()] {
            let bytes = encoded(|buffer| put_batch(buffer, &original));
            assert_eq!(batch(bytes), Ok(original));
        }
        let bytes = encoded(|buffer| put_header(buffer, &state(), Layout::default()));
        assert_eq!(header(bytes), Ok((state(), Layout::default())));
    }

    #[test]
    fn decoded_entries_share_the_memory_of_the_record() {
        let bytes = encoded(|buffer| put_batch(buffer, &full_batch()));
        let read = batch(bytes.clone()).unwrap();
        let inside = bytes.as_ptr_range();
        assert!(inside.contains(&read.entries[0].data.as_ptr()));
    }

    #[test]
    fn a_truncated_or_overlong_header_is_rejected() {
        let bytes = encoded(|buffer| put_header(buffer, &state(), Layout::default()));
        for length in 0..bytes.len() {
            header(bytes.slice(..length)).unwrap_err();
        }
        let longer = [&bytes[..], b"x"].concat();
        header(longer.into()).unwrap_err();
    }

    #[test]
    fn a_header_with_a_commit_index_beyond_the_log_is_rejected() {
        let mut state = state();
        state.hard_state.commit = state.next;
        header(encoded(|buffer| {
            put_header(buffer, &state, Layout::default())
        }))
        .unwrap_err();
    }

    #[test]
    fn decoding_a_corrupt_batch_never_panics() {
        let bytes = encoded(|buffer| put_batch(buffer, &full_batch()));
        for length in 0..bytes.len() {
            if let Ok(shorter) = batch(bytes.slice(..length)) {
                assert!(shorter.entries.len() < 2);
            }
        }
        for at in 0..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[at] = 0xff;
            drop(batch(damaged.into()));
        }
    }

    #[test]
    fn an_unsupported_format_version_is_reported() {
        let mut bytes = encoded(|buffer| put_header(buffer, &state(), Layout::default())).to_vec();
        bytes[1] = 9;
        assert_eq!(header(bytes.into()), Err(Malformed::Version(9)));
    }

    #[test]
    fn a_batch_that_does_not_continue_the_log_is_rejected() {
        let with = |change: fn(&mut Batch)| {
            let mut batch = full_batch();
            change(&mut batch);
            state().check(&batch)
        };
        assert_eq!(with(|_| ()), Ok(12));
        assert_eq!(with(|batch| batch.entries.clear()), Ok(10));
        with(|batch| batch.last_included = None).unwrap();
        with(|batch| batch.last_included = Some((8, 2))).unwrap_err();
        with(|batch| batch.last_included = Some((9, 0))).unwrap_err();
        with(|batch| batch.last_included = Some((10, 2))).unwrap_err();
        with(|batch| batch.last_included = Some((u64::MAX, 2))).unwrap_err();
        with(|batch| batch.entries[0].index = 12).unwrap_err();
        with(|batch| batch.entries[1].index = 12).unwrap_err();
        with(|batch| batch.entries[0].index = 0).unwrap_err();
        with(|batch| batch.entries[1].term = 0).unwrap_err();
        with(|batch| batch.hard_state.as_mut().unwrap().commit = 12).unwrap_err();
        assert_eq!(with(|batch| batch.entries[1].index = 10), Ok(11));
    }
}
