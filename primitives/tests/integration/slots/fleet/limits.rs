//! Tests of how apply version 9 limits the harm of penalties.

use std::collections::BTreeMap;

use conclave_core::limits::{BENCH_MS_MAX, DRAIN_KEPT_MS};
use conclave_primitives::contention::Command;
use conclave_proto::internal::{RaiseApplyVersion, SlotsJoin, command::Body};

use super::{Fleet, PENALTY_MS, VALUES, join};

impl Fleet {
    /// At rest, no instance is above the limit, or has two slots more than the next receiver.
    pub(super) fn check_instances(&self) {
        let (page, mut instances) = (self.page(), BTreeMap::<_, Vec<usize>>::new());
        for it in &page.members {
            if it.is_draining || it.is_drained {
                assert!(it.slots.is_empty());
            } else {
                instances
                    .entry((it.bench.left_ms != 0, &it.value))
                    .or_default()
                    .push(it.slots.len());
            }
        }
        let limit = 2 * (self.count as usize).div_ceil(instances.len().max(1));
        for (giver, members) in &instances {
            let owned: usize = members.iter().sum();
            let offers = instances.iter().map(|(it, members)| {
                let kept = members
                    .iter()
                    .sum::<usize>()
                    .saturating_sub((it == giver).into());
                (it.0 || kept >= limit, kept)
            });
            assert!(
                owned < offers.min().unwrap().1 + 2 && owned <= limit,
                "{page:?}"
            );
            assert!(
                members.iter().max().unwrap() - members.iter().min().unwrap() <= 1,
                "{page:?}"
            );
            assert_eq!(page.slots[0].owned + page.blocked.len() as u32, self.count);
        }
    }

    fn crash(&mut self, value: &'static str) {
        let old = self.member(value).session;
        self.join(value);
        self.driver.expire(old);
        self.settle();
    }

    fn drop_all(&mut self, value: &str) {
        for index in self.member(value).slots {
            self.resign(index);
        }
    }

    fn penalized(&self) -> u32 {
        self.page().slots[0].benched
    }
}

#[test]
fn only_a_second_expiry_within_ten_minutes_penalizes() {
    let mut fleet = Fleet::new(9, 6, 3);
    fleet.crash("a");
    fleet.pass(BENCH_MS_MAX);
    VALUES[..3].iter().for_each(|it| fleet.crash(it));
    assert_eq!((fleet.shares(), fleet.penalized()), (vec![2, 2, 2], 0));
    fleet.crash("a");
    assert_eq!(fleet.shares(), [3, 3, 0]);
    assert_eq!(fleet.member("a").bench.reason, "its session expired");
    fleet.driver.close(fleet.member("a").session);
    fleet.join("a");
    fleet.crash("a");
    assert_eq!(fleet.penalized(), 0);
}

#[test]
fn a_session_with_two_members_expires_once() {
    let mut fleet = Fleet::new(9, 6, 1);
    let second = SlotsJoin {
        value: "a".into(),
        owner: "second".into(),
        ..join(fleet.member("a").session, 6)
    };
    fleet.run(Command::SlotsJoin(second)).unwrap();
    fleet.crash("a");
    assert_eq!(fleet.penalized(), 0);
}

#[test]
fn a_shared_failure_gives_the_survivor_twice_its_share_for_one_penalty() {
    let mut fleet = Fleet::new(9, 40, 5);
    for penalty_ms in [PENALTY_MS, 2 * PENALTY_MS] {
        VALUES[1..].iter().for_each(|it| fleet.drop_all(it));
        fleet.cooperate();
        assert_eq!(fleet.shares(), [16, 6, 6, 6, 6]);
        assert_eq!(fleet.member("b").bench.left_ms, penalty_ms);
        fleet.pass(penalty_ms);
        fleet.settle();
        assert_eq!(fleet.shares(), [8; 5]);
    }
}

#[test]
fn penalized_owners_give_slots_to_newcomers_also_after_an_upgrade() {
    for version in [8, 9] {
        let mut fleet = Fleet::new(version, 24, 2);
        VALUES[..2].iter().for_each(|it| fleet.drop_all(it));
        fleet.settle();
        fleet
            .driver
            .run(Body::RaiseApplyVersion(RaiseApplyVersion { version: 9 }));
        fleet.join("c");
        fleet.join("d");
        fleet.settle();
        assert_eq!((fleet.shares(), fleet.penalized()), (vec![6; 4], 2));
    }
}

#[test]
fn members_from_before_an_upgrade_follow_the_new_rule_from_their_next_move() {
    let mut fleet = Fleet::new(8, 10, 5);
    VALUES[1..].iter().for_each(|it| fleet.drop_all(it));
    assert_eq!(fleet.shares()[0], 10);
    fleet
        .driver
        .run(Body::RaiseApplyVersion(RaiseApplyVersion { version: 9 }));
    fleet.resign(0);
    fleet.check_at_rest();
    assert_eq!(fleet.shares()[0], 4);
}

#[test]
fn sessions_with_one_value_split_a_share_and_those_without_have_one_each() {
    let mut fleet = Fleet::new(9, 12, 2);
    for value in ["b", "b", "", ""] {
        fleet.join(value);
    }
    fleet.settle();
    assert_eq!(fleet.shares(), [3, 1, 1, 1, 3, 3]);
}

#[test]
fn a_forced_release_penalizes_at_once() {
    let mut fleet = Fleet::new(9, 4, 2);
    fleet.force(fleet.member("a").slots[0]).unwrap();
    fleet.settle();
    assert_eq!(fleet.shares(), [1, 3]);
}

#[test]
fn a_drain_ends_once_its_instance_has_been_absent_for_a_week() {
    let mut fleet = Fleet::new(9, 4, 5);
    VALUES[1..]
        .iter()
        .for_each(|it| fleet.drain(it, false).unwrap());
    fleet.cooperate();
    fleet.pass(DRAIN_KEPT_MS);
    fleet.crash("b");
    fleet.driver.close(fleet.member("c").session);
    fleet.driver.expire(fleet.member("d").session);
    fleet.leave(fleet.member("e").session, false);
    fleet.pass(DRAIN_KEPT_MS - 1);
    assert_eq!(fleet.page().drained_absent.len(), 3);
    fleet.pass(1);
    assert!(fleet.page().drained_absent.is_empty() && fleet.member("b").is_drained);
}
