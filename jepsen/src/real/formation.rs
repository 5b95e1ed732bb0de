//! Servers with `--members` that lose their disks, and are killed, added, removed and cut off, at
//! any step of founding and joining.
//!
//! Each episode begins with empty disks. Every server that responds must show all acknowledged
//! writes, which two clusters could not. After the faults, all servers must become voters without
//! an operator, unless the cluster has lost most of its disks.

use std::{fs, io, process::ExitCode, time::Duration};

use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::{
    POLL_INTERVAL, WAIT_TIMEOUT,
    cluster::{Cluster, name},
    disasters::{Stop, conclude},
    ledger::Ledger,
    proxy::LinkMode,
};
use crate::{checkers::broken, output::say, rng::Rng};

const FAULTS_PER_EPISODE: usize = 12;
/// Every list begins with this many servers, of which one keeps its data.
const ALWAYS_LISTED: usize = 3;
const REMOVAL_WITHIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Wipe,
    Restart,
    /// Later starts get a list that ends at this server.
    Relist,
    Remove,
    Split,
    Heal,
}

struct Run {
    cluster: Cluster,
    rng: Rng,
    ledger: Ledger,
    /// The length of the list that a server gets at its next start.
    listed: usize,
    /// The acknowledged writes of this episode.
    writes: usize,
}

/// Runs episodes until `length` has elapsed, and a cluster has survived one.
pub(super) async fn run(cluster: Cluster, rng: Rng, length: Duration) -> io::Result<ExitCode> {
    let mut run = Run {
        cluster,
        rng,
        ledger: Ledger::default(),
        listed: 0,
        writes: 0,
    };
    conclude(run.until(Instant::now() + length).await)
}

impl Run {
    async fn until(&mut self, end: Instant) -> Result<String, Stop> {
        let (mut episodes, mut survived, mut writes) = (0, 0, 0);
        while survived == 0 || Instant::now() < end {
            survived += usize::from(self.episode().await?);
            (episodes, writes) = (episodes + 1, writes + self.writes);
            for node in 0..self.cluster.size() {
                self.cluster.kill(node);
                self.cluster.delete_data(node)?;
            }
            self.ledger.lose_all();
        }
        Ok(format!(
            "{episodes} episodes, {survived} with a majority left, {writes} writes"
        ))
    }

    /// Returns whether the cluster has kept a majority.
    async fn episode(&mut self) -> Result<bool, Stop> {
        use Fault::{Heal, Relist, Remove, Restart, Split, Wipe};
        let size = self.cluster.size();
        (self.listed, self.writes) = (ALWAYS_LISTED.max(1 + self.rng.index(size)), 0);
        for _ in 0..FAULTS_PER_EPISODE {
            self.start_listed()?;
            let until = Instant::now() + Duration::from_millis(self.rng.below(3_000));
            while Instant::now() < until {
                self.use_any_server().await?;
            }
            self.cluster.all_run().map_err(Stop::Violation)?;
            let faults = [Wipe, Wipe, Restart, Relist, Remove, Split, Heal, Heal];
            let (fault, node) = (faults[self.rng.index(faults.len())], self.rng.index(size));
            say(&format!("{fault:?} {}, ", name(node)));
            self.inject(fault, node).await?;
        }
        say(&format!("{} writes\n", self.writes));
        self.recover().await
    }

    fn start_listed(&mut self) -> io::Result<()> {
        let list = self.cluster.listed(0..self.listed);
        // A removed server would otherwise wait for an operator.
        let flags = ["--members", &list, "--rejoin"];
        (0..self.listed).try_for_each(|node| self.cluster.start_with(node, &flags))
    }

    async fn use_any_server(&mut self) -> Result<(), Stop> {
        let node = self.rng.index(self.cluster.size());
        let client = self.cluster.endpoints().client_of(node)?;
        if self.ledger.write(&client).await {
            self.writes += 1;
            let read = self.ledger.read(&client, &name(node)).await;
            read.transpose().map_err(Stop::Violation)?;
        }
        sleep(POLL_INTERVAL / 4).await;
        Ok(())
    }

    async fn inject(&mut self, fault: Fault, node: usize) -> Result<(), Stop> {
        match fault {
            Fault::Wipe => {
                self.cluster.kill(node);
                let survives = |it| it != node && self.recorded(it).is_some();
                let is_new = self.writes == 0 && !(0..self.cluster.size()).any(survives);
                if is_new || (0..ALWAYS_LISTED).any(survives) {
                    self.cluster.delete_data(node)?;
                }
            }
            Fault::Restart => {
                self.cluster.kill(node);
            }
            Fault::Relist => self.listed = ALWAYS_LISTED.max(node + 1),
            Fault::Remove => {
                let own = self
                    .recorded(node)
                    .and_then(|it| u64::from_str_radix(it["own"].as_str()?, 16).ok());
                let members = self.cluster.observer().operator()?.members();
                // It may be rejected, or take effect later.
                drop(timeout(REMOVAL_WITHIN, members.remove(own.unwrap_or(0))).await);
            }
            Fault::Split => self.split(node),
            Fault::Heal => self.cluster.network().heal(),
        }
        Ok(())
    }

    /// Cuts off a server, and perhaps a second one with it.
    fn split(&mut self, node: usize) {
        let size = self.cluster.size();
        let (apart, network) = ([node, self.rng.index(size)], self.cluster.network());
        let mode = [LinkMode::Held, LinkMode::Lost][self.rng.index(2)];
        for (from, to) in (0..size * size).map(|it| (it / size, it % size)) {
            if apart.contains(&from) != apart.contains(&to) {
                network.peer(from, to).set(mode, mode);
            }
        }
    }

    /// A server's `members.json`.
    fn recorded(&self, node: usize) -> Option<Value> {
        let file = fs::read(self.cluster.data_dir(node).join("members.json"));
        serde_json::from_slice(&file.ok()?).ok()
    }

    /// How many voters have their disks, unless that is too few, or two clusters have left data.
    fn voters_with_disks(&self) -> Option<usize> {
        let all = Vec::from_iter((0..self.cluster.size()).filter_map(|it| self.recorded(it)));
        let Some(newest) = all.iter().max_by_key(|it| it["version"].as_u64()) else {
            return Some(0);
        };
        let members = newest["members"].as_array()?.iter();
        let removed = newest["removed"].as_array()?;
        let voters = members.filter(|it| it["suffrage"] == "VOTER" && !removed.contains(&it["id"]));
        let has_disk = |voter: &&Value| all.iter().any(|it| it["own"] == voter["id"]);
        let kept = voters.clone().filter(has_disk).count();
        let is_alone = all.iter().all(|it| it["cluster"] == newest["cluster"]);
        (is_alone && 2 * kept > voters.count()).then_some(kept)
    }

    async fn recover(&mut self) -> Result<bool, Stop> {
        self.cluster.network().heal();
        self.listed = self.cluster.size();
        // A removal may be committed only after the first restart, and leave a server idle.
        for _ in 0..2 {
            for node in 0..self.listed {
                self.cluster.kill(node);
            }
            self.start_listed()?;
            let until = Instant::now() + WAIT_TIMEOUT;
            while Instant::now() < until {
                let before = self.writes;
                self.use_any_server().await?;
                self.cluster.all_run().map_err(Stop::Violation)?;
                match self.voters_with_disks() {
                    None => return Ok(false),
                    Some(voters) if voters < self.listed || self.writes == before => {}
                    Some(_) => {
                        let counted = self
                            .ledger
                            .count(&self.cluster.endpoints().client()?)
                            .await?;
                        return counted.map(|()| true).map_err(Stop::Violation);
                    }
                }
            }
        }
        let stuck = broken("liveness", "not all servers became voters".to_owned());
        stuck.map(|()| false).map_err(Stop::Violation)
    }
}
