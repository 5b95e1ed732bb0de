//! Tests that the leader drops history, where it may, before it raises NOSPACE.

use conclave_core::replica::Retention;

use super::*;

/// Rewrites one key, in bursts, next to live keys that take a share of the quota. Returns whether
/// the alarm is raised.
fn raises_alarm(retention: Option<Retention>, live_percent: u64, burst: usize) -> bool {
    let mut cluster = Cluster::new(1);
    let node = cluster.nodes.get_mut(&NodeId(1)).unwrap();
    let config = Config {
        retention,
        ..config(&node.log, 1)
    };
    let (state, now) = (
        State::new(node.log.identity.cluster),
        Now {
            boot_us: 0,
            date_ms: 0,
        },
    );
    node.replica = whole_log_replica(config, node.log.clone(), Some(state), now);
    cluster.run_ms(3_000);
    let leader = cluster.leader();
    for key in 0..live_percent {
        let put = Put {
            key: format!("live/{key}").into(),
            value: vec![0; QUOTA_BYTES as usize / 100 - 400].into(),
            ..Put::default()
        };
        cluster.send(leader, command::Body::Put(put));
    }
    for _ in 0..200 / burst {
        for _ in 0..burst {
            cluster.put(leader, 100_000);
        }
        cluster.run_ms(20);
    }
    cluster.nodes[&leader].replica.status().is_out_of_space()
}

fn chosen(revisions: u64, ms: u64) -> Option<Retention> {
    let bytes = u64::MAX;
    Some(Retention {
        revisions,
        ms,
        bytes,
    })
}

#[test]
fn history_alone_raises_no_alarm_with_the_default_retention() {
    for (live_percent, burst) in [(0, 100), (80, 1), (80, 40), (98, 1), (98, 40)] {
        let is_raised = raises_alarm(Some(Retention::default()), live_percent, burst);
        assert!(!is_raised, "{live_percent} % live, bursts of {burst}");
    }
    assert!(raises_alarm(Some(Retention::default()), 100, 1));
}

#[test]
fn history_that_the_operator_retains_is_not_dropped_for_space() {
    assert!(raises_alarm(None, 80, 1));
    assert!(raises_alarm(chosen(0, 3_600_000), 80, 1));
    assert!(raises_alarm(chosen(100, 0), 80, 1));
    // What the policy lets go is dropped without waiting for its next check.
    assert!(!raises_alarm(chosen(5, 0), 80, 1));
}
