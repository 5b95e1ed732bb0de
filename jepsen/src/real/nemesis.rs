//! Schedules and injects faults. Two series run concurrently: one for machines (processes, disks,
//! clocks) and one for the network. Each draws from a shuffled deck, so every kind occurs before
//! any repeats. A fault that had no effect goes back into the deck.

use std::{collections::BTreeMap, io, str::FromStr, sync::Arc, time::Duration};

use conclave_testkit::shim::Counter;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::{
    cluster::{Cluster, Observer, name},
    members, packs,
    proxy::{Link, LinkMode, Network},
    world::World,
};
use crate::{
    checkers::{STAYS_UP, broken},
    rng::Rng,
};

/// Bounds on the time slot for one fault.
const SLOT_MIN: Duration = Duration::from_secs(3);
const SLOT_MAX: Duration = Duration::from_secs(8);
/// Longer than an election timeout.
const PAUSE_MIN: Duration = Duration::from_millis(1_200);
/// A server must exit within this time after its disk fails.
const END_WITHIN: Duration = Duration::from_secs(5);

macro_rules! faults {
    ($($variant:ident = $word:literal,)*) => {
        /// Kinds of faults.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Fault { $($variant,)* }

        impl Fault {
            const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Its name on the command line.
            pub(crate) fn word(self) -> &'static str {
                match self { $(Self::$variant => $word,)* }
            }
        }
    };
}

faults! {
    Kill = "kill",
    KillLeader = "kill-leader",
    KillAll = "kill-all",
    Pause = "pause",
    PauseLeader = "pause-leader",
    Restart = "restart",
    DamagedPacks = "damaged-packs",
    AddMember = "add-member",
    RemoveMember = "remove-member",
    ReplaceMember = "replace-member",
    SlowSync = "slow-sync",
    FailedSync = "failed-sync",
    FullDisk = "full-disk",
    WallClockStep = "date-step",
    Drift = "drift",
    Split = "split",
    IsolatedLeader = "isolated-leader",
    OneWay = "one-way",
    Delays = "delays",
    PeersCut = "peers-cut",
    ClientsCut = "clients-cut",
    ClientsApart = "clients-apart",
    RepliesHeld = "replies-held",
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().find(|fault| fault.word() == word);
        found.copied().ok_or_else(|| {
            let words: Vec<&str> = Self::ALL.iter().map(|fault| fault.word()).collect();
            format!("expected one of: {}", words.join(", "))
        })
    }
}

/// Selects the faults of a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// Only these kinds; empty for all.
    pub(crate) only: Vec<Fault>,
    /// Whether to include membership changes.
    pub(crate) members: bool,
    /// The duration of the fault phase.
    pub(crate) length: Duration,
    /// Maximum clock drift, in parts per million.
    pub(crate) drift_ppm: u64,
}

impl Plan {
    fn enabled(&self, kinds: &[Fault]) -> Vec<Fault> {
        let enabled = kinds
            .iter()
            .filter(|kind| self.only.is_empty() || self.only.contains(kind));
        enabled.copied().collect()
    }
}

const OF_PROCESSES: &[Fault] = &[
    Fault::Kill,
    Fault::KillLeader,
    Fault::KillAll,
    Fault::Pause,
    Fault::PauseLeader,
    Fault::Restart,
    Fault::DamagedPacks,
];
const OF_MEMBERS: &[Fault] = &[Fault::AddMember, Fault::RemoveMember, Fault::ReplaceMember];
/// These need the preloaded library.
const OF_MACHINES: &[Fault] = &[
    Fault::SlowSync,
    Fault::FailedSync,
    Fault::FullDisk,
    Fault::WallClockStep,
    Fault::Drift,
];
const OF_NETWORK: &[Fault] = &[
    Fault::Split,
    Fault::IsolatedLeader,
    Fault::OneWay,
    Fault::Delays,
    Fault::PeersCut,
    Fault::ClientsCut,
    Fault::ClientsApart,
    Fault::RepliesHeld,
];

/// How often each enabled fault took effect.
#[derive(Debug, Default)]
pub(crate) struct Tally(BTreeMap<Fault, u64>);

impl Tally {
    pub(crate) fn total(&self) -> u64 {
        self.0.values().sum()
    }

    /// Enabled faults that never took effect.
    pub(crate) fn missing(&self) -> Vec<&'static str> {
        let never = self.0.iter().filter(|(_, count)| **count == 0);
        never.map(|(fault, _)| fault.word()).collect()
    }

    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0.iter().map(|(fault, count)| (fault.word(), *count))
    }
}

/// Injects the planned faults. Some may last until [`heal`] is called.
pub(crate) async fn inject_faults(
    cluster: &mut Cluster,
    world: &World,
    rng: &mut Rng,
    plan: &Plan,
) -> io::Result<Tally> {
    let mut kinds = OF_PROCESSES.to_vec();
    if cluster.shim(0).is_some() {
        kinds.extend(OF_MACHINES);
    }
    if plan.members || plan.only.iter().any(|it| OF_MEMBERS.contains(it)) {
        // Several copies of each, so that the cluster size varies.
        kinds.extend(OF_MEMBERS.repeat(4));
    }
    let mut machines = FaultSeries::new(&kinds, plan, rng);
    let mut network = FaultSeries::new(OF_NETWORK, plan, rng);
    let wires = NetworkFaults {
        network: Arc::clone(cluster.network()),
        observer: cluster.observer(),
        nodes: cluster.size(),
    };
    let until = Instant::now() + plan.length;
    let (on_machines, ()) = tokio::join!(
        machines.inject_machine_faults(cluster, world, until),
        network.inject_network_faults(&wires, world, until),
    );
    on_machines?;
    machines.tally.0.append(&mut network.tally.0);
    Ok(machines.tally)
}

/// Ends all faults, and starts every member that is down.
pub(crate) fn heal(cluster: &mut Cluster) -> io::Result<()> {
    cluster.network().heal();
    for node in 0..cluster.size() {
        if let Some(shim) = cluster.shim(node) {
            shim.heal_disk()?;
            shim.drift(0)?;
            shim.shift_wall_clock(0)?;
        }
        cluster.signal(node, Signal::CONT)?;
        cluster.start(node)?;
    }
    Ok(())
}

/// One series of faults.
#[derive(Debug)]
struct FaultSeries {
    kinds: Vec<Fault>,
    deck: Vec<Fault>,
    slot: Duration,
    drift_ppm: u64,
    rng: Rng,
    tally: Tally,
}

impl FaultSeries {
    fn new(kinds: &[Fault], plan: &Plan, rng: &mut Rng) -> Self {
        let kinds = plan.enabled(kinds);
        // Use less than an equal share, to leave time for retrying faults that had no effect.
        let count = u32::try_from(kinds.len().max(1)).expect("fits in u32");
        let share = plan.length * 7 / 10 / count;
        Self {
            tally: Tally(kinds.iter().map(|kind| (*kind, 0)).collect()),
            kinds,
            deck: Vec::new(),
            slot: share.clamp(SLOT_MIN, SLOT_MAX),
            drift_ppm: plan.drift_ppm,
            rng: Rng::new(rng.next()),
        }
    }

    /// The next fault, and how long it lasts; `None` if none is enabled.
    fn deal(&mut self) -> Option<(Fault, Duration)> {
        if self.kinds.is_empty() {
            return None;
        }
        if self.deck.is_empty() {
            self.deck.clone_from(&self.kinds);
        }
        let fault = self.deck.swap_remove(self.rng.index(self.deck.len()));
        Some((fault, self.part_of_slot(20, 60)))
    }

    fn part_of_slot(&mut self, low: u64, high: u64) -> Duration {
        let percent = u32::try_from(self.rng.between(low, high)).expect("at most 100");
        self.slot * percent / 100
    }

    fn note(&mut self, fault: Fault, took_place: bool, world: &World) {
        if took_place {
            *self.tally.0.entry(fault).or_default() += 1;
            world.history.fault(fault.word(), ":over");
        } else {
            self.deck.push(fault);
            world.history.fault(fault.word(), ":without-effect");
        }
    }

    async fn inject_machine_faults(
        &mut self,
        cluster: &mut Cluster,
        world: &World,
        until: Instant,
    ) -> io::Result<()> {
        while Instant::now() < until && !world.is_broken() {
            sleep(self.part_of_slot(20, 40)).await;
            world.note(cluster.all_run());
            let Some((fault, span)) = self.deal() else {
                continue;
            };
            let took_place = match fault {
                Fault::Kill | Fault::KillLeader | Fault::KillAll => {
                    self.kill(fault, span, cluster, world).await?
                }
                Fault::Pause | Fault::PauseLeader => {
                    self.pause(fault, span.max(PAUSE_MIN), cluster, world)
                        .await?
                }
                Fault::Restart => {
                    let node = cluster.any_member(&mut self.rng);
                    world.history.fault(fault.word(), &edn(&[node]));
                    let stopped = cluster.stop(node).await?;
                    cluster.start(node)?;
                    stopped
                }
                Fault::DamagedPacks => {
                    let node = cluster.any_member(&mut self.rng);
                    world.history.fault(fault.word(), &edn(&[node]));
                    packs::damage(node, cluster, world, &mut self.rng).await?
                }
                Fault::FailedSync | Fault::FullDisk => {
                    self.break_disk(fault, cluster, world).await?
                }
                Fault::AddMember | Fault::RemoveMember | Fault::ReplaceMember => {
                    self.change_members(fault, cluster, world).await?
                }
                _ => self.disturb(fault, span, cluster, world).await?,
            };
            self.note(fault, took_place, world);
        }
        Ok(())
    }

    async fn change_members(
        &mut self,
        fault: Fault,
        cluster: &mut Cluster,
        world: &World,
    ) -> io::Result<bool> {
        let (current, rng) = (cluster.members(), &mut self.rng);
        let node = match fault {
            Fault::AddMember => (0..cluster.size()).find(|node| !current.contains(node)),
            Fault::RemoveMember => (current.len() > 1).then(|| cluster.any_member(rng)),
            // The others must be a majority without it.
            _ => (current.len() > 2).then(|| cluster.any_member(rng)),
        };
        let Some(node) = node else {
            return Ok(false);
        };
        world.history.fault(fault.word(), &edn(&[node]));
        match fault {
            Fault::AddMember => members::add(node, cluster, world, rng).await?,
            Fault::RemoveMember => members::remove(node, cluster, world, rng).await?,
            _ => members::replace(node, cluster, world, rng).await?,
        }
        Ok(true)
    }

    async fn victims(&mut self, fault: Fault, cluster: &Cluster) -> Vec<usize> {
        match fault {
            Fault::KillLeader | Fault::PauseLeader => {
                cluster.observer().leader().await.into_iter().collect()
            }
            Fault::KillAll => cluster.members(),
            _ => vec![cluster.any_member(&mut self.rng)],
        }
    }

    async fn kill(
        &mut self,
        fault: Fault,
        span: Duration,
        cluster: &mut Cluster,
        world: &World,
    ) -> io::Result<bool> {
        let mut victims = self.victims(fault, cluster).await;
        world.history.fault(fault.word(), &edn(&victims));
        let mut killed = !victims.is_empty();
        for victim in &victims {
            killed &= cluster.kill(*victim);
            if let Some(shim) = cluster.shim(*victim).filter(|_| fault == Fault::KillAll) {
                shim.lose_unsynced_packs()?;
            }
        }
        sleep(span).await;
        while !victims.is_empty() {
            let next = victims.swap_remove(self.rng.index(victims.len()));
            cluster.start(next)?;
            sleep(Duration::from_millis(self.rng.below(200))).await;
        }
        Ok(killed)
    }

    async fn pause(
        &mut self,
        fault: Fault,
        span: Duration,
        cluster: &Cluster,
        world: &World,
    ) -> io::Result<bool> {
        let victims = self.victims(fault, cluster).await;
        world.history.fault(fault.word(), &edn(&victims));
        for victim in &victims {
            cluster.signal(*victim, Signal::STOP)?;
        }
        sleep(span).await;
        for victim in &victims {
            cluster.signal(*victim, Signal::CONT)?;
        }
        Ok(!victims.is_empty())
    }

    /// Injects a disk failure. The server must exit on its own, without crashing.
    async fn break_disk(
        &mut self,
        fault: Fault,
        cluster: &mut Cluster,
        world: &World,
    ) -> io::Result<bool> {
        let node = cluster.any_member(&mut self.rng);
        world.history.fault(fault.word(), &edn(&[node]));
        let counter = match fault {
            Fault::FullDisk => Counter::RejectedWrites,
            _ => Counter::FailedSyncs,
        };
        let before = count(cluster, node, counter)?;
        if let Some(shim) = cluster.shim(node) {
            match fault {
                Fault::FullDisk => shim.fill_disk()?,
                _ => shim.fail_syncs()?,
            }
        }
        let code = cluster.ended(node, END_WITHIN).await;
        if code.is_none() {
            // Otherwise it might exit later, which would count as a crash.
            cluster.kill(node);
        }
        if let Some(code) = code.filter(|code| *code == 0 || *code >= 101) {
            world.note(broken(
                STAYS_UP,
                format!("{} exited with {code} on {}", name(node), fault.word()),
            ));
        }
        sleep(self.part_of_slot(0, 30)).await;
        if let Some(shim) = cluster.shim(node) {
            shim.heal_disk()?;
        }
        cluster.start(node)?;
        Ok(code.is_some() && count(cluster, node, counter)? > before)
    }

    /// Injects a slow disk or a clock fault.
    async fn disturb(
        &mut self,
        fault: Fault,
        span: Duration,
        cluster: &mut Cluster,
        world: &World,
    ) -> io::Result<bool> {
        let node = cluster.any_member(&mut self.rng);
        let delay = Duration::from_millis(self.rng.between(5, 400));
        let ahead_ms = self.signed(1_000, 86_400_000);
        let rates: Vec<i64> = (0..cluster.size())
            .map(|_| self.signed(1_000, self.drift_ppm))
            .collect();
        let counter = match fault {
            Fault::SlowSync => Counter::SlowSyncs,
            Fault::WallClockStep => Counter::ShiftedWallReads,
            _ => Counter::DriftedReads,
        };
        let what = match fault {
            Fault::Drift => format!("{{:ppm {rates:?}}}"),
            Fault::WallClockStep => format!("{{:node \"{}\", :ms {ahead_ms}}}", name(node)),
            _ => edn(&[node]),
        };
        world.history.fault(fault.word(), &what);
        let before = count(cluster, node, counter)?;
        for (other, rate) in rates.into_iter().enumerate() {
            let Some(shim) = cluster.shim(other) else {
                continue;
            };
            match fault {
                // Drift stays until the next one, since clocks take time to drift apart.
                Fault::Drift => shim.drift(rate)?,
                Fault::SlowSync if other == node => shim.slow_syncs(delay)?,
                // One node at a time: the cluster's wall clock follows the majority.
                Fault::WallClockStep => {
                    shim.shift_wall_clock(if other == node { ahead_ms } else { 0 })?
                }
                _ => {}
            }
        }
        sleep(span).await;
        if let Some(shim) = cluster.shim(node) {
            shim.heal_disk()?;
        }
        Ok(count(cluster, node, counter)? > before)
    }

    fn signed(&mut self, low: u64, high: u64) -> i64 {
        let size = i64::try_from(self.rng.between(low, high)).expect("value fits");
        if self.rng.chance(500_000) {
            size
        } else {
            -size
        }
    }

    async fn inject_network_faults(
        &mut self,
        wires: &NetworkFaults,
        world: &World,
        until: Instant,
    ) {
        while Instant::now() < until && !world.is_broken() {
            sleep(self.part_of_slot(20, 40)).await;
            let Some((fault, span)) = self.deal() else {
                continue;
            };
            let took_place = match fault {
                Fault::PeersCut | Fault::ClientsCut => {
                    world.history.fault(fault.word(), "nil");
                    wires.cut(fault, span).await
                }
                _ => {
                    let before = wires.disturbed();
                    let victims = wires.disturb(fault, &mut self.rng).await;
                    world.history.fault(fault.word(), &edn(&victims));
                    sleep(span).await;
                    wires.network.heal();
                    wires.disturbed() > before
                }
            };
            self.note(fault, took_place, world);
        }
    }
}

fn count(cluster: &mut Cluster, node: usize, counter: Counter) -> io::Result<i64> {
    cluster.shim(node).map_or(Ok(0), |shim| shim.count(counter))
}

fn edn(nodes: &[usize]) -> String {
    let names: Vec<String> = nodes
        .iter()
        .map(|node| format!("\"{}\"", name(*node)))
        .collect();
    format!("[{}]", names.join(" "))
}

/// The handles for injecting network faults.
#[derive(Debug)]
struct NetworkFaults {
    network: Arc<Network>,
    observer: Observer,
    nodes: usize,
}

impl NetworkFaults {
    fn disturbed(&self) -> u64 {
        self.network.links().map(Link::disturbed).sum()
    }

    /// Drops connections repeatedly. Returns whether there were any.
    async fn cut(&self, fault: Fault, span: Duration) -> bool {
        const TIMES: u32 = 5;
        let mut ended = 0;
        for _ in 0..TIMES {
            for node in 0..self.nodes {
                if fault == Fault::ClientsCut {
                    ended += self.network.client(node).cut();
                    continue;
                }
                for other in 0..self.nodes {
                    ended += self.network.peer(node, other).cut();
                }
            }
            sleep(span / TIMES).await;
        }
        ended > 0
    }

    /// Starts a fault, and returns the affected servers.
    async fn disturb(&self, fault: Fault, rng: &mut Rng) -> Vec<usize> {
        let leader = self.observer.leader().await;
        let one = match fault {
            // Without a leader, no server is affected.
            Fault::IsolatedLeader => leader,
            _ if rng.chance(500_000) => leader,
            _ => None,
        };
        let one = one.or_else(|| {
            let drawn = rng.index(self.nodes);
            (fault != Fault::IsolatedLeader).then_some(drawn)
        });
        let Some(one) = one else { return Vec::new() };
        let bad = if rng.chance(500_000) {
            LinkMode::Held
        } else {
            LinkMode::Lost
        };
        match fault {
            Fault::Split => {
                let side = self.minority(one, rng);
                self.partition(&side, bad, bad);
                self.partition_clients(&side, bad, rng);
                return side;
            }
            Fault::IsolatedLeader => {
                self.partition(&[one], bad, bad);
                self.partition_clients(&[one], bad, rng);
            }
            Fault::OneWay if rng.chance(500_000) => self.partition(&[one], bad, LinkMode::Open),
            Fault::OneWay => self.partition(&[one], LinkMode::Open, bad),
            Fault::ClientsApart => self.network.client(one).set(bad, bad),
            Fault::RepliesHeld => self.network.client(one).set(LinkMode::Open, bad),
            _ => {
                for link in self.network.links() {
                    let mut delay = || LinkMode::Late(Duration::from_millis(rng.between(1, 40)));
                    let [forth, back] = [delay(), delay()];
                    link.set(forth, back);
                }
                return (0..self.nodes).collect();
            }
        }
        vec![one]
    }

    /// A minority of servers that includes this one.
    fn minority(&self, one: usize, rng: &mut Rng) -> Vec<usize> {
        let size = rng.between(1, (self.nodes as u64 - 1) / 2);
        (0..size as usize)
            .map(|offset| (one + offset) % self.nodes)
            .collect()
    }

    /// Sets the links from `side` to the other servers to `out`, and the reverse links to `into`.
    fn partition(&self, side: &[usize], out: LinkMode, into: LinkMode) {
        for inner in side {
            for outer in (0..self.nodes).filter(|node| !side.contains(node)) {
                self.network.peer(*inner, outer).set(out, out);
                self.network.peer(outer, *inner).set(into, into);
            }
        }
    }

    /// Sometimes also partitions clients from `side`.
    fn partition_clients(&self, side: &[usize], bad: LinkMode, rng: &mut Rng) {
        if rng.chance(500_000) {
            for node in side {
                self.network.client(*node).set(bad, bad);
            }
        }
    }
}
