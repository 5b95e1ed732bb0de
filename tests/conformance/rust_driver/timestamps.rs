//! The driver's commands for the group `timestamps`.

use std::collections::BTreeSet;

use conclave_client::{Client, Error};
use tokio::task::JoinSet;

use super::{Driver, millis};

impl Driver {
    pub(super) async fn run_with_timestamps(&self, words: &[&str]) -> Result<String, Error> {
        let gc = |name: &str| {
            let name = name.to_owned();
            async move { self.session().await.map(|it| it.safe_point(name)) }
        };
        Ok(match words[1..] {
            ["timestamps", callers, calls] => {
                let caller = |_| increasing(self.client.clone(), calls.parse().unwrap());
                let callers = JoinSet::from_iter((0_u32..callers.parse().unwrap()).map(caller));
                let mut distinct = BTreeSet::new();
                for received in callers.join_all().await {
                    distinct.extend(received?);
                }
                format!("{} {}", distinct.len(), distinct.last().unwrap())
            }
            ["pin", name] => {
                let pin = gc(name).await?.pin().await?;
                let start = pin.timestamp().to_string();
                self.pins.lock().unwrap().insert(start.clone(), pin);
                start
            }
            ["check-pin", _, start] => {
                let pin = self.pins.lock().unwrap().remove(start).unwrap();
                let checked = pin.check().await;
                self.pins.lock().unwrap().insert(start.to_owned(), pin);
                checked.map(|()| String::new())?
            }
            ["unpin", start] => {
                self.pins.lock().unwrap().remove(start).unwrap().finish()?;
                String::new()
            }
            ["hold-at", name, id, at, ttl] => {
                let at = at.parse().unwrap();
                gc(name).await?.hold(id, at, millis(ttl)).await?;
                String::new()
            }
            ["unhold", name, id] => gc(name).await?.release(id).await?.to_string(),
            ["advance", name, keep] => gc(name).await?.advance(millis(keep)).await?.to_string(),
            _ => panic!("unknown command {words:?}"),
        })
    }
}

async fn increasing(client: Client, calls: u32) -> Result<Vec<u64>, Error> {
    let mut received = Vec::new();
    for _ in 0..calls {
        received.push(client.timestamp().await?);
    }
    assert!(received.is_sorted(), "a timestamp went back");
    Ok(received)
}
