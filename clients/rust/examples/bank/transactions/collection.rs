//! Deletes the versions and commit records that no transaction can need any more.

use std::time::Duration;

use conclave_client::{Client, Get, KeyRange, KeyValue, Put};

use super::{Error, Fence, Lock, Store, done, newest, parsed, safe, version};

impl Store {
    /// Collects once, and returns the safe point. The last `keep` stays readable. Any number of
    /// processes may collect at once, and may stop at any step.
    pub async fn collect(&self, keep: Duration) -> Result<u64, Error> {
        let (handle, fence) = self.enter().await?;
        let safe_point = handle.advance(keep).await?;
        for cluster in &self.clusters {
            // From now on, a client that has lost its pin can neither read nor add a lock here.
            cluster.kv().put(Put::new(safe(safe_point), "")).await?;
            self.settle_older_locks(cluster, safe_point).await?;
        }
        // Only now is no lock left, in any cluster, whose outcome depends on an older `done/` key.
        for cluster in &self.clusters {
            for key in [done, safe] {
                let older = KeyRange::between(key(0), key(safe_point));
                self.delete(cluster, older, &fence).await?;
            }
            self.delete_old_versions(cluster, safe_point, &fence)
                .await?;
        }
        Ok(safe_point)
    }

    async fn settle_older_locks(&self, cluster: &Client, safe_point: u64) -> Result<(), Error> {
        loop {
            let all = cluster
                .kv()
                .get(Get::new(KeyRange::prefix("bank/lock/")))
                .await?;
            let locks = all
                .kvs
                .iter()
                .filter_map(|kv| Some((key_of(kv), Lock::parse(kv)?)));
            let older = Vec::from_iter(locks.filter(|(_, lock)| lock.start < safe_point));
            if older.is_empty() {
                return Ok(());
            }
            for (key, lock) in older {
                self.settle(key, &lock).await?;
            }
        }
    }

    async fn delete_old_versions(
        &self,
        cluster: &Client,
        safe_point: u64,
        fence: &Fence,
    ) -> Result<(), Error> {
        let (kv, mut from) = (cluster.kv(), "bank/data/".to_owned());
        loop {
            let next = Get::new(KeyRange::between(from, "bank/data0"));
            let next = kv.get(next.limit(1).keys_only()).await?;
            let Some(key) = next.kvs.first().map(key_of) else {
                return Ok(());
            };
            // A read at the safe point needs the newest version below it, unless that is a deletion.
            if let Some(needed) = kv.get(newest(key, safe_point)).await?.kvs.first() {
                let older = if parsed(needed).is_null() {
                    KeyRange::between(version(key, 0), version(key, safe_point))
                } else {
                    KeyRange::between(version(key, 0), needed.key.clone())
                };
                self.delete(cluster, older, fence).await?;
            }
            from = version(key, u64::MAX);
        }
    }
}

/// The K in `lock/K` or `data/K@TIMESTAMP`.
fn key_of(kv: &KeyValue) -> &str {
    let whole = std::str::from_utf8(&kv.key).expect("a key of this program");
    let rest = whole.splitn(3, '/').last().expect("a key of this program");
    rest.split_once('@').map_or(rest, |(key, _)| key)
}
