//! Tests the rates and pauses of groups through the Rust client.

use std::{fs, io, sync::Mutex, time::Duration};

use conclave_client::{
    Client, Error, GroupInfo, GroupLimits, GroupRate, Job, JobStatus, NewJob, Next,
    tasks::{Router, Task, TaskError},
    testing::drain_allowing_real_cluster as drain,
};
use conclave_harness::Cluster;
use conclave_testkit::{eventually, in_repository, soon};

use crate::support::{
    cli::ok,
    client::{options, reason},
    snapshots::{restore, save},
    users::{add_users, login},
};

const HOUR: Duration = Duration::from_secs(3_600);
const HOUR_MS: u64 = 3_600_000;

/// The README's recipe, with a mock of the tenants' servers.
mod recipe {
    include!("groups/recipe.rs");

    struct Response {
        status: u16,
        retry_after: Option<String>,
    }

    static CALLS: std::sync::Mutex<Vec<String>> = std::sync::Mutex::new(Vec::new());

    /// Acme's server rejects its first two calls.
    async fn post(tenant: &str, body: &[u8]) -> Result<Response, String> {
        let mut calls = CALLS.lock().unwrap();
        calls.push(format!("{tenant}: {}", String::from_utf8_lossy(body)));
        let count = calls.iter().filter(|call| call.starts_with(tenant)).count();
        let (status, retry_after) = match (tenant, count) {
            ("acme", 1) => (429, Some("3600".to_owned())),
            ("acme", 2) => (503, Some("Fri, 31 Dec 1999 23:59:59 GMT".to_owned())),
            _ => (204, None),
        };
        Ok(Response {
            status,
            retry_after,
        })
    }

    #[tokio::test]
    async fn a_tenant_that_says_retry_after_is_left_alone_and_keeps_its_order() {
        let cluster = super::Cluster::ready("groups-recipe", 1).await;
        let client = cluster.client();
        enqueue(&client).await.unwrap();
        let jobs = [("acme", "2"), ("bolt", "1"), ("bolt", "2")];
        let jobs = jobs.map(|(tenant, body)| NewJob::new(body).group(tenant));
        client.queue("hooks").put_all(jobs).await.unwrap();

        let is_called = || async { (CALLS.lock().unwrap().len() >= 3).then_some(()) };
        let worker = client.queue("hooks").worker();
        let worker = worker.until(super::eventually("three calls", is_called));
        super::soon(worker.run(deliver)).await.unwrap();
        let first = "acme: order 17 is paid";
        assert_eq!(*CALLS.lock().unwrap(), [first, "bolt: 1", "bolt: 2"]);
        let acme = super::group(&client, "hooks", "acme").await;
        assert!(acme.paused && acme.left_ms() > 3_000_000, "{acme:?}");

        let drained = super::drain(&client, "hooks", deliver).await.unwrap();
        assert_eq!((drained.completed, drained.errors), (2, Vec::new()));
        assert_eq!(CALLS.lock().unwrap()[3..], [first, first, "acme: 2"]);
    }
}

async fn group(client: &Client, queue: &str, name: &str) -> GroupInfo {
    client.queues().group(queue, name).await.unwrap().unwrap()
}

fn names(groups: &[GroupInfo]) -> Vec<&str> {
    groups.iter().map(|group| &group.name[..]).collect()
}

/// Claims all jobs that can start, completes them, and returns their groups.
async fn run_ready(client: &Client) -> Vec<String> {
    let queue = client.queue("q");
    let claims = queue.take().max(100).try_now().await.unwrap();
    let groups = claims.iter().map(|job| job.group().to_owned()).collect();
    queue.ack_all(claims).await.unwrap();
    groups
}

#[test]
fn the_readme_shows_the_recipe_that_runs_here() {
    let readme = fs::read_to_string(in_repository("clients/rust/README.md")).unwrap();
    assert!(readme.contains(include_str!("groups/recipe.rs")));
}

#[tokio::test]
async fn a_drain_skips_a_pause_with_an_end_like_a_delay_and_leaves_one_without() {
    let cluster = Cluster::ready("groups-drain", 1).await;
    let client = cluster.client();
    client.queues().pause_group("q", "stopped").await.unwrap();
    let hourly = GroupLimits::default().rate(1, HOUR);
    client
        .queues()
        .limit_group("q", "slow", hourly)
        .await
        .unwrap();
    let jobs = [
        NewJob::new("never").group("stopped").delay(HOUR),
        NewJob::new("slow").group("slow"),
        NewJob::new("too slow").group("slow"),
        NewJob::new("snoozes").group("busy"),
        NewJob::new("third hour").delay(3 * HOUR),
    ];
    client.queue("q").put_all(jobs).await.unwrap();
    let ran = Mutex::new(Vec::new());
    let work = |job: Job| {
        ran.lock().unwrap().push(job.body().clone());
        let next = if job.group() == "busy" && job.snoozes() < 2 {
            Next::snooze_group(2 * HOUR)
        } else {
            Next::default()
        };
        async { io::Result::Ok(next) }
    };
    let drained = drain(&client, "q", work).await.unwrap();
    assert_eq!((drained.completed, drained.remaining), (3, 2));
    let left = client.queues().queue("q").await.unwrap().unwrap();
    assert_eq!(left.delayed, 1);
    let expected = ["slow", "snoozes", "snoozes", "third hour", "snoozes"];
    assert_eq!(*ran.lock().unwrap(), expected);
    assert!(group(&client, "q", "stopped").await.paused);
}

#[tokio::test]
async fn a_snooze_pauses_the_group_only_with_a_live_claim_and_write_permission() {
    const CALL: Task<()> = Task::new("call");
    let cluster = Cluster::ready("groups-snooze", 1).await;
    add_users(&cluster).await;
    let root = login(&cluster, "root");
    let queues = root.queues();
    let session = login(&cluster, "ann").session(options()).await.unwrap();
    let mail = session.queue("mail");
    let jobs = ["task", "stale", "denied"].map(|name| CALL.job(&()).unwrap().group(name));
    mail.put_all(jobs).await.unwrap();

    let router = Router::new().route(CALL, async |(), _| Err(TaskError::snooze_group(HOUR)));
    let mut claims = soon(mail.take().max(3)).await.unwrap();
    let denied = claims.pop().unwrap();
    let stale = claims.pop().unwrap();
    claims.remove(0).release().await.unwrap();
    let worker = tokio::spawn(mail.worker().run_tasks(router));
    let is_paused = async || group(&root, "mail", "task").await.paused.then_some(());
    eventually("the pause", is_paused).await;
    worker.abort();

    let numbers = [stale.number()];
    queues.reschedule(&numbers, HOUR, true).await.unwrap();
    let snoozed = stale.snooze_group(HOUR).await;
    assert!(matches!(snoozed, Err(Error::ClaimLost { .. })));
    assert!(!group(&root, "mail", "stale").await.paused);

    ok(&cluster, "role revoke mailer --queue mail --user root:pw").await;
    let number = denied.number();
    denied.snooze_group(Duration::MAX).await.unwrap();
    let job = queues.job(number).await.unwrap().unwrap();
    assert_eq!((job.status(), job.attempts), (JobStatus::Delayed, 0));
    assert!((23 * HOUR_MS..=24 * HOUR_MS).contains(&job.left_ms()));
    assert!(!group(&root, "mail", "denied").await.paused);
}

#[tokio::test]
async fn groups_are_listed_by_backlog_or_in_pages_by_name() {
    let cluster = Cluster::ready("groups-list", 1).await;
    let client = cluster.client();
    let queues = client.queues();
    for range in [0..1_000, 999..1_005] {
        let jobs = range.map(|n| NewJob::new("x").group(format!("g{n:04}")));
        client.queue("q").put_all(jobs).await.unwrap();
    }
    queues.pause_group("q", "idle").await.unwrap();

    let all = queues.groups("q").all().await.unwrap();
    assert!(all.len() == 1_006 && names(&all).is_sorted());
    let largest = queues.groups("q").largest(1).await.unwrap();
    assert_eq!(names(&largest.groups), ["g0999"]);
    assert_eq!((largest.groups[0].waiting, largest.total), (2, 1_006));
    let paused = queues.groups("q").paused_only().all().await.unwrap();
    assert_eq!(names(&paused), ["idle"]);
    assert_eq!(queues.group("q", "g").await.unwrap(), None);
    assert_eq!(reason(queues.group("q", "").await), "INVALID_ARGUMENT");
    assert_eq!(
        reason(queues.pause_group("q", "").await),
        "INVALID_ARGUMENT"
    );
}

#[tokio::test]
async fn rates_pauses_and_limits_outlast_a_restart_and_a_restore() {
    let mut cluster = Cluster::ready("groups-restore", 1).await;
    let client = cluster.client();
    let queues = client.queues();
    let hourly = GroupRate {
        rate_max: Some(1),
        rate_period_ms: Some(HOUR_MS),
        ..GroupRate::default()
    };
    queues.configure("q", hourly).await.unwrap();
    let groups = ["spent", "spent", "stopped", "timed", "wide", "wide", "wide"];
    let jobs = groups.map(|group| NewJob::new("x").group(group));
    queues.pause_group("q", "stopped").await.unwrap();
    queues.pause_group_for("q", "timed", HOUR).await.unwrap();
    queues.pause_group("q", "wide").await.unwrap();
    client.queue("q").put_all(jobs).await.unwrap();
    let wide = GroupLimits::default().rate(1, HOUR).burst(3).concurrency(2);
    queues.limit_group("q", "wide", wide).await.unwrap();
    assert_eq!(run_ready(&client).await, ["spent"]);
    save(&cluster, "").await;

    cluster.kill(0);
    cluster.spawn(0);
    assert_restored(&cluster).await;
    restore(&mut cluster).await;
    assert_restored(&cluster).await;
}

/// Checks the state that the test above has saved, and then changes it.
async fn assert_restored(cluster: &Cluster) {
    cluster.leader().await;
    let client = cluster.client();
    assert_eq!(run_ready(&client).await, [""; 0]);
    assert!(group(&client, "q", "spent").await.at_rate_limit);
    assert_eq!(group(&client, "q", "stopped").await.left_ms, None);
    let timed = group(&client, "q", "timed").await;
    assert!((HOUR_MS / 2..=HOUR_MS).contains(&timed.left_ms()));
    client.queues().resume_group("q", "wide").await.unwrap();
    assert_eq!(run_ready(&client).await, ["wide", "wide"]);
}
