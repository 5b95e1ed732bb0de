//! Tests the rates and pauses of groups, and takes from several queues, during an upgrade from 0.1.6.

use std::{io, time::Duration};

use conclave_client::{Client, GroupLimits, JobStatus, NewJob};
use conclave_harness::{Cluster, Directory, Process, binary, conclave_at, releases::released};
use conclave_testkit::{eventually, soon};

use crate::support::{
    client::{LONG, reason},
    members::{UNFINISHED, assert_equal, make_leader, recording, replace},
    queues::{ok, queue, stats},
};

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn groups_and_several_queues_wait_for_the_last_member_of_0_1_6() {
    let old = released("0.1.6");
    let programs = [binary(), binary(), &old];
    let directory = Directory::new("groups-mixed");
    let cluster = Cluster::start_programs(directory, &programs, Box::new(|_, _| ()));
    let mut cluster = recording(cluster).await;
    // Clients go to the leader.
    for leader in [2, 0] {
        make_leader(&cluster, leader).await;
        let client = Client::connect([&cluster.endpoints()[leader]]).unwrap();
        assert_rejected(&cluster, &client).await;
        assert_only_jobs_are_snoozed(&cluster, &client, &format!("snoozed-{leader}")).await;
    }

    replace(&mut cluster, 2, binary()).await;
    let is_upgraded = async || {
        let created = queue(&cluster, "create q --group-rate 4/s").await;
        (created.code == 0).then_some(())
    };
    eventually("the new apply version", is_upgraded).await;
    for group in ["acme", "acme", "acme", "bolt", "bolt", "paused"] {
        ok(&cluster, &format!("put q x --group {group}")).await;
    }
    ok(&cluster, "pause q --group paused").await;
    let mut drain = conclave_at(&old);
    drain
        .args("queue work q --drain -- printenv CONCLAVE_JOB_GROUP".split(' '))
        .env("CONCLAVE_ENDPOINTS", cluster.endpoints().join(","));
    let drained = Process::start(cluster.directory(), &mut drain)
        .ended()
        .await;
    assert_eq!(drained.code, 0, "{drained:?}");
    assert_eq!(drained.stdout.lines().count(), 5, "{drained:?}");
    assert!(drained.stderr.contains("still has 1 job"), "{drained:?}");
    assert_equal(&mut cluster).await;
}

async fn assert_rejected(cluster: &Cluster, client: &Client) {
    let queues = client.queues();
    assert_eq!(reason(queues.pause_group("q", "g").await), UNFINISHED);
    let limits = GroupLimits::default().concurrency(2);
    assert_eq!(
        reason(queues.limit_group("q", "g", limits).await),
        UNFINISHED
    );
    let worker = client.queue_set(["q", "other"]).worker();
    let ended = soon(worker.run(async |_| io::Result::Ok(()))).await;
    assert_eq!(reason(ended), UNFINISHED);
    for line in ["create q --fair --group-rate 1/s", "work q other -- true"] {
        let ended = queue(cluster, line).await;
        assert!(ended.error_message().contains(UNFINISHED), "{ended:?}");
    }
    assert_eq!(stats(cluster, "q").await["ordering"]["fair"], false);
}

async fn assert_only_jobs_are_snoozed(cluster: &Cluster, client: &Client, name: &str) {
    let jobs = ["a", "b"].map(|group| NewJob::new("x").group(group));
    client.queue(name).put_all(jobs).await.unwrap();
    // A repeated name leaves one queue, which needs no upgrade.
    let claims = soon(client.queue_set([name, name]).take()).await;
    let claim = claims.unwrap().remove(0);
    let first = claim.number();
    claim.snooze_group(Duration::MAX).await.unwrap();

    let queues = client.queues();
    let taken = queues
        .take(name, 1, LONG, LONG / 20)
        .await
        .unwrap()
        .remove(0);
    let line = format!("snooze {} {} 48h --group", taken.number, taken.token);
    let snoozed = queue(cluster, &line).await;
    assert_eq!(snoozed.code, 0, "{snoozed:?}");
    assert!(snoozed.stderr.contains("only job"), "{snoozed:?}");
    for number in [first, taken.number] {
        let job = queues.job(number).await.unwrap().unwrap();
        assert_eq!((job.status(), job.attempts), (JobStatus::Delayed, 0));
        assert!((80_000_000..=86_400_000).contains(&job.left_ms()));
    }
}
