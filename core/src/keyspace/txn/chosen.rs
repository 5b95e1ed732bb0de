//! Selects a transaction's branches and checks their preconditions, so that none fails halfway.

use bytes::Bytes;
use conclave_proto::internal::{Put, Range, Txn, operation::Operation as Kind};

use super::{
    TxnError,
    compares::all_hold,
    visits::{Visits, wide_parts},
};
use crate::{
    ids::SessionId,
    keyspace::{KeyRange, Keyspace, RevisionError},
    session::Sessions,
};

/// The branch taken by each transaction, including nested ones, in execution order.
pub(super) fn branches(
    keyspace: &Keyspace,
    sessions: &Sessions,
    txn: &Txn,
) -> Result<Vec<bool>, TxnError> {
    let mut chosen = Chosen {
        keyspace,
        sessions,
        visits: Visits::new(),
        is_alone: wide_parts(txn) <= 1,
        branches: Vec::new(),
        ranges: Vec::new(),
        spans: Vec::new(),
    };
    chosen.choose(txn)?;
    chosen.checked()
}

/// The operations of a transaction that will run.
struct Chosen<'a> {
    keyspace: &'a Keyspace,
    sessions: &'a Sessions,
    visits: Visits,
    /// Whether at most one operation or compare has a range. Such an operation has no limit.
    is_alone: bool,
    /// The branch taken by each transaction, in execution order.
    branches: Vec<bool>,
    ranges: Vec<&'a Range>,
    /// The ranges that the operations scan.
    spans: Vec<KeyRange>,
}

impl<'a> Chosen<'a> {
    /// Collects the operations that run and checks puts. As in etcd, range errors come later.
    fn choose(&mut self, txn: &'a Txn) -> Result<(), TxnError> {
        let succeeded = all_hold(self.keyspace, &txn.compares, &mut self.visits)?;
        self.branches.push(succeeded);
        let branch = if succeeded {
            &txn.success
        } else {
            &txn.failure
        };
        for operation in branch {
            match operation.operation.as_ref() {
                Some(Kind::Put(put)) => {
                    // As in etcd, the checks run in the opposite order to a standalone put.
                    check_kept(self.keyspace, put)?;
                    check_session(self.sessions, put)?;
                }
                Some(Kind::Range(range)) => {
                    self.ranges.push(range);
                    self.will_walk(&range.key, &range.end);
                }
                Some(Kind::Txn(txn)) => self.choose(txn)?,
                Some(Kind::DeleteRange(delete)) => self.will_walk(&delete.key, &delete.end),
                None => {}
            }
        }
        Ok(())
    }

    fn will_walk(&mut self, key: &Bytes, end: &Bytes) {
        if !end.is_empty() {
            self.spans.push(KeyRange::new(key.clone(), end.clone()));
        }
    }

    /// The branches, if the ranges can be read in this state.
    fn checked(mut self) -> Result<Vec<bool>, TxnError> {
        for range in &self.ranges {
            check_state_for_range(self.keyspace, range)?;
        }
        // Counting is needed only if the ranges could exceed the limit.
        let at_most = self.spans.len().saturating_mul(self.keyspace.len());
        if !self.is_alone && at_most > self.visits.left {
            for span in &self.spans {
                for _ in self.keyspace.range(span, None) {
                    self.visits.one()?;
                }
            }
        }
        Ok(self.branches)
    }
}

pub(super) fn check_session(sessions: &Sessions, put: &Put) -> Result<(), TxnError> {
    let session = SessionId(put.lease);
    if put.lease != 0 && sessions.get(session).is_none() {
        return Err(TxnError::SessionNotAlive(session));
    }
    Ok(())
}

/// Checks that the key exists if the put retains its value or session.
pub(super) fn check_kept(keyspace: &Keyspace, put: &Put) -> Result<(), TxnError> {
    if (put.ignore_value || put.ignore_lease) && keyspace.get(&put.key).is_none() {
        return Err(TxnError::KeyNotFound);
    }
    Ok(())
}

/// Checks that a range of a transaction can be read at its revision.
fn check_state_for_range(keyspace: &Keyspace, range: &Range) -> Result<(), TxnError> {
    match u64::try_from(range.revision) {
        Ok(0) => Ok(()),
        Ok(revision) => Ok(keyspace.check_readable(revision)?),
        Err(_) if keyspace.compacted() == 0 => Ok(()),
        Err(_) => Err(TxnError::Revision(RevisionError::Compacted {
            asked: 0,
            compacted: keyspace.compacted(),
        })),
    }
}
