//! Tests that a restarted member never acts on an older state than it had before.

use conclave_core::{
    allowance::Allowance,
    log::{Batch, Layout},
};
use conclave_proto::internal::{AddUser, ChangeAuth, UserRole, change_auth::Change};

use super::*;

const DENIED: &str = "Ok(Denied(Nobody))";

impl Cluster {
    fn change_users(&mut self, change: Change) -> RequestNumber {
        let change = Some(change);
        self.send(
            self.leader(),
            command::Body::ChangeAuth(ChangeAuth { change }),
        )
    }

    fn with_root() -> Self {
        let (mut cluster, root) = (Self::ready(3), || "root".to_owned());
        cluster.change_users(Change::AddUser(AddUser {
            name: root(),
            password_hash: String::new(),
        }));
        cluster.change_users(Change::GrantRole(UserRole {
            user: root(),
            role: root(),
        }));
        cluster.run_ms(200);
        cluster
    }

    /// Restarts a member, and keeps it from reaching the others.
    fn restart_alone(&mut self, id: NodeId) {
        self.cut.push(id);
        self.restart(id, 2);
    }

    fn read_locally(&mut self, id: NodeId) -> String {
        self.last_number += 1;
        let number = self.last_number;
        let read = Input::LocalRead {
            number,
            query: Query::Machine(()),
            caller: Caller::Nobody,
        };
        self.input(id, read);
        self.settle();
        self.outcome(id, number)
    }

    fn is_behind(&self, id: NodeId) -> bool {
        self.nodes[&id].replica.status().is_behind
    }

    /// The leader logs a command that reaches no follower, and restarts. Returns its ID.
    fn restart_with_uncommitted(&mut self, submit: impl Fn(&mut Self) -> RequestNumber) -> NodeId {
        let leader = self.leader();
        submit(self);
        self.cut.push(leader);
        self.run_ms(100);
        self.restart(leader, 2);
        self.run_ms(3_000);
        leader
    }
}

fn enable() -> Change {
    Change::Enable("key".into())
}

#[test]
fn a_member_that_crashes_right_after_enabling_authentication_still_requires_it() {
    for id in (1..=3).map(NodeId) {
        let mut cluster = Cluster::with_root();
        cluster.change_users(enable());
        while !cluster.nodes[&id].replica.status().auth.is_enabled() {
            cluster.boot_us += 100;
            cluster.settle();
        }
        cluster.restart_alone(id);
        assert!(cluster.is_behind(id), "from its first status on");
        let early = cluster.read_locally(id);
        assert!(early.starts_with("Err(NotLeader"), "{early}");
        cluster.run_ms(3 * ELECTION_MS + 100);
        assert_eq!(cluster.read_locally(id), DENIED);
    }
}

/// A follower that was away when authentication was enabled, and returns on a slow link.
fn restarted_after_missing_a_change() -> (Cluster, NodeId) {
    let mut cluster = Cluster::with_root();
    let away = cluster.follower();
    cluster.cut.push(away);
    cluster.change_users(enable());
    cluster.run_ms(200);
    cluster.restart(away, 2);
    (cluster.cut, cluster.delay_us) = (Vec::new(), 20_000);
    (cluster, away)
}

#[test]
fn a_member_that_missed_a_change_of_users_catches_up_before_it_serves() {
    let (mut cluster, away) = restarted_after_missing_a_change();
    for _ in 0..100 {
        cluster.run_ms(10);
        let outcome = cluster.read_locally(away);
        assert!(!outcome.starts_with("Ok(Query"), "{outcome}");
    }
    assert_eq!(cluster.read_locally(away), DENIED);
    let mut late = cluster.nodes[&away].outcomes.values();
    assert!(late.all(|it| matches!(it, Ok(AnswerBody::Denied(_)))));
}

#[test]
fn a_member_that_loses_the_leader_while_it_catches_up_keeps_waiting() {
    let (mut cluster, away) = restarted_after_missing_a_change();
    let has_seen_leader = (0..100).any(|_| {
        cluster.run_ms(10);
        cluster.nodes[&away].replica.status().leader.is_some()
    });
    assert!(has_seen_leader);
    cluster.cut.push(away);
    cluster.run_ms(6 * ELECTION_MS);
    let refused = cluster.read_locally(away);
    assert!(refused.starts_with("Err(NotLeader"), "{refused}");
    assert!(!cluster.nodes[&away].replica.owes_answers());
    cluster.cut.clear();
    cluster.run_ms(3 * ELECTION_MS);
    assert_eq!(cluster.read_locally(away), DENIED);
}

#[test]
fn a_member_that_is_elected_during_its_replay_hands_over() {
    let mut cluster = Cluster::ready(3);
    let (leader, slow) = (cluster.leader(), cluster.follower());
    cluster.append_some(leader, 3);
    cluster.run_ms(200);
    // Nobody serves its reads of the log, so its replay never ends.
    let node = cluster.nodes.get_mut(&slow).unwrap();
    let (allowance, state) = (Allowance::default().with_log_cache(0), State::new(7));
    let disk = SimDisk::new();
    let (identity, members) = (node.log.identity.clone(), node.log.membership.clone());
    let mut log = Log::create(disk.clone(), Layout::default(), identity, members).unwrap();
    let batch = Batch {
        hard_state: Some(node.log.hard_state),
        entries: node.log.entries.clone(),
        ..Batch::default()
    };
    log.append(&batch).and_then(|()| log.sync()).unwrap();
    let (_, log, evicted) = Log::open_lazily(disk, Layout::default()).unwrap().unwrap();
    let now = Now {
        boot_us: cluster.boot_us,
        date_ms: 0,
    };
    let replica = Replica::new(config(&log, 2), allowance, evicted, log, Some(state), now);
    *node = Node::with(replica, node.log.clone());
    cluster.run_ms(200);
    cluster.input(leader, Input::HandOver(slow));
    cluster.run_ms(50);
    assert_eq!(cluster.leader(), slow);
    cluster.run_ms(ELECTION_MS);
    assert_ne!(cluster.leader(), slow);
}

#[test]
fn a_change_of_users_is_applied_only_once_its_commit_is_durable() {
    let mut cluster = Cluster::with_root();
    let slow = cluster.follower();
    cluster.nodes.get_mut(&slow).unwrap().is_slow = true;
    cluster.change_users(enable());
    cluster.run_ms(200);
    assert!(!cluster.nodes[&slow].replica.status().auth.is_enabled());
    cluster.nodes.get_mut(&slow).unwrap().is_slow = false;
    cluster.run_ms(100);
    assert_eq!(cluster.read_locally(slow), DENIED);
}

#[test]
fn an_undecided_change_of_users_stops_a_member_until_it_learns_the_outcome() {
    let mut cluster = Cluster::with_root();
    let id = cluster.restart_with_uncommitted(|it| it.change_users(enable()));
    let outcome = cluster.read_locally(id);
    assert!(outcome.starts_with("Err(NotLeader"), "{outcome}");
    cluster.cut.clear();
    cluster.run_ms(1_000);
    assert_eq!(cluster.read_locally(id), r#"Ok(Query(b""))"#);
}

#[test]
fn other_undecided_entries_do_not_stop_local_reads() {
    let mut cluster = Cluster::ready(3);
    cluster.append_some(cluster.leader(), 1);
    let id = cluster.restart_with_uncommitted(|it| it.append(it.leader(), "b"));
    assert_eq!(cluster.read_locally(id), r#"Ok(Query(b"a"))"#);
}

#[test]
fn an_idle_member_saves_its_commit_index_once() {
    let mut cluster = Cluster::ready(3);
    let follower = cluster.follower();
    cluster.append_some(follower, 1);
    cluster.run_ms(200);
    let batches = cluster.nodes[&follower].batches;
    cluster.run_ms(2_000);
    assert_eq!(cluster.nodes[&follower].batches, batches);
    cluster.restart_alone(follower);
    cluster.run_ms(3 * ELECTION_MS + 100);
    assert_eq!(cluster.read_locally(follower), r#"Ok(Query(b"a"))"#);
}

#[test]
fn a_leader_raises_no_alarm_for_a_state_that_it_only_replays() {
    let mut cluster = Cluster::ready(1);
    let id = cluster.leader();
    let is_raised = |cluster: &Cluster| cluster.nodes[&id].replica.status().is_out_of_space();
    // A replay takes several iterations to get through them.
    for _ in 0..40 {
        cluster.put(id, 1 << 20);
    }
    cluster.run_ms(100);
    assert!(is_raised(&cluster));
    let revision = cluster.nodes[&id].replica.status().revision;
    cluster.send(id, compact(revision));
    cluster.run_ms(100);
    cluster.send(id, command::Body::NoSpace(NoSpace::default()));
    cluster.run_ms(100);
    assert!(!is_raised(&cluster));
    cluster.restart(id, 2);
    cluster.run_ms(1_000);
    assert!(!is_raised(&cluster));
}

#[test]
fn a_new_leader_holds_commands_until_its_first_entry_is_applied() {
    for (stalls_ms, expected) in [(100, "Ok(Machine"), (2_000, "Err(NotLeader")] {
        let mut cluster = Cluster::ready(1);
        let id = cluster.leader();
        cluster.restart(id, 2);
        cluster.nodes.get_mut(&id).unwrap().is_slow = true;
        cluster.settle();
        let last = cluster.nodes[&cluster.leader()].replica.status().last;
        let number = cluster.append(id, "a");
        // This also fails if the member spins meanwhile.
        cluster.run_ms(stalls_ms);
        assert_eq!(cluster.nodes[&id].replica.status().last, last);
        cluster.nodes.get_mut(&id).unwrap().is_slow = false;
        cluster.run_ms(100);
        let outcome = cluster.outcome(id, number);
        assert!(outcome.starts_with(expected), "{outcome}");
    }
}

#[test]
fn a_restarted_leader_that_loses_its_majority_waits_for_the_next_one() {
    let mut cluster = Cluster::ready(3);
    cluster.append_some(cluster.leader(), 1);
    cluster.run_ms(200);
    let members = [1, 2, 3].map(NodeId);
    members.iter().for_each(|id| cluster.restart(*id, 2));
    cluster.delay_us = 20_000;
    let is_elected = (0..1_000).any(|_| {
        cluster.run_ms(10);
        cluster
            .nodes
            .values()
            .any(|it| it.replica.status().role == Role::Leader)
    });
    assert!(is_elected);
    let leader = cluster.leader();
    cluster.cut.push(leader);
    cluster.run_ms(20_000);
    assert!(cluster.is_behind(leader));
    cluster.cut.clear();
    cluster.run_ms(2_000);
    assert!(!members.iter().any(|id| cluster.is_behind(*id)));
}
