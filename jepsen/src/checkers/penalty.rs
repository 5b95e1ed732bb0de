//! Checks the limits on what failures cost the instances of a fleet in which no operator interferes.
//!
//! - Every penalty follows two failures since the last orderly stop, so one outage causes none.
//! - No grant takes an instance above twice its share, or passes over a healthy one below that.
//! - At rest, no instance has two slots more than the one that would get the next. So the shares are
//!   even once the last penalty has ended.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Verdict, broken};

const EARLY: &str = "early_bench";
const LIMIT: &str = "twice_the_share";
const PASSED_OVER: &str = "healthy_first";
const UNEVEN: &str = "instance_shares";

/// The members of slots that have one value.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Instance {
    /// The slots that they have not been asked to give up.
    pub(crate) kept: BTreeSet<u32>,
    /// In log time; 0 if it is healthy.
    pub(crate) penalty_until_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Penalties {
    pub(crate) count: usize,
    /// By value.
    pub(crate) instances: BTreeMap<Bytes, Instance>,
    /// By value, also that of a candidate.
    pub(crate) failures: BTreeMap<Bytes, u32>,
}

impl Penalties {
    pub(crate) fn penalized(&self, value: &Bytes) -> Verdict {
        match self.failures.get(value) {
            Some(2..) => Ok(()),
            failures => broken(
                EARLY,
                format!("{value:?} is benched after {failures:?} failures"),
            ),
        }
    }

    pub(crate) fn granted(&mut self, value: &Bytes, index: u32, now_ms: u64) -> Verdict {
        let (limit, has_healthy_room) = (self.limit(), self.fewest_healthy().is_some());
        let instance = self.instances.entry(value.clone()).or_default();
        instance.kept.insert(index);
        let checker = if instance.kept.len() > limit {
            LIMIT
        } else if instance.penalty_until_ms > now_ms && has_healthy_room {
            PASSED_OVER
        } else {
            return Ok(());
        };
        broken(checker, format!("{value:?} got slot {index}: {self:?}"))
    }

    /// The slot was asked to step down, or has resigned. Returns whether this instance kept it so far.
    pub(crate) fn let_go(&mut self, value: &Bytes, index: u32) -> bool {
        self.instances
            .get_mut(value)
            .is_some_and(|it| it.kept.remove(&index))
    }

    /// No slot is moving, and the cluster has had its chance to move one.
    pub(crate) fn at_rest(&self) -> Verdict {
        let sizes = self.instances.values().map(|it| it.kept.len());
        let (healthy, fewest) = (self.fewest_healthy(), sizes.clone().min().unwrap_or(0));
        let has_too_many = |it: &Instance| {
            let is_entitled = it.penalty_until_ms == 0 && it.kept.len() <= self.limit();
            let receiver = healthy.or_else(|| (!is_entitled).then_some(fewest));
            receiver.is_some_and(|receiver| it.kept.len() >= receiver + 2)
        };
        if sizes.sum::<usize>() != self.count || self.instances.values().any(has_too_many) {
            broken(UNEVEN, format!("the shares stay uneven: {self:?}"))
        } else {
            Ok(())
        }
    }

    fn limit(&self) -> usize {
        2 * self.count.div_ceil(self.instances.len().max(1))
    }

    /// The fewest slots that a healthy instance has, if that is below the limit.
    fn fewest_healthy(&self) -> Option<usize> {
        let healthy = self
            .instances
            .values()
            .filter(|it| it.penalty_until_ms == 0);
        healthy
            .map(|it| it.kept.len())
            .min()
            .filter(|it| *it < self.limit())
    }
}
