//! State-independent validation of operations and transactions, which can run before proposing.

use std::collections::BTreeSet;

use bytes::Bytes;
use conclave_proto::internal::{
    DeleteRange, Operation, Put, Range, Txn, operation::Operation as Kind,
};

use super::TxnError;
use crate::{
    keyspace::{KeyRange, RESERVED_PREFIX, Selection},
    limits,
};

/// Validates a transaction's keys, sort orders and operation count. Each list may have
/// `operations_max` operations; a nested transaction gets the remainder. As in etcd, both branches
/// count, and a branch's result must not depend on the order of its writes.
pub fn check(txn: &Txn, operations_max: usize) -> Result<(), TxnError> {
    let mut total = 0;
    check_operations(txn, operations_max, 1, &mut total)?;
    check_writes(&txn.success)?;
    check_writes(&txn.failure)?;
    Ok(())
}

/// Validates a put.
pub fn check_put(put: &Put) -> Result<(), TxnError> {
    non_empty(&put.key)?;
    if put.ignore_value && !put.value.is_empty() {
        return Err(TxnError::ValueGiven);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(TxnError::SessionGiven);
    }
    not_reserved(&put.key)
}

/// Validates a delete. A range delete skips internal keys; deleting a single one is rejected.
pub fn check_delete(delete: &DeleteRange) -> Result<(), TxnError> {
    non_empty(&delete.key)?;
    if delete.end.is_empty() {
        return not_reserved(&delete.key);
    }
    Ok(())
}

/// Validates a range request.
pub fn check_range(range: &Range) -> Result<(), TxnError> {
    non_empty(&range.key)?;
    match Selection::new(range) {
        Some(_) => Ok(()),
        None => Err(TxnError::UnknownOrder),
    }
}

fn check_operations(
    txn: &Txn,
    operations_max: usize,
    depth: usize,
    total: &mut usize,
) -> Result<(), TxnError> {
    let branches = [&txn.success, &txn.failure];
    let longest = branches.iter().map(|branch| branch.len()).max();
    let longest = longest.unwrap_or(0).max(txn.compares.len());
    *total += txn.compares.len() + txn.success.len() + txn.failure.len();
    if longest > operations_max
        || depth > limits::TXN_DEPTH_MAX
        || *total > limits::TXN_OPERATIONS_MAX
    {
        return Err(TxnError::TooManyOperations);
    }
    for compare in &txn.compares {
        non_empty(&compare.key)?;
    }
    for operation in branches.into_iter().flatten() {
        match operation.operation.as_ref() {
            Some(Kind::Range(range)) => check_range(range)?,
            Some(Kind::Put(put)) => check_put(put)?,
            Some(Kind::DeleteRange(delete)) => check_delete(delete)?,
            Some(Kind::Txn(txn)) => {
                check_operations(txn, operations_max - longest, depth + 1, total)?;
            }
            None => return Err(TxnError::UnknownOperation),
        }
    }
    Ok(())
}

/// The `end` that means all keys from `key` on.
const FROM_KEY: &[u8] = &[0];

/// The keys that a list of operations puts and the ranges it deletes.
type Written<'a> = (BTreeSet<&'a [u8]>, Vec<KeyRange>);

/// Rejects two puts of one key, and a put of a deleted key. The two branches of a nested
/// transaction do not conflict. As in etcd, two more cases are allowed and run in order: a put in a
/// nested transaction with a delete in a later one, and any put with an unbounded delete.
fn check_writes(operations: &[Operation]) -> Result<Written<'_>, TxnError> {
    let mut puts = BTreeSet::new();
    let mut deletes = Vec::new();
    for operation in operations {
        if let Some(Kind::DeleteRange(delete)) = &operation.operation
            && delete.end != *FROM_KEY
        {
            deletes.push(KeyRange::new(delete.key.clone(), delete.end.clone()));
        }
    }
    for operation in operations {
        let Some(Kind::Txn(txn)) = &operation.operation else {
            continue;
        };
        let (then_puts, then_deletes) = check_writes(&txn.success)?;
        let (else_puts, else_deletes) = check_writes(&txn.failure)?;
        for of_branch in [&then_puts, &else_puts] {
            if !puts.is_disjoint(of_branch) || deletes.iter().any(|range| has_any(of_branch, range))
            {
                return Err(TxnError::DuplicateKey);
            }
        }
        puts.extend(then_puts);
        puts.extend(else_puts);
        deletes.extend(then_deletes);
        deletes.extend(else_deletes);
    }
    for operation in operations {
        if let Some(Kind::Put(put)) = &operation.operation
            && !puts.insert(&put.key[..])
        {
            return Err(TxnError::DuplicateKey);
        }
    }
    if deletes.iter().any(|range| own_puts(operations, range)) {
        return Err(TxnError::DuplicateKey);
    }
    Ok((puts, deletes))
}

fn has_any(puts: &BTreeSet<&[u8]>, range: &KeyRange) -> bool {
    puts.range::<[u8], _>(range.bounds()).next().is_some()
}

fn own_puts(operations: &[Operation], range: &KeyRange) -> bool {
    operations.iter().any(|operation| {
        matches!(&operation.operation, Some(Kind::Put(put)) if range.contains(&put.key))
    })
}

fn non_empty(key: &Bytes) -> Result<(), TxnError> {
    if key.is_empty() {
        Err(TxnError::EmptyKey)
    } else {
        Ok(())
    }
}

fn not_reserved(key: &[u8]) -> Result<(), TxnError> {
    if key.starts_with(RESERVED_PREFIX) {
        Err(TxnError::Reserved)
    } else {
        Ok(())
    }
}
