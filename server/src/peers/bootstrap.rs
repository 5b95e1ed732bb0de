//! Keeps empty servers from bootstrapping a second cluster beside one that their list names.
//!
//! A cluster's ID follows from its list and token. So if the list of a running cluster is extended,
//! its new servers get another ID, and enough of them would serve an empty state.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use tokio::time::{self, Instant};

use super::{Dialler, request_membership};
use crate::config::options::{Options, Url};

/// The pause between two rounds of asking. It bounds how late the server starts once the conflict
/// is resolved, and each round dials the listed servers.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// How often the reason for waiting is logged, so that it stays in recent logs without flooding
/// them.
const LOG_EVERY: Duration = Duration::from_secs(30);

/// The other servers on the list of an empty one.
#[derive(Debug)]
pub struct Founders {
    cluster: u64,
    others: Vec<Url>,
    dialler: Dialler,
    /// The cluster that each has last reported, by its position, if that was another one.
    foreign: BTreeMap<usize, u64>,
}

impl Founders {
    /// `None` if the list has no others, or the options are invalid, which the start reports.
    pub fn new(options: &Options) -> Option<Self> {
        let (alone, others) = options.split_cluster().ok().filter(|it| !it.1.is_empty())?;
        Some(Self {
            cluster: options.validate().ok()?.topology.cluster,
            others,
            dialler: Dialler::new(alone.peer_mode, alone.peer_tls.as_ref()).ok()?,
            foreign: BTreeMap::new(),
        })
    }

    /// Asks all once, and returns whether none is known to be in another cluster. Silence changes
    /// nothing: founders start in any order, and a member of another cluster may just be restarting.
    async fn agree(&mut self) -> bool {
        let asked = self
            .others
            .iter()
            .map(|url| request_membership(&self.dialler, url));
        for (position, response) in join_all(asked).await.into_iter().enumerate() {
            if let Ok((cluster, _)) = response {
                self.foreign.insert(position, cluster);
            }
        }
        self.foreign.retain(|_, cluster| *cluster != self.cluster);
        self.foreign.is_empty()
    }

    /// Waits until none is known to be in another cluster, and logs why.
    pub async fn wait(&mut self) {
        let mut log_at = Instant::now();
        while !self.agree().await {
            if Instant::now() >= log_at {
                log_at = Instant::now() + LOG_EVERY;
                self.log();
            }
            time::sleep(ASK_EVERY).await;
        }
    }

    fn log(&self) {
        for (position, cluster) in &self.foreign {
            tracing::warn!(
                "not bootstrapping cluster {:x}, since the listed server {} belongs to cluster \
                 {cluster:x}. To become a member of that, restart this server with --join. If both \
                 are new, give them the same --initial-cluster and token. If that server is \
                 obsolete, stop it, and restart this one",
                self.cluster,
                self.others[*position]
            );
        }
    }
}
