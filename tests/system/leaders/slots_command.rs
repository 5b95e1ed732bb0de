//! Tests `conclave slots` as scripts use it.

use std::collections::BTreeMap;

use conclave_harness::{Cluster, Process, reported};
use conclave_testkit::{eventually, runs};
use rustix::process::Signal;
use serde_json::json;

use super::succession_command::{IDLE, candidate, stubborn};
use crate::support::{
    cli::{fails, run},
    leaders::{line_is, members},
    snapshots::{restore, save},
};

/// An instance whose commands make a guarded write, and then print their slot, term and PID.
pub fn instance(cluster: &Cluster, value: &str, count: u32, on_term: &str) -> Process {
    let script = format!(
        "trap '{on_term}' TERM; conclave kv put by/$CONCLAVE_SLOT {value} --guard >/dev/null && \
         echo $CONCLAVE_SLOT $CONCLAVE_ELECTION_TERM $$; {IDLE}"
    );
    let line = format!("slots shards {value} --count {count} --ttl 60s -- sh -c");
    cluster.begin(line.split(' ').chain([&script[..]]))
}

/// Waits until this many commands run, all with a term above `after`. Returns their terms and PIDs
/// by slot.
pub async fn commands(instance: &Process, count: usize, after: u64) -> BTreeMap<u64, (u64, u32)> {
    eventually("commands", || async {
        let mut running = BTreeMap::new();
        for line in instance.stdout().lines() {
            let mut numbers = line.split(' ').map(|it| it.parse::<u64>().ok());
            let (slot, term, pid) = (numbers.next()??, numbers.next()??, numbers.next()??);
            if runs(pid as u32) {
                assert!(running.insert(slot, (term, pid as u32)).is_none());
            }
        }
        let are_new = running.values().all(|(term, _)| *term > after);
        (running.len() == count && are_new).then_some(running)
    })
    .await
}

#[tokio::test]
async fn instances_share_the_slots_and_leave_no_process_behind() {
    let mut cluster = Cluster::ready("slots-command", 1).await;
    let observer = cluster.begin("slots shards --observe -o json".split(' '));
    observer.printed("{\"slots\":[]}").await;
    let a = instance(&cluster, "a", 4, "exit");
    commands(&a, 4, 0).await;
    let b = instance(&cluster, "b\x1b[2J", 4, "exit");
    let (kept, moved) = (commands(&a, 2, 0).await, commands(&b, 2, 0).await);
    assert!(kept.keys().all(|index| !moved.contains_key(index)));
    let indexes = json!(Vec::from_iter(moved.keys()));
    observer.printed(&format!("\"slots\":{indexes}")).await;
    let table = run(&cluster, "slots shards").await.stdout;
    assert!(
        !table.contains("STATE") && table.contains(r"b\u{1b}[2J"),
        "{table}"
    );
    let listed = run(&cluster, "slots -o json").await.json();
    let expected = json!({
        "name": "shards", "count": 4, "owned": 4, "stepping_down": 0, "members_total": 2,
        "members_benched": 0,
    });
    assert_eq!(listed["slots"], json!([expected]));
    fails(&cluster, "slots shards c --count 5 -- true", 64, "4").await;

    b.signal(Signal::INT);
    assert_eq!(b.ended().await.code, 0);
    assert!(moved.values().all(|(_, pid)| !runs(*pid)));
    let all = commands(&a, 4, 0).await;
    assert!(kept.iter().all(|(index, command)| all[index] == *command));
    cluster.kill(0);
    reported(&a, "waiting for the cluster").await;
    a.signal(Signal::KILL);
    commands(&a, 0, 0).await;
}

#[tokio::test]
async fn a_command_is_restarted_after_its_exit_or_a_loss_and_killed_by_a_second_signal() {
    let cluster = Cluster::ready("slots-restart", 1).await;
    let failing = cluster.begin("slots failing a --count 1 --ttl 60s -- false".split(' '));
    let a = instance(&cluster, "a", 1, "echo ignored >&2");
    let missing = "slots missing a --count 2 -- /nonexistent";
    fails(&cluster, missing, 127, "cannot run").await;
    eventually("restarts", || async {
        (failing.stderr().matches("exited with code 1").count() > 1).then_some(())
    })
    .await;

    let (term, _) = commands(&a, 1, 0).await[&0];
    let unlocked = run(&cluster, "unlock shards/0 --force --reason stuck").await;
    assert_eq!(unlocked.code, 0, "{unlocked:?}");
    let (_, pid) = commands(&a, 1, term).await[&0];
    assert!(a.stderr().contains("stuck") && a.stderr().contains("ignored"));
    a.signal(Signal::TERM);
    eventually("a member that is leaving", || async {
        let table = run(&cluster, "slots shards").await.stdout;
        table.contains("0 (leaving)").then_some(())
    })
    .await;
    assert!(runs(pid));
    a.signal(Signal::TERM);
    assert_eq!(a.ended().await.code, 0);
    assert!(!runs(pid));
}

#[tokio::test]
async fn after_a_restore_no_transfer_is_pending_and_members_join_with_higher_terms() {
    let mut cluster = Cluster::ready("slots-restore", 1).await;
    let client = cluster.client();
    let member = instance(&cluster, "a", 3, "exit");
    let leader = stubborn(&cluster, "--rejoin");
    leader.printed("\n").await;
    let _standby = candidate(&cluster, "standby", "--rejoin");
    line_is(&client, &["stubborn", "standby"]).await;
    let transfer = cluster.begin("elect db --transfer --within 1h".split(' '));
    reported(&leader, "asked to give up").await;
    let slots = commands(&member, 3, 0).await;
    save(&cluster, "").await;
    // Its retry is not under test.
    drop(transfer);
    let unlocked = run(&cluster, "unlock shards/0 --force --reason undone").await;
    assert_eq!(unlocked.code, 0, "{unlocked:?}");
    let highest = eventually("a term that the snapshot lacks", || async {
        let (term, _) = commands(&member, 3, 0).await[&0];
        (term > slots[&0].0).then_some(term)
    });
    let highest = highest.await;

    restore(&mut cluster).await;
    commands(&member, 3, highest).await;
    let election = eventually("both candidates", || async {
        let election = client.election_info("db").await.ok()??;
        (election.candidates.len() == 2).then_some(election)
    });
    let election = election.await;
    assert!(election.step_down.is_none() && election.candidates.iter().all(|it| !it.chosen));
    assert!(election.leader.unwrap().term > highest);
    assert_eq!(client.slots("shards", 3).members().await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_drain_waits_for_a_command_that_a_transfer_then_kills_and_outlasts_a_restart() {
    let cluster = Cluster::ready("slots-drain", 1).await;
    let a = instance(&cluster, "a", 1, "");
    let (term, pid) = commands(&a, 1, 0).await[&0];
    fails(&cluster, "slots shards --drain a", 1, "NO_SUCCESSOR").await;
    fails(&cluster, "slots shards --drain x", 64, "value").await;
    let observer = cluster.begin("slots shards --observe".split(' '));
    observer.printed("VALUE").await;
    let b = instance(&cluster, "newcomer", 1, "exit");
    observer.printed("newcomer").await;

    let drain = cluster.begin("slots shards --drain a -o json".split(' '));
    reported(&drain, "1 left: 0").await;
    observer.printed("drained").await;
    let moved = run(&cluster, "elect shards/0 --transfer --within 100ms").await;
    assert!(
        moved.stdout.ends_with("  newcomer\n") && !runs(pid),
        "{moved:?}"
    );
    assert_eq!(drain.ended().await.json()["drained"], true);
    commands(&b, 1, term).await;

    a.signal(Signal::TERM);
    observer.printed("drained; not running").await;
    let a = instance(&cluster, "a", 1, "exit");
    members(&cluster.client(), 2).await;
    let listed = run(&cluster, "slots shards -o json").await.json();
    assert_eq!(listed["slots"][0]["members"][1]["drained"], true);
    for line in [
        "slots shards --resume a",
        "elect shards/0 --transfer --to a",
    ] {
        let ended = run(&cluster, line).await;
        assert_eq!(ended.code, 0, "{ended:?}");
    }
    commands(&a, 1, term).await;
}

#[tokio::test]
async fn a_slot_without_an_owner_names_the_key_that_blocks_it() {
    let cluster = Cluster::ready("slots-blocked", 1).await;
    run(&cluster, "kv put app/shards/1/state x").await;
    let _a = cluster.begin("slots app/shards a --count 2 -- sleep 60".split(' '));
    members(&cluster.client().namespace("app/"), 1).await;
    let table = run(&cluster, "--namespace app/ slots shards").await.stdout;
    assert!(
        table.contains("1 is blocked by the key `shards/1/state`"),
        "{table}"
    );
    let listed = run(&cluster, "slots app/shards -o json").await.json();
    assert_eq!(
        listed["slots"][0]["blocked"][0]["key"],
        "app/shards/1/state"
    );
}
