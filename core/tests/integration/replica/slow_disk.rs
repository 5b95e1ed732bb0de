//! Tests of when a leader leaves a slow disk. Syncs take no simulated time; they are only reported.

use super::*;

impl Cluster {
    /// Writes for some seconds, while each member reports syncs of the given milliseconds.
    pub(super) fn sync_for(&mut self, seconds: u64, mut ms: impl FnMut(NodeId) -> u64) {
        for _ in 0..5 * seconds {
            self.append(self.leader(), "a");
            for (id, node) in &mut self.nodes {
                node.replica.save_took(1_000 * ms(*id), u64::MAX);
            }
            self.run_ms(200);
        }
    }

    fn is_disk_slow(&self, node: NodeId) -> bool {
        self.nodes[&node].replica.is_disk_slow()
    }
}

#[test]
fn a_leader_with_a_slow_disk_hands_over_to_the_fastest_follower() {
    let mut cluster = Cluster::ready(3);
    let (leader, fastest) = (cluster.leader(), cluster.follower());
    let ms = |id| match id {
        _ if id == leader => 150,
        _ if id == fastest => 1,
        _ => 20,
    };
    cluster.sync_for(3, ms);
    assert_eq!(cluster.leader(), leader);
    cluster.sync_for(4, ms);
    assert_eq!(cluster.leader(), fastest);
    assert!(cluster.is_disk_slow(leader) && !cluster.is_disk_slow(fastest));
    cluster.sync_for(3, |_| 1);
    assert!(!cluster.is_disk_slow(leader));
}

#[test]
fn a_disk_that_stalls_on_some_syncs_is_slow() {
    let mut cluster = Cluster::ready(3);
    let (leader, mut syncs) = (cluster.leader(), 0);
    cluster.sync_for(7, |id| {
        syncs += u64::from(id == leader);
        1 + 100 * u64::from(id == leader && syncs % 4 == 0)
    });
    assert_ne!(cluster.leader(), leader);
}

#[test]
fn leadership_stays_if_all_disks_are_slow_or_the_slowness_passes() {
    let mut cluster = Cluster::ready(3);
    let (leader, term) = (cluster.leader(), cluster.term());
    for _ in 0..5 {
        cluster.sync_for(2, |id| if id == leader { 400 } else { 1 });
        cluster.sync_for(3, |_| 1);
    }
    cluster.sync_for(20, |id| if id == leader { 300 } else { 100 });
    assert!(cluster.is_disk_slow(leader));
    assert_eq!(cluster.term(), term);
}

#[test]
fn a_follower_that_has_stopped_is_no_successor() {
    let mut cluster = Cluster::ready(3);
    let (leader, gone) = (cluster.leader(), cluster.follower());
    let ms = |id| match id {
        _ if id == leader => 150,
        _ if id == gone => 1,
        _ => 20,
    };
    cluster.sync_for(2, ms);
    cluster.cut.push(gone);
    cluster.sync_for(5, ms);
    assert_ne!(cluster.leader(), leader);
}

#[test]
fn leadership_circulates_slowly_if_leading_makes_a_disk_slow() {
    let mut cluster = Cluster::ready(3);
    let term = cluster.term();
    for _ in 0..60 {
        let leader = cluster.leader();
        cluster.sync_for(1, |id| if id == leader { 150 } else { 1 });
    }
    // At most two transfers by each member.
    assert!((2..=6).contains(&(cluster.term() - term)));
}

#[test]
fn an_idle_member_forgets_that_its_disk_was_slow() {
    let mut cluster = Cluster::ready(1);
    cluster.sync_for(7, |_| 150);
    assert!(cluster.is_disk_slow(NodeId(1)));
    cluster.run_ms(65_000);
    assert!(!cluster.is_disk_slow(NodeId(1)));
}
