//! A standing backlog of large jobs. They wait so long that their bodies are in packs when faults
//! strike. Every acknowledged job must be delivered, with its own body.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use conclave_client::{Claim, Error, Queue, SessionOptions};
use tokio::time::sleep;

use super::{bodies, history::Completion, world::World};
use crate::{
    checkers::{Verdict, broken},
    rng::Rng,
};

pub(crate) const QUEUE: &str = "backlog";
/// The operation of delivering a job, which a run must have completed.
pub(crate) const DELIVERED: &str = "backlog-take";
const NAME: &str = "backlog_kept";
/// Jobs wait for about half a minute, and take 10 MB.
const JOBS: usize = 600;
const BODY_BYTES: (u64, u64) = (1_000, 32_000);
const PAUSE: Duration = Duration::from_millis(100);
const TTL: Duration = Duration::from_secs(5);

struct Caller {
    world: Arc<World>,
    rng: Rng,
    /// The newest ID of a body.
    newest: u64,
    /// The ID of each acknowledged job that was not delivered yet, by its number.
    waiting: BTreeMap<u64, u64>,
}

/// Runs until the world stops, and then drains the queue.
pub(crate) async fn run(world: Arc<World>, rng: Rng) {
    let client = world.endpoints.client();
    let client = client.expect("other clients already use these endpoints");
    let mut caller = Caller {
        world,
        rng,
        newest: 0,
        waiting: BTreeMap::new(),
    };
    loop {
        let options = SessionOptions {
            ttl: TTL,
            ..SessionOptions::default()
        };
        if let Ok(session) = client.session(options).await {
            let queue = session.queue(QUEUE);
            while !caller.world.is_stopping() && caller.step(&queue).await.is_ok() {
                sleep(PAUSE).await;
            }
            while caller.world.is_stopping() && caller.take(&queue, 50).await.is_ok() {
                let stats = client.queues().stats(QUEUE).await;
                if stats.is_ok_and(|it| super::crew::left(it.as_slice()) == 0) {
                    return caller.world.note(caller.is_drained());
                }
            }
        }
        sleep(PAUSE).await;
    }
}

impl Caller {
    async fn step(&mut self, queue: &Queue) -> Result<(), Error> {
        if self.waiting.len() < JOBS {
            self.put(queue).await
        } else {
            self.take(queue, 2).await
        }
    }

    async fn put(&mut self, queue: &Queue) -> Result<(), Error> {
        let ids = self.newest + 1..=self.newest + 20;
        self.newest = *ids.end();
        let body = |id| bodies::sized(id, self.rng.between(BODY_BYTES.0, BODY_BYTES.1));
        let put = queue.put_all(Vec::from_iter(ids.clone().map(body))).await?;
        self.waiting.extend(put.iter().map(|it| it.number).zip(ids));
        Ok(())
    }

    async fn take(&mut self, queue: &Queue, max: u32) -> Result<(), Error> {
        let claims = queue.take().max(max).wait(PAUSE).await?;
        for claim in &claims {
            let verdict = self.delivered(claim);
            self.world.note(verdict);
            self.world.completed(DELIVERED, "ok", Completion::Ok);
        }
        if claims.is_empty() {
            Ok(())
        } else {
            queue.ack_all(claims).await.map(drop)
        }
    }

    /// A job may be unknown: its put had no response, or it is delivered again.
    fn delivered(&mut self, claim: &Claim) -> Verdict {
        let number = claim.number();
        let id = bodies::id(claim.body()).ok_or_else(|| bodies::violation(number))?;
        match self.waiting.remove(&number) {
            Some(own) if own != id => broken(NAME, format!("job {number} has another's body")),
            _ => Ok(()),
        }
    }

    fn is_drained(&self) -> Verdict {
        match Vec::from_iter(self.waiting.keys()) {
            lost if lost.is_empty() => Ok(()),
            lost => broken(NAME, format!("the jobs {lost:?} were never delivered")),
        }
    }
}
