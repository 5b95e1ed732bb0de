//! A naive model of the groups' rates and pauses. It never forgets a group, has no timers, and refills
//! every bucket whenever time passes.

use std::collections::BTreeMap;

use conclave_proto::internal::GroupRate;

/// Parts of a token. Every interval in the tests divides it, so refills are exact.
const TOKEN: u64 = 1_000;

/// One token in each interval.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rate {
    pub(super) interval_ms: u64,
    pub(super) burst: u32,
}

pub(super) fn as_group_rate(rate: Option<Rate>) -> GroupRate {
    GroupRate {
        rate_max: Some(rate.is_some().into()),
        rate_period_ms: rate.map(|rate| rate.interval_ms),
        burst_max: rate.map(|rate| rate.burst),
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Group {
    pub(super) pause_left_ms: u64,
    pub(super) own_rate: Option<Rate>,
    pub(super) own_concurrency: u32,
    /// The parts of tokens that its bucket lacks.
    spent: u64,
}

impl Group {
    pub(super) fn is_paused(&self) -> bool {
        self.pause_left_ms > 0
    }

    pub(super) fn is_configured(&self) -> bool {
        self.is_paused() || self.own_rate.is_some() || self.own_concurrency != 0
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Groups {
    pub(super) rate: Option<Rate>,
    by_name: BTreeMap<String, Group>,
}

impl Groups {
    pub(super) fn get(&self, name: &str) -> Group {
        self.by_name.get(name).copied().unwrap_or_default()
    }

    pub(super) fn get_mut(&mut self, name: &str) -> &mut Group {
        self.by_name.entry(name.to_owned()).or_default()
    }

    pub(super) fn has_token(&self, name: &str) -> bool {
        let group = self.get(name);
        let rate = group.own_rate.or(self.rate);
        rate.is_none_or(|rate| group.spent + TOKEN <= u64::from(rate.burst) * TOKEN)
    }

    pub(super) fn spend(&mut self, name: &str) {
        if !name.is_empty() && self.get(name).own_rate.or(self.rate).is_some() {
            self.get_mut(name).spent += TOKEN;
        }
    }

    /// A timer never fires early, so a pause lasts one more millisecond.
    pub(super) fn pause(&mut self, name: &str, ms: u64) {
        let group = self.get_mut(name);
        group.pause_left_ms = group.pause_left_ms.max(ms.saturating_add(1));
    }

    pub(super) fn pass(&mut self, ms: u64) {
        for group in self.by_name.values_mut() {
            group.pause_left_ms = group.pause_left_ms.saturating_sub(ms);
            group.spent = group.own_rate.or(self.rate).map_or(0, |rate| {
                let spent = group.spent.min(u64::from(rate.burst) * TOKEN);
                spent.saturating_sub(ms * TOKEN / rate.interval_ms)
            });
        }
    }

    /// How many groups have something to remember.
    pub(super) fn records(&self) -> usize {
        let groups = self.by_name.values();
        groups
            .filter(|it| it.is_configured() || it.spent > 0)
            .count()
    }
}
