//! Checks that there is one history across disasters. Any server that responds must show every
//! acknowledged write and no write that a restore has undone, and must never reissue a number.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use conclave_client::{Client, Error, Get, KeyRange, Put, SessionOptions};
use tokio::time::timeout;

use crate::checkers::{Verdict, broken};

const NAME: &str = "one_history";
const PREFIX: &str = "ledger/";
/// Servers that the cluster has excluded never respond.
const RESPONDS_WITHIN: Duration = Duration::from_millis(700);
const NUMBERS: [&str; 4] = ["token", "timestamp", "job", "sequence number"];

#[derive(Debug, Default)]
pub(super) struct Ledger {
    attempts: u64,
    acknowledged: BTreeSet<Bytes>,
    /// The writes that were acknowledged when the snapshot was saved.
    saved: BTreeSet<Bytes>,
    undone: BTreeSet<Bytes>,
    newest: [u64; NUMBERS.len()],
}

impl Ledger {
    pub(super) fn save(&mut self) {
        self.saved.clone_from(&self.acknowledged);
    }

    pub(super) fn restore(&mut self) {
        self.undone.extend(&self.acknowledged - &self.saved);
        self.acknowledged.clone_from(&self.saved);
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
        Some(match lost.is_empty() && back.is_empty() {
            true => Ok(()),
            false => broken(
                NAME,
                format!("{server} lacks writes {lost:?}, and has rolled-back writes {back:?}"),
            ),
        })
    }

    /// Requests one of each of `NUMBERS`, and checks that it exceeds all earlier ones.
    pub(super) async fn count(&mut self, client: &Client) -> Result<Verdict, Error> {
        let session = client.session(SessionOptions::default()).await?;
        let lock = session.lock("fence").wait(super::WAIT_TIMEOUT).await?;
        let drawn = [
            lock.token(),
            client.timestamp().await?,
            session.queue("jobs").put("").await?.number,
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
