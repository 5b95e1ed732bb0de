//! Checks that nodes at the same applied index have the same state, and that an incrementally
//! maintained index equals one rebuilt from the keys.

use std::{collections::BTreeMap, fmt};

use super::{Verdict, broken};

const NAME: &str = "equal_state";

/// The number of digests retained for lagging nodes.
const REMEMBERED: usize = 200_000;

#[derive(Debug, Default)]
pub(crate) struct EqualState {
    /// By applied index: the first node to reach it, and the digest of its state.
    digests: BTreeMap<u64, (usize, u64)>,
}

impl EqualState {
    /// Records a node's state digest after it applied `index`.
    pub(crate) fn applied(&mut self, node: usize, index: u64, digest: u64) -> Verdict {
        let (first, expected) = *self.digests.entry(index).or_insert((node, digest));
        if self.digests.len() > REMEMBERED {
            self.digests.pop_first();
        }
        if digest == expected {
            return Ok(());
        }
        broken(
            NAME,
            format!("nodes {first} and {node} differ at index {index}"),
        )
    }
}

/// Checks that two values are equal, such as an index and its rebuilt copy.
pub(crate) fn same<T: PartialEq + fmt::Debug>(what: &str, left: &T, right: &T) -> Verdict {
    if left == right {
        return Ok(());
    }
    broken(NAME, format!("{what} differ: {left:?} and {right:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_nodes_with_different_states() {
        let mut checker = EqualState::default();
        checker.applied(0, 5, 0xA).unwrap();
        checker.applied(1, 6, 0xB).unwrap();
        checker.applied(1, 5, 0xA).unwrap();
        assert_eq!(
            checker.applied(2, 6, 0xC).unwrap_err().checker,
            "equal_state"
        );
    }

    #[test]
    fn finds_an_index_that_does_not_match_the_keys() {
        same("indexes", &vec![1, 2], &vec![1, 2]).unwrap();
        assert!(same("indexes", &vec![1, 2], &vec![1]).is_err());
    }
}
