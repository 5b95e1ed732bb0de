//! Tests workers that serve several queues, in Rust and on the command line.

use std::{io, time::Duration};

use conclave_client::{
    Client, Job, NewJob, QueueSet,
    tasks::{Router, Task},
};
use conclave_harness::Cluster;
use conclave_testkit::soon;
use tokio::sync::mpsc;

use crate::support::{
    client::reason,
    queues::{jobs, ok, queue, takes_above},
    users::{add_users, login},
};

async fn fill(client: &Client, queues: &[&str], count: usize) {
    for queue in queues {
        let jobs = vec!["x"; count];
        client.queue(*queue).put_all(jobs).await.unwrap();
    }
}

/// Runs this many jobs one at a time, and returns their queues.
async fn served(queues: QueueSet, count: usize) -> String {
    let (sender, mut started) = mpsc::unbounded_channel();
    let worker = tokio::spawn(queues.worker().run(move |job: Job| {
        sender.send(job.queue().to_owned()).unwrap();
        async { io::Result::Ok(()) }
    }));
    let mut names = String::new();
    for _ in 0..count {
        names += &soon(started.recv()).await.unwrap();
    }
    worker.abort();
    names
}

#[tokio::test]
async fn busy_queues_take_turns_among_empty_ones_unless_they_are_in_order() {
    let cluster = Cluster::ready("several-turns", 1).await;
    let client = cluster.client();
    fill(&client, &["a", "b", "c", "x", "y"], 3).await;
    let empty = (0..97).map(|n| format!("empty-{n}"));
    let names = ["a", "b", "a"].map(String::from).into_iter();
    let names = names.chain(empty).chain(["c".to_owned()]);
    assert_eq!(served(client.queue_set(names), 9).await, "abcabcabc");
    let in_order = client.queue_set(["y", "x"]).in_order();
    assert_eq!(served(in_order, 6).await, "yyyxxx");

    fill(&client, &["d", "e", "f"], 2).await;
    let queues = client.queue_set(["d", "e", "f"]);
    for expected in ["dde", "ffe"] {
        let claims = queues.take().max(3).await.unwrap();
        let names = String::from_iter(claims.iter().map(|claim| claim.queue()));
        assert_eq!(names, expected);
        client.queue("d").ack_all(claims).await.unwrap();
    }
}

#[tokio::test]
async fn an_idle_worker_waits_in_all_queues_and_a_busy_one_in_none() {
    const HOLD: Task<()> = Task::new("hold");
    let cluster = Cluster::ready("several-busy", 1).await;
    let client = cluster.client();
    let router = Router::new().route(HOLD, async |(), _| std::future::pending().await);
    let worker = tokio::spawn(client.queue_set(["a", "b"]).worker().run_tasks(router));
    for queue in ["a", "b"] {
        takes_above(&client, queue, 0).await;
    }
    for queue in ["b", "a"] {
        let job = HOLD.job(&()).unwrap();
        client.queue(queue).put(job).await.unwrap();
    }
    jobs(&client, "b", (0, 1)).await;
    jobs(&client, "a", (1, 0)).await;
    worker.abort();

    let queues = client.queue_set(["c", "d"]);
    tokio::select! {
        claims = queues.take() => panic!("{claims:?}"),
        _ = takes_above(&client, "d", 0) => {}
    }
    queues.withdrawn().await;
    fill(&client, &["d"], 1).await;
    let mut claim = queues.take().try_now().await.unwrap().remove(0);
    assert_eq!(claim.attempt(), 1);
    claim.ack_and_put([NewJob::new("next")]).await.unwrap();
    jobs(&client, "d", (1, 0)).await;
}

#[tokio::test]
async fn a_worker_with_a_wrong_list_fails_and_claims_nothing() {
    let cluster = Cluster::ready("several-wrong", 1).await;
    add_users(&cluster).await;
    let ann = login(&cluster, "ann");
    fill(&ann, &["mail"], 1).await;
    let many = Vec::from_iter((0..101).map(|n| n.to_string()));
    for (queues, expected) in [
        (ann.queue_set([""; 0]), "INVALID_ARGUMENT"),
        (ann.queue_set(many), "INVALID_ARGUMENT"),
        (ann.queue_set(["mail", ""]), "INVALID_NAME"),
        (ann.queue_set(["mail", "billing"]), "PERMISSION_DENIED"),
    ] {
        assert_eq!(reason(queues.take().try_now().await), expected);
        let worker = queues.worker().run(async |_| io::Result::Ok(()));
        assert_eq!(reason(soon(worker).await), expected);
    }
    let claims = ann.queue("mail").take().wait(Duration::ZERO).await.unwrap();
    assert_eq!(claims[0].attempt(), 1);
}

#[tokio::test]
async fn the_command_drains_all_its_queues_and_reports_what_each_has_left() {
    let cluster = Cluster::ready("several-command", 1).await;
    let client = cluster.client();
    let work = async |queues: &str| {
        let line = format!("work {queues} --drain -- printenv CONCLAVE_QUEUE");
        let ended = queue(&cluster, &line).await;
        assert_eq!(ended.code, 0, "{ended:?}");
        (ended.stdout.replace('\n', ""), ended.stderr)
    };
    fill(&client, &["a", "b"], 2).await;
    assert_eq!(work("a empty b a").await.0, "abab");
    fill(&client, &["a", "b"], 2).await;
    assert_eq!(work("b a --in-order").await.0, "bbaa");

    fill(&client, &["a", "slow"], 3).await;
    ok(&cluster, "pause a").await;
    ok(&cluster, "put b x --delay 1h").await;
    ok(&cluster, "create slow --rate 4/s").await;
    let (ran, left) = work("a b slow a").await;
    assert_eq!(ran, "slowslowslow");
    let expected = "conclave: `a` still has 3 jobs: paused\n\
                    conclave: `b` still has 1 job: not yet ready\n";
    assert_eq!(left, expected);

    let many = Vec::from_iter((0..101).map(|n| n.to_string())).join(" ");
    let rejected = queue(&cluster, &format!("work {many} -- true")).await;
    assert_eq!(rejected.code, 64, "{rejected:?}");
}
