//! Checks that every client is served again after faults.
//!
//! During faults, only safety is guaranteed. Once they stop, every live client must complete its
//! current operation and then a new one within a deadline ([`RECOVERY_US`] in the simulator). At
//! the end, after clients stop starting operations, no request is pending, no lock is held or
//! awaited, and all nodes have applied what any had applied a moment earlier.

use std::collections::BTreeMap;

use super::{Verdict, broken};

const NAME: &str = "liveness";

/// The recovery deadline after the last fault. It covers a few election timeouts, the longest
/// client backoff, the longest TTL in use, and the longest queue.
pub(crate) const RECOVERY_US: u64 = 10_000_000;

/// The time from when clients stop starting operations to the end of the run.
pub(crate) const DRAIN_US: u64 = 5_000_000;

#[derive(Debug, Default)]
pub(crate) struct Liveness {
    healed_us: Option<u64>,
    /// The start time of each client's current operation.
    began: BTreeMap<usize, u64>,
    /// Clients that completed an operation started after the faults stopped.
    served: BTreeMap<usize, u64>,
}

impl Liveness {
    /// All faults have stopped.
    pub(crate) fn healed(&mut self, at_us: u64) {
        self.healed_us = Some(at_us);
    }

    pub(crate) fn begins(&mut self, client: usize, at_us: u64) {
        self.began.insert(client, at_us);
    }

    pub(crate) fn completes(&mut self, client: usize, at_us: u64) {
        let began = self.began.remove(&client);
        if self
            .healed_us
            .is_some_and(|healed| began.is_some_and(|began| began >= healed))
        {
            self.served.entry(client).or_insert(at_us);
        }
    }

    /// A client is gone and need not be served.
    pub(crate) fn gone(&mut self, client: usize) {
        self.began.remove(&client);
    }

    /// Checks that every live client was served.
    pub(crate) fn recovered(
        &self,
        clients: impl IntoIterator<Item = usize>,
        within_us: u64,
    ) -> Verdict {
        for client in clients {
            if !self.served.contains_key(&client) {
                return broken(
                    NAME,
                    format!("client {client} was not served within {within_us} us after faults"),
                );
            }
        }
        Ok(())
    }

    /// Checks the end of the run: no contender is left, and each node has applied `upto`. Some node
    /// had applied that a moment earlier; newer entries may still be in flight.
    pub(crate) fn drained(
        &self,
        contenders: &[String],
        applied: &[Option<u64>],
        upto: u64,
    ) -> Verdict {
        if let Some((client, since)) = self.began.first_key_value() {
            return broken(
                NAME,
                format!("client {client} has been waiting for a response since {since} us"),
            );
        }
        let has_caught_up = |index: &Option<u64>| index.is_some_and(|index| index >= upto);
        if !applied.iter().all(has_caught_up) {
            let what = format!("nodes have not caught up to {upto}: {applied:?}");
            return broken(NAME, what);
        }
        match contenders.first() {
            Some(contender) => broken(
                NAME,
                format!(
                    "{} contenders are left over, such as {contender}",
                    contenders.len()
                ),
            ),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_client_that_is_not_served_after_recovery() {
        let mut checker = Liveness::default();
        checker.begins(1, 50);
        checker.healed(100);
        checker.completes(1, 120);
        assert_eq!(checker.recovered([1], 20).unwrap_err().checker, "liveness");
        checker.begins(1, 130);
        checker.completes(1, 140);
        checker.recovered([1], 20).unwrap();
        assert!(checker.recovered([1, 2], 20).is_err());
    }

    #[test]
    fn finds_leftover_contenders_pending_calls_and_lagging_nodes() {
        let mut checker = Liveness::default();
        checker.drained(&[], &[Some(7), Some(7)], 7).unwrap();
        assert!(checker.drained(&["a/1".into()], &[Some(7)], 7).is_err());
        assert!(checker.drained(&[], &[Some(7), Some(6)], 7).is_err());
        assert!(checker.drained(&[], &[Some(7), None], 7).is_err());
        checker.begins(3, 1);
        assert!(checker.drained(&[], &[Some(7)], 7).is_err());
        checker.gone(3);
        checker.drained(&[], &[Some(7)], 7).unwrap();
    }

    #[test]
    fn accepts_entries_that_are_still_in_flight_at_the_end() {
        let checker = Liveness::default();
        checker.drained(&[], &[Some(8), Some(7)], 7).unwrap();
        assert!(checker.drained(&[], &[Some(8), Some(6)], 7).is_err());
    }
}
