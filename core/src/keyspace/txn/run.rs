//! Runs a transaction's already validated operations on the overlay.

use conclave_proto::internal::{DeleteRange, Put, Range, Txn, operation::Operation as Kind};

use super::{OperationReply, TxnReply};
use crate::{
    ids::SessionId,
    keyspace::{DeletedRange, Found, KeyRange, Overlay, Piece, RESERVED_PREFIX, Record, Selection},
    planted,
};

/// Runs the branches that [`branches`](super::chosen::branches) chose.
pub(super) fn run_txn(
    overlay: &mut Overlay<'_>,
    txn: Txn,
    branches: Vec<bool>,
    needs_results: bool,
) -> TxnReply {
    let mut run = Run {
        overlay,
        needs_results,
        chosen: branches.into_iter(),
    };
    run.txn(txn)
}

/// A running transaction.
struct Run<'a, 'b> {
    overlay: &'a mut Overlay<'b>,
    needs_results: bool,
    /// The branches of the transactions that have yet to run.
    chosen: std::vec::IntoIter<bool>,
}

impl Run<'_, '_> {
    fn txn(&mut self, txn: Txn) -> TxnReply {
        let succeeded = self.chosen.next().expect("every branch was chosen");
        #[cfg(feature = "plants")]
        let succeeded = planted!(
            CompareAfterOwnWrites,
            self.compare_late(&txn, succeeded),
            succeeded
        );
        let branch = if succeeded { txn.success } else { txn.failure };
        let operations = branch
            .into_iter()
            .filter_map(|operation| operation.operation);
        let results = operations.map(|operation| self.operation(operation));
        let results = results.collect();
        TxnReply { succeeded, results }
    }

    /// Planted bug: compares see earlier writes. Skips transactions with nested ones, where this
    /// could select unchecked branches.
    #[cfg(feature = "plants")]
    fn compare_late(&self, txn: &Txn, succeeded: bool) -> bool {
        use conclave_proto::internal::compare::Result as Relation;
        let mut all = txn.success.iter().chain(&txn.failure);
        let mut compares = txn.compares.iter();
        if all.any(|one| matches!(one.operation, Some(Kind::Txn(_))))
            || compares.any(|compare| !compare.end.is_empty())
        {
            return succeeded;
        }
        txn.compares.iter().all(|compare| {
            let relation = Relation::try_from(compare.result).unwrap_or(Relation::Equal);
            super::compares::holds_for(self.overlay.get(&compare.key), relation, compare)
        })
    }

    fn operation(&mut self, operation: Kind) -> OperationReply {
        match operation {
            Kind::Put(put) => OperationReply::Put(run_put(self.overlay, put)),
            Kind::DeleteRange(delete) => run_delete(self.overlay, delete, self.needs_results),
            Kind::Range(range) if self.needs_results => OperationReply::Range(self.range(range)),
            Kind::Range(_) => OperationReply::Range(Found::default()),
            Kind::Txn(txn) => OperationReply::Txn(self.txn(txn)),
        }
    }

    fn range(&self, range: Range) -> Found {
        let mut selection = Selection::new(&range).expect("the sort order was validated");
        let filter = selection.filter();
        let limit = selection.wanted();
        let keys = KeyRange::new(range.key, range.end);
        let mut piece = Piece::default();
        let mut add = |record: &Record| piece.add(record, &filter, limit);
        match u64::try_from(range.revision) {
            Ok(0) | Err(_) => self.overlay.range(&keys).for_each(&mut add),
            Ok(at) => self
                .overlay
                .base()
                .range(&keys, Some(at))
                .for_each(&mut add),
        }
        selection.add(piece);
        selection.finish()
    }
}

pub(super) fn run_put(overlay: &mut Overlay<'_>, put: Put) -> Option<Record> {
    let needs_before = put.ignore_lease || put.ignore_value || put.previous;
    let before = needs_before.then(|| overlay.get(&put.key)).flatten();
    let lease = match before {
        Some(before) if put.ignore_lease => before.lease,
        _ => (put.lease != 0).then_some(SessionId(put.lease)),
    };
    let value = match before {
        Some(before) if put.ignore_value => before.value.clone(),
        _ => put.value,
    };
    let previous = put.previous.then(|| before.cloned()).flatten();
    overlay.put(put.key, value, lease);
    previous
}

pub(super) fn run_delete(
    overlay: &mut Overlay<'_>,
    delete: DeleteRange,
    needs_results: bool,
) -> OperationReply {
    let is_of_clients = |record: &&Record| !record.key.starts_with(RESERVED_PREFIX);
    let deleted: Vec<Record> = if delete.end.is_empty() {
        let there = overlay.get(&delete.key);
        there.filter(is_of_clients).cloned().into_iter().collect()
    } else {
        let range = KeyRange::new(delete.key.clone(), delete.end.clone());
        let there = overlay.range(&range);
        there.filter(is_of_clients).cloned().collect()
    };
    let deleted = if planted!(DeleteRangeMissesLast) && deleted.len() > 1 {
        deleted[..deleted.len() - 1].to_vec()
    } else {
        deleted
    };
    let reply = OperationReply::DeleteRange {
        deleted: deleted.len() as u64,
        previous: if delete.previous && needs_results {
            deleted.clone()
        } else {
            Vec::new()
        },
    };
    let DeleteRange { key, end, .. } = delete;
    let count = deleted.len();
    if count > 0 {
        let range = DeletedRange { key, end, count };
        overlay.deleted_ranges.push(range);
    }
    overlay.delete_found(deleted);
    reply
}
