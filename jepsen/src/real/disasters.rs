//! Disaster recovery tests: lost disks, restores and forced clusters, with old members returning.
//!
//! Each round starts with a healthy cluster. A disaster leaves some *strays*: servers whose data
//! belongs to another history. Clients then use all servers while leaders change. Finally, an
//! operator replaces the strays. They are always a minority: nothing can stop an old majority.

use std::{io, process::ExitCode, time::Duration};

use conclave_client::Client;
use tokio::time::{Instant, sleep};

use super::{
    POLL_INTERVAL, WAIT_TIMEOUT,
    cluster::{Cluster, name},
    first_start,
    ledger::Ledger,
};
use crate::{checkers::Violation, output::say, rng::Rng};

#[derive(Clone, Copy, Debug)]
enum Disaster {
    /// A member restarts without data, with the flags of its first start.
    LostDisk,
    /// Like `LostDisk`, with flags that name no other member.
    LostDiskAlone,
    /// One snapshot is restored twice, with all members as founders.
    RestoreAll,
    /// One snapshot is restored twice on one member, and the others join.
    RestoreOne,
    Force,
}

/// Why a run ends early.
#[derive(Debug, thiserror::Error)]
pub(super) enum Stop {
    #[error("VIOLATION {}: {}", .0.checker, .0.what)]
    Violation(Violation),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Client(#[from] conclave_client::Error),
}

struct Run {
    cluster: Cluster,
    rng: Rng,
    ledger: Ledger,
}

/// Runs all disasters in random order, repeatedly, until `length` has elapsed.
pub(super) async fn run(cluster: Cluster, rng: Rng, length: Duration) -> io::Result<ExitCode> {
    let mut run = Run {
        cluster,
        rng,
        ledger: Ledger::default(),
    };
    let ended = run.until(Instant::now() + length).await;
    if ended.is_ok() {
        (0..run.cluster.size()).try_for_each(|node| run.wipe(node))?;
    }
    conclude(ended.map(|count| format!("{count} disasters")))
}

/// Prints the summary of a run, or why it has ended early.
pub(super) fn conclude(ended: Result<String, Stop>) -> io::Result<ExitCode> {
    match ended {
        Ok(summary) => {
            say(&format!("{summary}, no violation\n"));
            Ok(ExitCode::SUCCESS)
        }
        Err(violation @ Stop::Violation(_)) => {
            say(&format!("{violation}\n"));
            Ok(ExitCode::FAILURE)
        }
        Err(error) => Err(io::Error::other(error)),
    }
}

impl Run {
    async fn until(&mut self, end: Instant) -> Result<usize, Stop> {
        use Disaster::{Force, LostDisk, LostDiskAlone, RestoreAll, RestoreOne};
        first_start(&mut self.cluster).await?;
        self.recover(&[]).await?;
        let mut count = 0;
        while count == 0 || Instant::now() < end {
            let mut disasters = [LostDisk, LostDiskAlone, RestoreAll, RestoreOne, Force];
            disasters.sort_by_cached_key(|_| self.rng.next());
            for disaster in disasters {
                self.strike(disaster).await?;
                count += 1;
            }
        }
        Ok(count)
    }

    async fn strike(&mut self, disaster: Disaster) -> Result<(), Stop> {
        let all = self.all_but(&[]);
        let one = self.rng.index(all.len());
        say(&format!("{disaster:?} at {}\n", name(one)));
        match disaster {
            Disaster::LostDisk => self.lose_disk(one, &all).await,
            Disaster::LostDiskAlone => self.lose_disk(one, &[one]).await,
            // Bootstrapping needs all of three founders, or four of five.
            Disaster::RestoreAll => self.restore_twice(&all, (all.len() - 3) / 2).await,
            Disaster::RestoreOne => self.restore_twice(&[one], all.len() / 2).await,
            Disaster::Force => self.force(one).await,
        }
    }

    async fn lose_disk(&mut self, node: usize, founders: &[usize]) -> Result<(), Stop> {
        self.wipe(node)?;
        let founders = self.cluster.listed(founders.iter().copied());
        // As under a supervisor that restarts it.
        for _ in 0..2 {
            self.cluster.kill(node);
            self.cluster
                .start_with(node, &["--initial-cluster", &founders])?;
            self.try_stray(node).await?;
        }
        self.recover(&[node]).await
    }

    async fn restore_twice(&mut self, founders: &[usize], strays: usize) -> Result<(), Stop> {
        let endpoint = self.cluster.client_url(founders[0]);
        self.cluster
            .run(&format!("snapshot save saved --endpoints {endpoint}"))
            .await?;
        self.ledger.save();
        let listed = self.cluster.listed(founders.iter().copied());
        // A founder that a stray has never met would join it, which is a documented limitation.
        let mut have_all_started = true;
        for _ in 0..2 {
            self.exercise(&[]).await?;
            let strays = self.power_off(founders[0], strays)?;
            if have_all_started {
                self.start_some(&strays)?;
            }
            have_all_started = founders.iter().all(|it| !strays.contains(it));
            self.ledger.restore();
            for node in founders.iter().copied().filter(|it| !strays.contains(it)) {
                self.wipe(node)?;
                let flags = format!("--name {} --initial-cluster {listed}", name(node));
                self.cluster
                    .run(&format!("snapshot restore saved {flags}"))
                    .await?;
                self.cluster.start(node)?;
            }
            self.regrow(founders, &strays).await?;
        }
        Ok(())
    }

    async fn force(&mut self, survivor: usize) -> Result<(), Stop> {
        // Taking a snapshot ensures that the survivor's disk has all acknowledged writes.
        let endpoint = self.cluster.client_url(survivor);
        self.cluster
            .run(&format!("snapshot save unused --endpoints {endpoint}"))
            .await?;
        // The flag works again only after a start without it.
        self.cluster.kill(survivor);
        self.cluster.start(survivor)?;
        self.serves(survivor).await?;
        let strays = self.power_off(survivor, self.cluster.size() / 2)?;
        self.start_some(&strays)?;
        self.cluster
            .start_with(survivor, &["--force-new-cluster"])?;
        self.regrow(&[survivor], &strays).await
    }

    /// Kills all servers and chooses the strays, which keep their data.
    fn power_off(&mut self, founder: usize, strays: usize) -> io::Result<Vec<usize>> {
        for node in self.all_but(&[]) {
            self.cluster.kill(node);
        }
        let mut chosen = self.all_but(&[founder]);
        chosen.sort_by_cached_key(|_| self.rng.next());
        chosen.truncate(strays);
        Ok(chosen)
    }

    fn start_some(&mut self, strays: &[usize]) -> io::Result<()> {
        for node in strays {
            if self.rng.chance(500_000) {
                self.cluster.start(*node)?;
            }
        }
        Ok(())
    }

    async fn regrow(&mut self, founders: &[usize], strays: &[usize]) -> Result<(), Stop> {
        self.serves(founders[0]).await?;
        for node in self.all_but(&[founders, strays].concat()) {
            self.replace(node, founders[0]).await?;
        }
        strays
            .iter()
            .try_for_each(|node| self.cluster.start(*node))?;
        self.recover(strays).await
    }

    /// Uses the cluster before and after an election, and then replaces the strays.
    async fn recover(&mut self, strays: &[usize]) -> Result<(), Stop> {
        let members = self.all_but(strays);
        self.exercise(strays).await?;
        for node in &members {
            self.cluster.kill(*node);
            self.cluster.start(*node)?;
        }
        self.exercise(strays).await?;
        for node in strays {
            self.replace(*node, members[0]).await?;
        }
        Ok(())
    }

    async fn exercise(&mut self, strays: &[usize]) -> Result<(), Stop> {
        let members = self.all_but(strays);
        for node in strays {
            self.try_stray(*node).await?;
        }
        for node in &members {
            self.serves(*node).await?;
            let until = Instant::now() + WAIT_TIMEOUT;
            while !self.ledger.write(&self.client(*node)?).await {
                pause_or_give_up(until, *node).await?;
            }
            let (client, name) = (self.client(*node)?, name(*node));
            let jobs = self.ledger.read_jobs(&client, &name).await?;
            jobs.map_err(Stop::Violation)?;
        }
        let client = self.client(members[0])?;
        self.ledger.count(&client).await?.map_err(Stop::Violation)
    }

    async fn try_stray(&mut self, node: usize) -> Result<(), Stop> {
        let client = self.client(node)?;
        self.ledger.write(&client).await;
        let read = self.ledger.read(&client, &name(node)).await;
        read.unwrap_or(Ok(())).map_err(Stop::Violation)
    }

    /// Waits until a member is a voter, and checks the data that it serves.
    async fn serves(&self, node: usize) -> Result<(), Stop> {
        let until = Instant::now() + WAIT_TIMEOUT;
        loop {
            let role = self.cluster.observer().status(node).await.map(|it| it.role);
            if matches!(role.as_deref(), Some("follower" | "leader"))
                && let Some(verdict) = self.ledger.read(&self.client(node)?, &name(node)).await
            {
                return verdict.map_err(Stop::Violation);
            }
            pause_or_give_up(until, node).await?;
        }
    }

    async fn replace(&mut self, node: usize, through: usize) -> Result<(), Stop> {
        self.wipe(node)?;
        let (members, url) = (self.client(through)?.members(), self.cluster.peer_url(node));
        if let Some(old) = members
            .list()
            .await?
            .iter()
            .find(|it| it.peer_urls.contains(&url))
        {
            members.remove(old.id).await?;
        }
        let endpoint = self.cluster.client_url(through);
        self.cluster.start_with(node, &["--join", &endpoint])?;
        self.serves(node).await
    }

    fn wipe(&mut self, node: usize) -> io::Result<()> {
        self.cluster.kill(node);
        self.cluster.delete_data(node)
    }

    fn client(&self, node: usize) -> Result<Client, Stop> {
        Ok(Client::connect([self.cluster.client_url(node)])?)
    }

    fn all_but(&self, these: &[usize]) -> Vec<usize> {
        (0..self.cluster.size())
            .filter(|it| !these.contains(it))
            .collect()
    }
}

/// Sleeps before the next call to a member, and reports a violation after the deadline.
async fn pause_or_give_up(until: Instant, node: usize) -> Result<(), Stop> {
    sleep(POLL_INTERVAL).await;
    if Instant::now() < until {
        Ok(())
    } else {
        Err(Stop::Violation(Violation {
            checker: "liveness",
            what: format!("{} is not serving requests", name(node)),
        }))
    }
}
