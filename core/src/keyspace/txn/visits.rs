//! Limits the total number of records that a transaction's ranges visit.

use conclave_proto::internal::{Compare, Txn, operation::Operation as Kind};

use super::TxnError;
use crate::limits;

/// The remaining budget. All members must reach the same result even if they do not read the
/// ranges, so each counts the records that exist before the transaction.
pub(super) struct Visits {
    pub(super) left: usize,
}

impl Visits {
    pub(super) fn new() -> Self {
        Self {
            left: limits::TXN_VISITS_MAX,
        }
    }

    pub(super) fn one(&mut self) -> Result<(), TxnError> {
        let left = self.left.checked_sub(1);
        self.left = left.ok_or(TxnError::TooManyOperations)?;
        Ok(())
    }
}

/// The number of range compares and operations in a transaction, including nested ones.
pub(super) fn wide_parts(txn: &Txn) -> usize {
    let compares = txn.compares.iter().filter(|compare| is_wide(compare));
    let operations = txn.success.iter().chain(&txn.failure);
    let of_operations = operations.map(|operation| match &operation.operation {
        Some(Kind::Range(range)) => usize::from(!range.end.is_empty()),
        Some(Kind::DeleteRange(delete)) => usize::from(!delete.end.is_empty()),
        Some(Kind::Txn(txn)) => wide_parts(txn),
        Some(Kind::Put(_)) | None => 0,
    });
    compares.count() + of_operations.sum::<usize>()
}

pub(super) fn is_wide(compare: &Compare) -> bool {
    !compare.end.is_empty()
}
