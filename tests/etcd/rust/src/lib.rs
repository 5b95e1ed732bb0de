//! The command line and the connections of two programs that use the `etcd-client` crate: the test in
//! `main.rs`, and the benchmarks' driver in `bench/rust`.

mod access;

use std::{collections::BTreeMap, time::Duration};

pub use access::Access;
use etcd_client::{Client, Error};

/// The parsed command line: options and positional names.
pub struct Arguments {
    pub options: BTreeMap<String, String>,
    pub names: Vec<String>,
}

impl Arguments {
    /// Returns `None` unless every option has a value, and is among `numbers` or `others`.
    pub fn read(
        arguments: impl Iterator<Item = String>,
        numbers: &[&str],
        others: &[&str],
    ) -> Option<Self> {
        let (mut options, mut names) = (BTreeMap::new(), Vec::new());
        let mut arguments = arguments;
        while let Some(argument) = arguments.next() {
            let Some(option) = argument.strip_prefix("--") else {
                names.push(argument);
                continue;
            };
            let value = arguments.next()?;
            let is_number = numbers.contains(&option) && value.parse::<usize>().is_ok();
            if !is_number && !others.contains(&option) {
                return None;
            }
            options.insert(option.to_owned(), value);
        }
        Some(Self { options, names })
    }

    pub fn list(&self, option: &str) -> Vec<String> {
        let value = self.options.get(option).map_or("", String::as_str);
        let items = value.split(',').filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }

    pub fn number(&self, option: &str, default: usize) -> usize {
        let value = self.options.get(option);
        value.map_or(default, |value| value.parse().expect("already checked"))
    }
}

/// Connects to the endpoints, and waits until they serve requests.
pub async fn connect(endpoints: &[String], access: &Access) -> Result<Client, Error> {
    const TRIES: u32 = 100;
    let mut client = access.connect(endpoints).await?;
    for _ in 0..TRIES {
        if client.get("a", None).await.is_ok() {
            return Ok(client);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    client.get("a", None).await?;
    Ok(client)
}
