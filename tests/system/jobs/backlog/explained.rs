//! What producers and operators see while disks are full, and what one full disk must not cost.

use std::fs;

use conclave_client::{NewJob, Put};
use conclave_harness::Cluster;
use conclave_proto::{
    etcd::etcdserverpb::{PutRequest, kv_client::KvClient},
    v1,
};
use conclave_testkit::{TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{
    TTL, body, channel, disk_status,
    full_disks::{leave_free, small_disk, start_on_disks},
    queue,
    space::{MIB, rejection},
    stub,
};
use crate::support::{members::make_leader, queues::ok};

/// The leader has a large disk. The reserve of the others is 64 MiB.
async fn start() -> Option<Cluster> {
    let cluster = start_on_disks(&[None, Some(256), Some(256)], &[])?;
    make_leader(&cluster, 0).await;
    Some(cluster)
}

async fn status(cluster: &Cluster) -> Value {
    cluster.run(["status", "-o", "json"]).await.json()["servers"][0].take()
}

/// Returns the leader's status once it has a notice of this kind.
async fn await_notice(cluster: &Cluster, kind: &str) -> Value {
    eventually(kind, async || {
        let status = status(cluster).await;
        let has_it = status["space_notices"]
            .as_array()?
            .iter()
            .any(|it| it["kind"] == kind);
        has_it.then_some(status)
    })
    .await
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn every_put_fails_for_the_full_disk_and_logs_no_body() {
    let Some(cluster) = start().await else {
        return;
    };
    let session = cluster.session(&cluster.client(), TTL).await;
    let unique = || NewJob::new(body(0)).key("once");
    let known = session.queue("q").put(unique()).await.unwrap().number;
    // Within the reserve, and then without room for the log.
    for free_mib in [40, 10] {
        leave_free(&cluster, 2, free_mib * MIB);
        await_notice(&cluster, "jobs").await;
        for why in
            join_all((0..30).map(|_| rejection(&cluster, "q", "x".repeat(MIB as usize)))).await
        {
            assert!(
                why.as_ref()
                    .unwrap()
                    .contains("the disk of n2 is nearly full"),
                "{why:?}"
            );
        }
        for _ in 0..100 {
            let error = session.sequence("numbers").next(body(0)).await.unwrap_err();
            assert!(error.is_no_space(), "{error}");
        }
        assert_eq!(
            session.queue("q").put(unique()).await.unwrap().number,
            known
        );
    }
    let status = status(&cluster).await;
    assert!(status["log_bytes"].as_u64().unwrap() < 4 * MIB, "{status}");
    assert_eq!(status["alarms"], json!(["LOWSPACE"]));
    // Nothing is lost, and deleting the cluster's few bytes would not help.
    assert_eq!(
        status["space_notices"][0]["remedy"],
        "free or add space there; or stop n2, so that jobs go on without it; the cluster then \
         tolerates one failure fewer, and n2 needs room for the backlog before it returns"
    );
    assert!(status["space_notices"][1].is_null(), "{status}");
    let ended = cluster.run(["queue", "put", "q", "job"]).await;
    assert_eq!(ended.code, 73, "{ended:?}");
    assert!(
        ended.error_message().contains("the disk of n2"),
        "{ended:?}"
    );
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn stopping_a_full_voter_is_advised_only_while_it_lets_jobs_go_on() {
    let Some(mut cluster) = start_on_disks(&[None, None, Some(256)], &[]) else {
        return;
    };
    make_leader(&cluster, 0).await;
    let await_advice = async |cluster: &Cluster, is_expected: bool| {
        eventually("other advice", async || {
            let why = rejection(cluster, "q", body(0)).await?;
            (why.contains("; or stop n2, ") == is_expected).then_some(())
        })
        .await;
    };
    leave_free(&cluster, 2, 40 * MIB);
    await_advice(&cluster, true).await;
    // Now every majority needs n2.
    cluster.kill(1);
    await_advice(&cluster, false).await;
    cluster.spawn(1);
    await_advice(&cluster, true).await;

    assert_eq!(cluster.stop(2).await, 0);
    let is_accepted = async || {
        rejection(&cluster, "q", body(0))
            .await
            .is_none()
            .then_some(())
    };
    eventually("room for a job", is_accepted).await;
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn large_commands_that_keep_their_data_cannot_fill_the_log() {
    let Some(cluster) = start().await else {
        return;
    };
    let job = |key: &str, bytes, replace| v1::NewJob {
        queue: "q".to_owned(),
        key: key.to_owned(),
        body: vec![0; bytes].into(),
        replace,
        ..v1::NewJob::default()
    };
    let put = async |jobs| {
        stub(&cluster, 0)
            .put(v1::PutJobsRequest {
                jobs,
                ..Default::default()
            })
            .await
    };
    // Only a replaced body is in the job's record.
    for _ in 0..2 {
        put(vec![job("known", 50_000, true)]).await.unwrap();
    }
    leave_free(&cluster, 2, 0);
    let is_full = async || (disk_status(&cluster, 2).await["free_bytes"] == 0).then_some(());
    eventually("a measurement", is_full).await;
    await_notice(&cluster, "jobs").await;
    put(vec![job("known", 49_000, true)]).await.unwrap();
    for _ in 0..20 {
        let keyed = (0..1_000).map(|at| job(&format!("{at:0200}"), 0, false));
        let finish = v1::FinishJobsRequest {
            jobs: vec![job("", 900_000, false)],
            ..Default::default()
        };
        for status in [
            put(keyed.collect()).await.unwrap_err(),
            put(vec![job("known", 900_000, true)]).await.unwrap_err(),
            stub(&cluster, 0).finish(finish).await.unwrap_err(),
        ] {
            assert!(
                status.message().starts_with("the queue `q` is full: disk"),
                "{status}"
            );
        }
        let line = [
            "queue",
            "schedule",
            "s",
            "q",
            &body(0).repeat(2),
            "--every",
            "1h",
        ];
        let ended = cluster.run(line).await;
        assert!(ended.error_message().contains("NO_SPACE"), "{ended:?}");
    }
    let status = status(&cluster).await;
    assert!(status["log_bytes"].as_u64().unwrap() < 4 * MIB, "{status}");
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn rejected_keys_raise_an_alarm_that_names_the_disks_and_ends_by_itself() {
    let Some(cluster) = start().await else {
        return;
    };
    assert_eq!(cluster.run(["kv", "put", "first", "value"]).await.code, 0);
    (1..3).for_each(|node| leave_free(&cluster, node, 10 * MIB));
    let notice = await_notice(&cluster, "keys").await["space_notices"][0].take();
    assert_eq!(notice["members"], json!(["n1", "n2"]));
    await_notice(&cluster, "results").await;
    // After the first few, these do not even enter the log.
    for key in 0..10 {
        let put = PutRequest {
            key: vec![key].into(),
            value: vec![0; MIB as usize].into(),
            ..PutRequest::default()
        };
        let status = KvClient::new(channel(&cluster, 0))
            .put(put)
            .await
            .unwrap_err();
        assert_eq!(
            status.message(),
            "etcdserver: mvcc: database space exceeded"
        );
    }
    for line in ["kv put new value", "counter add new 1", "status"] {
        let shown = cluster.run(line.split(' ')).await.stderr;
        for part in [
            "keys cannot grow",
            "the disk of n1",
            "the disk of n2",
            "free or add space",
        ] {
            assert_eq!(shown.matches(part).count(), 1, "{line}: {shown}");
        }
        assert!(!shown.contains("or stop"), "{line}: {shown}");
    }
    eventually("a warning", async || {
        cluster.log(0).find("keys cannot grow")
    })
    .await;

    (1..3).for_each(|node| fs::remove_file(small_disk(&cluster, node).join("ballast")).unwrap());
    eventually("no alarm", async || {
        (status(&cluster).await["alarms"] == json!([])).then_some(())
    })
    .await;
    assert_eq!(cluster.run(["kv", "put", "new", "value"]).await.code, 0);
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn only_a_majority_of_full_disks_costs_the_history() {
    let Some(mut cluster) = start().await else {
        return;
    };
    let kv = cluster.client().kv();
    for version in 0..100 {
        kv.put(Put::new("routes", body(version))).await.unwrap();
    }
    // Without the history, which takes 15 MB in three checkpoints, this disk would have room for jobs.
    leave_free(&cluster, 2, 70 * MIB);
    await_notice(&cluster, "jobs").await;
    // A member that is down does not make a majority with it.
    leave_free(&cluster, 2, 25 * MIB);
    cluster.signal(1, rustix::process::Signal::STOP);
    assert_eq!(
        await_notice(&cluster, "keys").await["compacted_revision"],
        0
    );

    leave_free(&cluster, 1, 70 * MIB);
    cluster.signal(1, rustix::process::Signal::CONT);
    await_notice(&cluster, "history").await;
    assert!(
        cluster
            .log(0)
            .contains("compacting the history of keys early")
    );
    eventually("a compaction", async || {
        (status(&cluster).await["compacted_revision"] != 0).then_some(())
    })
    .await;
    assert!(cluster.is_running(2));
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn one_full_disk_costs_no_result_error_or_scheduled_run() {
    let Some(cluster) = start().await else {
        return;
    };
    let queue = queue(&cluster).await;
    let jobs = (0..41).map(|_| NewJob::new("job").keep_result(TTL));
    let put = queue.put_all(jobs).await.unwrap();
    ok(
        &cluster,
        &format!("schedule often runs {} --every 1s", body(0)),
    )
    .await;
    leave_free(&cluster, 2, 20 * MIB);
    await_notice(&cluster, "jobs").await;

    let mut claims = queue.take().max(41).await.unwrap();
    let error = "traceback ".repeat(50);
    claims.pop().unwrap().bury(&error).await.unwrap();
    for claim in claims {
        claim.ack_with(body(1)).await.unwrap();
    }
    let shown = async |at: usize| {
        cluster
            .run(["queue", "show", &put[at].number.to_string(), "-o", "json"])
            .await
            .stdout
    };
    assert!(shown(0).await.len() > body(1).len());
    assert!(shown(40).await.contains(&error));
    ok(&cluster, "purge runs").await;
    let runs = cluster.session(&cluster.client(), TTL).await.queue("runs");
    assert!(!runs.take().wait(TIMEOUT).await.unwrap().is_empty());
}

#[tokio::test]
async fn the_alarm_is_raised_once_jobs_leave_no_room_in_the_quota_for_any_queue() {
    let cluster = Cluster::start_with("lowspace", 1, &["--quota-backend-bytes=262144"]);
    cluster.leader().await;
    for name in (0..).map(|it: u32| it.to_string()) {
        if rejection(&cluster, &name, String::new()).await.is_some() {
            break;
        }
    }
    let status = await_notice(&cluster, "jobs").await;
    assert_eq!(status["alarms"], json!(["LOWSPACE"]));
    assert_eq!(status["space_notices"][0]["limit"], "quota");
}

#[tokio::test]
#[ignore = ".ci/run space"]
async fn a_disk_that_is_too_small_for_more_log_still_takes_small_jobs() {
    let Some(cluster) = start_on_disks(&[Some(48)], &[]) else {
        return;
    };
    cluster.leader().await;
    let is_measured =
        async || (disk_status(&cluster, 0).await["limited_by_free_space"] == true).then_some(());
    eventually("a measurement", is_measured).await;
    assert_eq!(rejection(&cluster, "q", "job".to_owned()).await, None);
}
