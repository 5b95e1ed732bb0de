//! Estimates how many keys a request's ranges will scan, for scheduling.

use bytes::Bytes;
use conclave_proto::internal::{
    Compare, GuardedWrite, Txn, command::Body, guarded_write::Write, operation::Operation as Kind,
};

use super::{KeyRange, Keyspace};
use crate::limits;

/// The estimate for a command, including all transaction branches. Stops counting just above the
/// per-entry limit, to stay cheap.
pub(crate) fn of_command(keyspace: &Keyspace, body: &Body) -> usize {
    up_to(keyspace, body, limits::ENTRY_KEYS_MAX + 1)
}

/// Like [`of_command`], but stops counting at `max`.
pub(crate) fn up_to(keyspace: &Keyspace, body: &Body, max: usize) -> usize {
    let mut walk = Walk {
        keyspace,
        left: max,
    };
    match body {
        Body::Txn(txn) => walk.txn(txn),
        Body::DeleteRange(delete) => walk.range(&delete.key, &delete.end),
        Body::GuardedWrite(GuardedWrite { write, .. }) => match write {
            Some(Write::Txn(txn)) => walk.txn(txn),
            Some(Write::DeleteRange(delete)) => walk.range(&delete.key, &delete.end),
            Some(Write::Put(_)) | None => {}
        },
        _ => {}
    }
    max - walk.left
}

struct Walk<'a> {
    keyspace: &'a Keyspace,
    left: usize,
}

impl Walk<'_> {
    fn txn(&mut self, txn: &Txn) {
        for compare in &txn.compares {
            self.range(&compare.key, &compare.end);
        }
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.operation {
                Some(Kind::Range(range)) => self.range(&range.key, &range.end),
                Some(Kind::DeleteRange(delete)) => self.range(&delete.key, &delete.end),
                Some(Kind::Txn(txn)) => self.txn(txn),
                Some(Kind::Put(_)) | None => {}
            }
        }
    }

    fn range(&mut self, key: &Bytes, end: &Bytes) {
        if !end.is_empty() && self.left > 0 {
            let range = KeyRange::new(key.clone(), end.clone());
            self.left -= self.keyspace.range(&range, None).take(self.left).count();
        }
    }
}

/// The estimate for a request's compares. A single-key compare counts as one.
pub(crate) fn of_compares(keyspace: &Keyspace, compares: &[Compare]) -> usize {
    let wide = compares.iter().filter(|compare| !compare.end.is_empty());
    let wide = wide.count();
    let visits = wide.saturating_mul(keyspace.len());
    compares.len() - wide + visits.min(limits::TXN_VISITS_MAX)
}

#[cfg(test)]
mod tests {
    use conclave_proto::internal::{DeleteRange, Operation, Put, Range};

    use super::*;

    const KEYS: usize = 50;

    fn keyspace() -> Keyspace {
        let mut keyspace = Keyspace::new();
        let mut overlay = keyspace.overlay();
        for number in 0..KEYS {
            overlay.put(format!("k{number}").into(), Bytes::new(), None);
        }
        let writes = overlay.into_writes();
        keyspace.keep(writes);
        keyspace
    }

    fn compare(end: &'static str) -> Compare {
        Compare {
            key: "k1".into(),
            end: end.into(),
            ..Compare::default()
        }
    }

    fn delete(end: &'static str) -> DeleteRange {
        DeleteRange {
            key: "k1".into(),
            end: end.into(),
            previous: false,
        }
    }

    fn inside(kind: Kind) -> Operation {
        Operation {
            operation: Some(kind),
        }
    }

    #[test]
    fn the_cost_of_a_command_counts_the_keys_in_its_ranges() {
        let keyspace = keyspace();
        let of = |body| of_command(&keyspace, &body);
        assert_eq!(of(Body::DeleteRange(delete(""))), 0);
        // k1, and k10 to k19.
        assert_eq!(of(Body::DeleteRange(delete("k2"))), 11);
        let range = Range {
            key: "k1".into(),
            end: "k2".into(),
            ..Range::default()
        };
        let nested = Txn {
            compares: vec![compare("k2")],
            failure: vec![inside(Kind::Range(range))],
            ..Txn::default()
        };
        let txn = Txn {
            compares: vec![compare("k2"), compare("")],
            success: vec![inside(Kind::Put(Put::default()))],
            failure: vec![inside(Kind::Txn(nested))],
        };
        assert_eq!(of(Body::Txn(txn)), 33);
        assert_eq!(of(Body::Txn(Txn::default())), 0);
        let many = vec![compare("k2"); limits::ENTRY_KEYS_MAX];
        let txn = Txn {
            compares: many,
            ..Txn::default()
        };
        assert_eq!(of(Body::Txn(txn)), limits::ENTRY_KEYS_MAX + 1);
    }

    #[test]
    fn the_cost_of_compares_is_capped_at_the_limit() {
        let keyspace = keyspace();
        let of = |wide, narrow| {
            let compares = [vec![compare("k2"); wide], vec![compare(""); narrow]];
            of_compares(&keyspace, &compares.concat())
        };
        assert_eq!(of(0, 3), 3);
        assert_eq!(of(2, 3), 2 * KEYS + 3);
        let many = limits::TXN_VISITS_MAX / KEYS + 1;
        assert_eq!(of(many, 0), limits::TXN_VISITS_MAX);
    }
}
