//! The ordering workload: a client has a queue of its own, which either halts on dead jobs or has
//! fair, concurrent groups. It lists the queue after every other call, and drains it at the end.

use std::{sync::Arc, time::Duration};

use conclave_client::{
    Claim, Client, Error, JobInfo, JobStatus, NewJob, Queue, QueueOptions, QueueOrdering,
    QueuePolicy, QueueSettings, SessionOptions,
};
use tokio::time::sleep;

use super::{history::Completion, world::World};
use crate::{
    checkers::ordering::{Listed, OrderChecker, concurrency},
    rng::Rng,
};

/// The listings that a run must have checked: one with a dead job, and one with a held job.
pub(crate) const REQUIRED: [&str; 2] = [DEAD, HELD];
const DEAD: &str = "list-dead";
const HELD: &str = "list-held";
const TTL: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(10);
/// Keeps the whole queue within one listing.
const JOBS_MAX: u64 = 12;

struct Caller {
    world: Arc<World>,
    client: Client,
    name: String,
    rng: Rng,
    checker: OrderChecker,
    /// The number of completed writes. It orders them for the checker, as revisions would.
    writes: u64,
    batches: u64,
    /// Each with the value of `writes` when it was claimed.
    claims: Vec<(Claim, u64)>,
}

/// Runs until the future is dropped.
pub(crate) async fn run(world: Arc<World>, halts: bool, rng: Rng) {
    let client = world.endpoints.client();
    let mut caller = Caller {
        client: client.expect("other clients already use these endpoints"),
        world,
        name: if halts { "halting" } else { "fair" }.to_owned(),
        rng,
        checker: OrderChecker::new(halts),
        writes: 0,
        batches: 0,
        claims: Vec::new(),
    };
    while caller.configure(halts).await.is_err() {
        sleep(PAUSE).await;
    }
    loop {
        caller.use_one_session().await;
        sleep(PAUSE).await;
    }
}

impl Caller {
    async fn configure(&self, halts: bool) -> Result<(), Error> {
        let ordering = QueueOrdering {
            halt_on_dead: Some(halts),
            group_concurrency: Some(concurrency(halts)),
            fair: Some(!halts),
        };
        let settings = QueueSettings {
            backoff_ms: Some(20),
            jobs_max: Some(JOBS_MAX),
            ..QueueSettings::default()
        };
        let policy = QueuePolicy {
            backoff_ms_max: Some(100),
            ..QueuePolicy::default()
        };
        let options = QueueOptions {
            settings: Some(settings),
            policy: Some(policy),
            ordering: Some(ordering),
            ..QueueOptions::default()
        };
        self.client.queues().configure(&self.name, options).await
    }

    async fn use_one_session(&mut self) {
        let options = SessionOptions {
            ttl: TTL,
            ..SessionOptions::default()
        };
        let Ok(session) = self.client.session(options).await else {
            return;
        };
        let queue = session.queue(&self.name);
        while !session.remaining().is_zero() {
            if self.write(&queue).await.is_ok() {
                self.writes += 1;
            }
            self.check().await;
            sleep(PAUSE).await;
        }
        self.claims.clear();
    }

    async fn write(&mut self, queue: &Queue) -> Result<(), Error> {
        let first = if self.world.is_stopping() { 4 } else { 0 };
        match self.rng.between(first, 11) {
            0 | 1 => self.replace(queue).await,
            2 => queue.put_all(self.grouped()).await.map(drop),
            3 => queue.put_all(self.fan_in()).await.map(drop),
            4 => self.client.queues().redrive(&self.name).await.map(drop),
            5..=9 if !self.claims.is_empty() => self.finish().await,
            _ => {
                let claims = queue.take().max(4).try_now().await?.into_iter();
                self.claims.extend(claims.map(|it| (it, self.writes)));
                Ok(())
            }
        }
    }

    async fn replace(&mut self, queue: &Queue) -> Result<(), Error> {
        let put = queue.put(NewJob::new("").key("key").replace()).await?;
        self.checker.replaced(put.number, self.writes);
        Ok(())
    }

    fn grouped(&mut self) -> Vec<NewJob> {
        let group = self.rng.below(2).to_string();
        vec![NewJob::new("").group(group).attempts(2); 3]
    }

    /// A waiter, whose body names its batch, and two members.
    fn fan_in(&mut self) -> [NewJob; 3] {
        self.batches += 1;
        let batch = format!("{}-{}", self.name, self.batches);
        let member = NewJob::new("").batch(&batch);
        let waiter = NewJob::new(batch.clone()).after(batch);
        [waiter, member.clone(), member]
    }

    async fn finish(&mut self) -> Result<(), Error> {
        let (claim, since) = self.claims.remove(self.rng.index(self.claims.len()));
        if self.world.is_stopping() || self.rng.chance(750_000) {
            self.checker.acking(claim.number(), since);
            claim.ack().await
        } else if self.rng.chance(500_000) {
            claim.nack("failed").await
        } else {
            claim.bury("failed").await
        }
    }

    async fn check(&mut self) {
        if let Ok(jobs) = self.client.queues().jobs_after(&self.name, 0, false).await {
            let jobs = Vec::from_iter(jobs.into_iter().map(listed));
            self.world.note(self.checker.check(&jobs, self.writes));
            if jobs.iter().any(|job| job.is_dead) {
                self.world.completed(DEAD, "ok", Completion::Ok);
            }
            if jobs.iter().any(|job| job.is_held) {
                self.world.completed(HELD, "ok", Completion::Ok);
            }
        }
    }
}

fn listed(mut info: JobInfo) -> Listed {
    let job = info.job.take().unwrap_or_default();
    Listed {
        number: info.number,
        after: String::from_utf8_lossy(&job.body).into_owned(),
        is_claimed: info.status() == JobStatus::Claimed,
        is_dead: info.status() == JobStatus::Dead,
        is_held: !info.held_for.is_empty(),
        group: job.group,
        batch: job.batch,
    }
}
