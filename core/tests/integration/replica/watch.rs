//! Tests that watchers receive only changes that their member has applied, whatever happens to its
//! leader, log and state. `../watch.rs` tests that they receive all of them.

use conclave_core::{
    ids::Revision,
    keyspace::{Interest, KeyRange},
    watch::{Request, StreamId, WatcherId},
};

use super::*;

const WATCHER: WatcherId = WatcherId(1);

impl Cluster {
    fn watch(&mut self, node: NodeId, start: Option<Revision>) {
        let of = Interest {
            range: KeyRange::single("key".into()),
            puts: true,
            deletes: true,
        };
        let create = Request::Create {
            stream: StreamId(1),
            watcher: WATCHER,
            of,
            start,
            caller: Caller::Nobody,
        };
        self.input(node, Input::Watch(create));
        self.settle();
    }

    pub(crate) fn revision(&self, node: NodeId) -> Revision {
        self.nodes[&node].replica.state().keyspace().revision()
    }

    /// The revisions of all events, and how the watcher was canceled, if it was.
    fn heard(&self, node: NodeId) -> (Vec<Revision>, Option<Option<Revision>>) {
        let (mut heard, mut end) = (vec![], None);
        for notice in &self.nodes[&node].notices {
            match notice {
                Notice::Events { events, .. } => {
                    heard.extend(events.iter().map(|event| event.revision));
                }
                Notice::Canceled { compacted, .. } => end = Some(*compacted),
                _ => {}
            }
        }
        (heard, end)
    }

    /// A cluster with a member that missed two writes, after which the logs were compacted. Also
    /// returns that member and its revision when it was partitioned.
    fn with_one_behind(compacts: bool) -> (Self, NodeId, Revision) {
        let mut cluster = Self::ready(3);
        let (leader, away) = (cluster.leader(), cluster.follower());
        cluster.put(leader, 1);
        cluster.settle();
        cluster.run_ms(100);
        let before = cluster.revision(away);
        cluster.watch(away, None);
        cluster.cut.push(away);
        for _ in 0..2 {
            cluster.put(leader, 1);
            cluster.settle();
        }
        if compacts {
            cluster.send(leader, compact(before + 2));
            cluster.settle();
            cluster.append_some(leader, 2);
        }
        cluster.run_ms(200);
        for (_, node) in cluster.nodes.iter_mut().filter(|(id, _)| **id != away) {
            let at = node.replica.state().applied();
            node.replica.checkpointed(at);
            node.replica.compact_log(at);
        }
        cluster.cut.clear();
        cluster.run_ms(1_500);
        (cluster, away, before)
    }

    fn install(&mut self, node: NodeId) {
        let fetch = self.nodes.get_mut(&node).unwrap().fetch.take().unwrap();
        let from = &mut self.nodes.get_mut(&fetch.from).unwrap().replica;
        from.freeze();
        let state = State::restore(
            from.read_frozen_part(usize::MAX)
                .and_then(Part::rest)
                .unwrap(),
        );
        self.input(node, Input::Fetched(Some(Box::new(state))));
        self.settle();
    }
}

#[test]
fn watchers_on_every_member_receive_committed_changes() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    for node in [leader, follower] {
        cluster.watch(node, None);
    }
    let before = cluster.revision(leader);
    cluster.put(follower, 1);
    cluster.settle();
    cluster.run_ms(100);
    for node in [leader, follower] {
        assert_eq!(cluster.heard(node), (vec![before + 1], None));
    }
}

#[test]
fn watchers_never_receive_uncommitted_changes() {
    let mut cluster = Cluster::ready(3);
    let old = cluster.leader();
    cluster.watch(old, None);
    let before = cluster.revision(old);
    cluster.cut.push(old);
    cluster.put(old, 1);
    cluster.settle();
    assert_eq!(cluster.heard(old), (vec![], None));
    cluster.run_ms(3_000);
    cluster.cut.clear();
    cluster.run_ms(2_000);
    let new = cluster.leader();
    assert_ne!(new, old);
    cluster.put(new, 1);
    cluster.settle();
    cluster.run_ms(200);
    assert_eq!(cluster.heard(old), (vec![before + 1], None));
}

#[test]
fn after_a_checkpoint_install_watchers_receive_the_missed_events() {
    let (mut cluster, away, before) = Cluster::with_one_behind(false);
    assert_eq!(cluster.heard(away), (vec![], None));
    cluster.install(away);
    assert_eq!(cluster.heard(away), (vec![before + 1, before + 2], None));
    cluster.run_ms(1_500);
    cluster.put(away, 1);
    cluster.settle();
    cluster.run_ms(200);
    assert_eq!(cluster.heard(away).0.last(), Some(&(before + 3)));
}

#[test]
fn watchers_are_cancelled_if_the_installed_checkpoint_lacks_their_events() {
    let (mut cluster, away, _) = Cluster::with_one_behind(true);
    cluster.install(away);
    let complete_from = cluster.nodes[&away]
        .replica
        .state()
        .keyspace()
        .complete_from();
    assert_eq!(cluster.heard(away), (vec![], Some(Some(complete_from))));
}

#[test]
fn a_member_that_needs_a_checkpoint_rejects_new_watchers() {
    let (mut cluster, away, _) = Cluster::with_one_behind(false);
    cluster.nodes.get_mut(&away).unwrap().notices.clear();
    cluster.watch(away, None);
    let rejected = Notice::Refused { watcher: WATCHER };
    assert_eq!(cluster.nodes[&away].notices, [rejected]);
}

#[test]
fn a_restarted_member_sends_no_old_events_while_it_catches_up() {
    let mut cluster = Cluster::ready(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.put(leader, 1);
    cluster.settle();
    cluster.run_ms(100);
    let newest = cluster.revision(follower);
    cluster.put(leader, 1);
    cluster.cut.push(follower);
    cluster.run_ms(100);
    let newest = newest + 1;
    cluster.restart(follower, 77);
    // Without a leader, it serves what it has.
    cluster.run_ms(2_000);
    // Like a client that has seen the newest revision on another member.
    cluster.watch(follower, Some(newest + 1));
    cluster.cut.clear();
    cluster.run_ms(1_500);
    assert_eq!(cluster.heard(follower), (vec![], None));
    cluster.put(leader, 1);
    cluster.settle();
    cluster.run_ms(200);
    assert_eq!(cluster.heard(follower), (vec![newest + 1], None));
}
