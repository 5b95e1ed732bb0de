//! Checks leaders and owners of slots that hear no events, beside instances in a crash loop.
//!
//! - A client distrusts a grant within one TTL of its loss.
//! - One that was forced out does so before its successor starts. That assumes a prompt commit, so
//!   it is checked while the cluster has no faults.
//! - Healthy instances get the leadership, and all slots, within [`HEALTHY_WITHIN_US`]. A sick one
//!   gets another chance after each penalty, so that must happen again and again.

use std::collections::BTreeMap;

use super::{Verdict, broken};

const DISTRUST: &str = "distrust";
const OVERLAP: &str = "overlap";
const HEALTHY: &str = "healthy_owners";

pub(crate) const TTL_MS: u64 = 1_500;
/// A TTL for the crashed process to expire, and another for the healthy ones to hear of it. Joins
/// may be gathered before that, and a penalty may have just ended.
const HEALTHY_WITHIN_US: u64 = 4 * TTL_MS * 1_000;

/// What a client works on.
#[derive(Debug)]
pub(crate) struct Trust {
    /// The elections, by token.
    pub(crate) grants: BTreeMap<u64, String>,
    pub(crate) until_us: u64,
    pub(crate) is_healthy: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Owners {
    /// By token: when the loss was first applied, and whether a lock-delay followed it.
    losses: BTreeMap<u64, (u64, bool)>,
    clients: BTreeMap<usize, Trust>,
    /// By name: when healthy instances last served all of it.
    served_us: BTreeMap<&'static str, u64>,
}

impl Owners {
    pub(crate) fn lost(&mut self, token: u64, at_us: u64, has_delay: bool) {
        self.losses.entry(token).or_insert((at_us, has_delay));
    }

    /// A client has counted a renewal. The cluster has had no faults since `calm_us`.
    pub(crate) fn trusts(
        &mut self,
        client: usize,
        trust: Trust,
        now_us: u64,
        calm_us: u64,
    ) -> Verdict {
        self.gone(client);
        for (token, name) in &trust.grants {
            let loss = self.losses.get(token);
            if let Some((at_us, _)) = loss.filter(|it| it.0 + TTL_MS * 1_000 < trust.until_us) {
                return broken(
                    DISTRUST,
                    format!("{token} was lost at {at_us} us: {trust:?}"),
                );
            }
            let is_waited_for = |token| {
                self.losses
                    .get(token)
                    .is_some_and(|it| it.1 && it.0 >= calm_us)
            };
            let mut others = self.working(now_us).flat_map(|it| &it.grants);
            if let Some((former, _)) = others.find(|it| it.1 == name && is_waited_for(it.0)) {
                return broken(
                    OVERLAP,
                    format!("{name}: {token} began while {former} was trusted"),
                );
            }
        }
        self.clients.insert(client, trust);
        Ok(())
    }

    /// A client has stopped all its work.
    pub(crate) fn gone(&mut self, client: usize) {
        self.clients.remove(&client);
    }

    /// Samples who serves the `count` elections under a name. The first sample starts the clock.
    pub(crate) fn sample(&mut self, name: &'static str, count: usize, now_us: u64) -> Verdict {
        let healthy = self.working(now_us).filter(|it| it.is_healthy);
        let grants = healthy.flat_map(|it| it.grants.values());
        let served = grants.filter(|it| it.starts_with(name)).count();
        let last_us = self.served_us.entry(name).or_insert(now_us);
        if served >= count {
            *last_us = now_us;
        } else if now_us > *last_us + HEALTHY_WITHIN_US {
            return broken(
                HEALTHY,
                format!("{name} has lacked healthy owners since {last_us} us"),
            );
        }
        Ok(())
    }

    fn working(&self, now_us: u64) -> impl Iterator<Item = &Trust> {
        self.clients.values().filter(move |it| it.until_us > now_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trust(token: u64, until_us: u64, is_healthy: bool) -> Trust {
        let grants = [(token, "e".to_owned())].into();
        Trust {
            grants,
            until_us,
            is_healthy,
        }
    }

    #[test]
    fn finds_a_lost_grant_that_is_trusted_for_too_long() {
        let mut owners = Owners::default();
        owners.lost(5, 10, true);
        owners.trusts(1, trust(5, 100, true), 20, 0).unwrap();
        let early = owners.trusts(2, trust(6, 200, true), 99, 0);
        assert_eq!(early.unwrap_err().checker, OVERLAP);
        owners.trusts(2, trust(6, 200, true), 100, 0).unwrap();
        let late = owners.trusts(1, trust(5, 11 + TTL_MS * 1_000, true), 300, 0);
        assert_eq!(late.unwrap_err().checker, DISTRUST);
    }

    #[test]
    fn finds_a_sick_instance_that_keeps_leading() {
        for is_healthy in [false, true] {
            let mut owners = Owners::default();
            owners
                .trusts(1, trust(5, u64::MAX, is_healthy), 0, 0)
                .unwrap();
            owners.sample("e", 1, 0).unwrap();
            assert_eq!(
                owners.sample("e", 1, HEALTHY_WITHIN_US + 1).is_ok(),
                is_healthy
            );
        }
    }
}
