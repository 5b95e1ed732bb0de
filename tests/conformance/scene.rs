//! The set-up and the checks that scenarios share.

use std::time::Duration;

use conclave_client::{Client, Get, JobOutcome, KeyRange, NewJob, Session};
use conclave_harness::Cluster;
use conclave_testkit::{Proxy, TIMEOUT, eventually};
use tokio::time::timeout;

use super::{
    driver::{Driver, Program},
    way::{Front, Way},
};
use crate::support::client::LONG;

/// The client under test, and its way to the members.
pub struct Subject {
    pub program: Program,
    pub way: Way,
}

impl Subject {
    /// `None` if a tool is missing.
    pub fn new(program: Option<Program>, way: Way) -> Option<Self> {
        let program = program.filter(|_| !way.is_missing())?;
        Some(Self { program, way })
    }

    pub async fn front(&self, members: &[String]) -> Front {
        self.way.to(members, self.program.protocol).await
    }
}

/// One server, the subject's way to it, and a client that connects directly.
pub struct Scene<'a> {
    pub cluster: Cluster,
    pub front: Front,
    pub client: Client,
    pub session: Session,
    program: &'a Program,
}

impl<'a> Scene<'a> {
    pub async fn new(subject: &'a Subject) -> Self {
        Self::with_flags(subject, &[]).await
    }

    pub async fn with_flags(subject: &'a Subject, flags: &'static [&'static str]) -> Self {
        let cluster = Cluster::start_with("conformance", 1, flags);
        cluster.leader().await;
        let front = subject.front(&cluster.endpoints()).await;
        Self::of(subject, cluster, front).await
    }

    /// Also returns the last link before the server, so that HAProxy and nginx see its faults too.
    pub async fn with_proxy(subject: &'a Subject) -> (Self, Proxy) {
        let cluster = Cluster::ready("conformance", 1).await;
        let proxy = Proxy::start(cluster.endpoints().remove(0)).await;
        let front = subject.front(&proxy.endpoints).await;
        (Self::of(subject, cluster, front).await, proxy)
    }

    async fn of(subject: &'a Subject, cluster: Cluster, front: Front) -> Self {
        let client = cluster.client();
        Self {
            session: cluster.session(&client, LONG).await,
            program: &subject.program,
            cluster,
            front,
            client,
        }
    }

    pub async fn driver(&self, ttl: Duration) -> Driver {
        connected(self.program.start(&self.front.endpoints, ttl)).await
    }

    /// Enqueues a job whose outcome is kept, and returns its number.
    pub async fn put(&self, queue: &str, job: impl Into<NewJob>) -> u64 {
        let job = job.into().keep_result(LONG);
        self.session.queue(queue).put(job).await.unwrap().number
    }

    pub async fn outcome(&self, job: u64) -> JobOutcome {
        let outcome = timeout(TIMEOUT, self.client.queues().wait(job)).await;
        outcome.expect("the job ends").unwrap()
    }

    /// Asserts that a `serve` command runs a new job of this queue.
    pub async fn assert_served(&self, queue: &str) {
        let job = self.put(queue, "sleep 0").await;
        assert_eq!(self.outcome(job).await, JobOutcome::Done("done".into()));
    }
}

/// Waits until a driver has its session and its connections.
pub async fn connected(mut driver: Driver) -> Driver {
    let grant = driver.send("lock started").granted().await;
    driver.ok(format!("release {}", grant.id)).await;
    driver
}

/// The number of holders and waiters of a lock or election.
pub async fn count_contenders(client: &Client, name: &str) -> Option<i64> {
    let keys = Get::from(KeyRange::prefix(format!("{name}/")));
    Some(client.kv().get(keys.count_only()).await.ok()?.count)
}

/// Waits until a lock or election has this many holders and waiters.
pub async fn contenders(client: &Client, name: &str, count: i64) {
    eventually(&format!("{count} contenders for {name}"), || async {
        (count_contenders(client, name).await? == count).then_some(())
    })
    .await;
}

/// Waits until a counter is above `value`, and returns it.
pub async fn counter_above(client: &Client, name: &str, value: i64) -> i64 {
    eventually(&format!("the counter {name} above {value}"), || async {
        client
            .counter_value(name)
            .await
            .ok()?
            .filter(|it| *it > value)
    })
    .await
}
