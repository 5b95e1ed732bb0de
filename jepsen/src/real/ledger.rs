//! Checks that there is one history across disasters. Any server that responds must show every
//! acknowledged write and no write that a restore has undone, and must never reissue a number.
//! The same holds for waiting jobs, whose bodies must be intact.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use conclave_client::{Client, Error, Get, KeyRange, Put, SessionOptions};
use tokio::time::timeout;

use super::bodies;
use crate::checkers::{Verdict, broken};

const NAME: &str = "one_history";
const PREFIX: &str = "ledger/";
/// Servers that the cluster has excluded never respond.
const RESPONDS_WITHIN: Duration = Duration::from_millis(700);
const QUEUE: &str = "jobs";
const BODY_BYTES: u64 = 10_000;
const NUMBERS: [&str; 4] = ["token", "timestamp", "job", "sequence number"];

#[derive(Debug, Default)]
pub(super) struct Ledger {
    attempts: u64,
    acknowledged: BTreeSet<Bytes>,
    /// The writes that were acknowledged when the snapshot was saved.
    saved: BTreeSet<Bytes>,
    undone: BTreeSet<Bytes>,
    newest: [u64; NUMBERS.len()],
    /// The IDs in the bodies of the waiting jobs, and how many of them the snapshot has.
    jobs: Vec<u64>,
    saved_jobs: usize,
}

impl Ledger {
    pub(super) fn save(&mut self) {
        self.saved.clone_from(&self.acknowledged);
        self.saved_jobs = self.jobs.len();
    }

    pub(super) fn restore(&mut self) {
        self.undone.extend(&self.acknowledged - &self.saved);
        self.acknowledged.clone_from(&self.saved);
        self.jobs.truncate(self.saved_jobs);
    }

    /// Notes that all data is gone. Sequences are data, and begin again; the other numbers must not.
    pub(super) fn lose_all(&mut self) {
        self.undone.append(&mut self.acknowledged);
        self.jobs.clear();
        let [.., sequence] = &mut self.newest;
        *sequence = 0;
    }

    /// Tries to write a new key. Returns whether that was acknowledged.
    pub(super) async fn write(&mut self, client: &Client) -> bool {
        self.attempts += 1;
        let (kv, key) = (
            client.kv(),
            Bytes::from(format!("{PREFIX}{}", self.attempts)),
        );
        let put = timeout(RESPONDS_WITHIN, kv.put(Put::new(key.clone(), ""))).await;
        matches!(put, Ok(Ok(_))) && self.acknowledged.insert(key)
    }

    /// Checks a linearizable read. Returns `None` if there is no response.
    pub(super) async fn read(&self, client: &Client, server: &str) -> Option<Verdict> {
        let kv = client.kv();
        let found = timeout(RESPONDS_WITHIN, kv.get(Get::new(KeyRange::prefix(PREFIX)))).await;
        let found = BTreeSet::from_iter(found.ok()?.ok()?.kvs.into_iter().map(|it| it.key));
        let (lost, back) = (&self.acknowledged - &found, &self.undone & &found);
        Some(if lost.is_empty() && back.is_empty() {
            Ok(())
        } else {
            broken(
                NAME,
                format!("{server} lacks writes {lost:?}, and has rolled-back writes {back:?}"),
            )
        })
    }

    /// Checks that a member lists the waiting jobs, with their bodies.
    pub(super) async fn read_jobs(&self, client: &Client, server: &str) -> Result<Verdict, Error> {
        let (mut found, mut after) = (Vec::new(), 0);
        while let page @ [.., last] = &client.queues().jobs_after(QUEUE, after, false).await?[..] {
            after = last.number;
            for info in page {
                match info.job.as_ref().and_then(|job| bodies::id(&job.body)) {
                    Some(id) => found.push(id),
                    None => return Ok(Err(bodies::violation(info.number))),
                }
            }
        }
        Ok(if found == self.jobs {
            Ok(())
        } else {
            broken(
                NAME,
                format!("{server} has the jobs {found:?}, not {:?}", self.jobs),
            )
        })
    }

    /// Requests one of each of `NUMBERS`, and checks that it exceeds all earlier ones.
    pub(super) async fn count(&mut self, client: &Client) -> Result<Verdict, Error> {
        let session = client.session(SessionOptions::default()).await?;
        let lock = session.lock("fence").wait(super::WAIT_TIMEOUT).await?;
        self.attempts += 1;
        self.jobs.push(self.attempts);
        let body = bodies::sized(self.attempts, BODY_BYTES);
        let drawn = [
            lock.token(),
            client.timestamp().await?,
            session.queue(QUEUE).put(body).await?.number,
            session.sequence("numbers").next("").await?.number,
        ];
        lock.release().await?;
        let before = std::mem::replace(&mut self.newest, drawn);
        Ok(
            match (0..drawn.len()).find(|at| drawn[*at] <= before[*at]) {
                Some(at) => broken(
                    NAME,
                    format!("{} {} issued after {}", NUMBERS[at], drawn[at], before[at]),
                ),
                None => Ok(()),
            },
        )
    }
}
