//! The thread that writes, merges and verifies the packs.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    thread::{Builder, JoinHandle},
    time::Duration,
};

use super::boot_us;
use crate::{
    disk::{is_full, is_transient},
    machine::Machine,
    payloads::{Cut, Store, Tolerance},
    replica::{Fatal, Replica},
    space::Tightness,
};

/// How often the thread looks for lost files, and verifies some packs. Frequent, small steps notice
/// a loss soon, and spread the reads evenly.
const TICK_US: u64 = 1_000_000;
/// Looking for files takes at most 1/n of its time, since an unreadable one may be slow to fail.
const CHECK_TIME_DIVISOR: u64 = 16;
/// Bytes of packs after which a tick stops verifying. It leaves most of a disk's bandwidth to the
/// log, and still covers over a terabyte in `PASS_EVERY_US`.
const VERIFIED_BYTES_PER_TICK: u64 = 32 << 20;
/// Packs verified per tick. Each takes a read of its own, so the limit on bytes would not bound the
/// work for tiny ones.
const VERIFIED_PACKS_PER_TICK: usize = 64;
/// A pass over all packs begins after each start, and again after this long. A dead payload is thus
/// erased within a day, unless a pass takes longer than this.
const PASS_EVERY_US: u64 = 12 * 3_600_000_000;
/// The pause after a merge has found no room, since each attempt fills the disk for a moment.
const MERGE_RETRY_AFTER_US: u64 = 10_000_000;
/// The store is idle once no payload in a pack has died for this long, and then merges sparse
/// packs. Deaths are reported about once per second, so a shorter time could take a draining queue
/// for idle.
const IDLE_AFTER_US: u64 = 3_000_000;

/// A handle to the thread. Dropping it waits for the pack in progress, and closes the store.
#[derive(Debug)]
pub(super) struct Packer {
    /// `None` once shutdown has begun.
    cuts: Option<Sender<Cut>>,
    failure: Receiver<String>,
    space: Arc<Space>,
    thread: Option<JoinHandle<()>>,
}

/// What the thread and the event loop tell each other about the disk.
#[derive(Debug, Default)]
struct Space {
    /// It is down to its reserve.
    is_tight: AtomicBool,
    /// It had no room for the last new pack, or for the last merge.
    refuses_packs: AtomicBool,
    refuses_merges: AtomicBool,
}

struct Worker {
    store: Arc<Store>,
    space: Arc<Space>,
    wake: Arc<dyn Fn() + Send + Sync>,
    /// The newest cut. It is repeated on each tick, since an ended export may release payloads, and
    /// a full disk may have room again.
    cut: Option<Cut>,
    next_tick_us: u64,
    next_check_us: u64,
    next_merge_us: u64,
    last_death_us: u64,
    pass: Pass,
}

/// Verifies each pack, and has those with dead payloads rewritten.
#[derive(Debug, Default)]
struct Pass {
    /// The last pack that it has verified, and the last that it will.
    done: u64,
    last: u64,
    next_us: u64,
}

impl Pass {
    /// Takes the next pack, if one is due, and returns the bytes read.
    fn step(&mut self, store: &Store, now_us: u64) -> Option<u64> {
        // Until the member has caught up, it does not know which payloads are dead.
        if self.done >= self.last && now_us >= self.next_us && store.usage().knows_absent {
            (self.done, self.last) = (0, store.newest_pack());
            self.next_us = now_us + PASS_EVERY_US;
        }
        let verified = (self.done < self.last).then(|| store.verify_after(self.done))?;
        let (pack, bytes) = verified.unwrap_or((self.last, 0));
        store.condemn(pack..=pack);
        self.done = pack;
        Some(bytes)
    }
}

impl Packer {
    /// Starts the thread for a store whose files are in `directory`. It calls `wake` after each cut,
    /// and if it fails.
    pub(super) fn start(
        store: Arc<Store>,
        directory: PathBuf,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> io::Result<Self> {
        let (cuts, received) = channel();
        let (failed, failure) = channel();
        let space = Arc::default();
        let mut worker = Worker {
            store,
            space: Arc::clone(&space),
            wake,
            cut: None,
            next_tick_us: 0,
            next_check_us: 0,
            next_merge_us: 0,
            last_death_us: boot_us(),
            pass: Pass::default(),
        };
        let run = move || {
            if let Err(error) = worker.work(&received) {
                let why = format!(
                    "cannot store job bodies in {}: {error}",
                    directory.display()
                );
                // An error means that the node was dropped.
                failed.send(why).ok();
                (worker.wake)();
            }
            worker.store.close();
        };
        let thread = Builder::new().name("conclave-packs".to_owned());
        Ok(Self {
            cuts: Some(cuts),
            failure,
            space,
            thread: Some(thread.spawn(run)?),
        })
    }

    /// Passes the next cut to the thread, and fails if that has.
    pub(super) fn drive<M: Machine>(&self, replica: &mut Replica<M>) -> Result<(), Fatal> {
        if let Some((cuts, cut)) = self.cuts.as_ref().zip(replica.take_cut()) {
            // If the thread has ended, its failure says why.
            cuts.send(cut).ok();
        }
        let is_tight = replica.disk_tightness().of_packs() > Tightness::Ample;
        self.space.is_tight.store(is_tight, Ordering::Relaxed);
        self.failure
            .try_recv()
            .map_or(Ok(()), |why| Err(Fatal::Storage(why)))
    }

    /// Whether the last new pack has failed for lack of space.
    pub(super) fn refuses_packs(&self) -> bool {
        self.space.refuses_packs.load(Ordering::Relaxed)
    }

    /// Whether a new pack or a merge waits because the disk has no room for it.
    pub(super) fn lacks_space(&self) -> bool {
        let flags = [&self.space.refuses_packs, &self.space.refuses_merges];
        flags.iter().any(|it| it.load(Ordering::Relaxed))
    }
}

impl Drop for Packer {
    fn drop(&mut self) {
        self.cuts = None;
        if let Some(thread) = self.thread.take() {
            // In a release build, a panic in the thread has already aborted the process.
            thread.join().ok();
        }
    }
}

impl Worker {
    fn work(&mut self, cuts: &Receiver<Cut>) -> io::Result<()> {
        let mut wait_us = 0;
        loop {
            match cuts.recv_timeout(Duration::from_micros(wait_us)) {
                // The newest cut includes the others.
                Ok(cut) => self.settle(cuts.try_iter().last().unwrap_or(cut))?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            if boot_us() >= self.next_tick_us {
                self.next_tick_us = boot_us() + TICK_US;
                self.tick()?;
            }
            wait_us = if !self.is_busy() && self.merge()? {
                0
            } else {
                self.next_tick_us.saturating_sub(boot_us())
            };
        }
    }

    /// Returns whether it has merged some packs.
    fn merge(&mut self) -> io::Result<bool> {
        if boot_us() < self.next_merge_us {
            return Ok(false);
        }
        let merged = self.store.merge(self.tolerance());
        if note_space(&self.space.refuses_merges, &merged, "rewrite job bodies") {
            self.next_merge_us = boot_us() + MERGE_RETRY_AFTER_US;
        }
        unless_passing(merged)
    }

    fn tolerance(&self) -> Tolerance {
        let is_idle = boot_us() >= self.last_death_us + IDLE_AFTER_US;
        if self.space.is_tight.load(Ordering::Relaxed) {
            Tolerance::Low
        } else if is_idle {
            Tolerance::Normal
        } else {
            Tolerance::High
        }
    }

    /// Whether new payloads are piling up. Other work then waits.
    fn is_busy(&self) -> bool {
        self.store.fresh_bytes() > self.store.fresh_bytes_max() / 2
    }

    fn settle(&mut self, cut: Cut) -> io::Result<()> {
        let settled = self.store.settle(&cut);
        note_space(&self.space.refuses_packs, &settled, "store job bodies");
        if unless_passing(settled)? {
            self.last_death_us = boot_us();
        }
        self.cut = Some(cut);
        (self.wake)();
        Ok(())
    }

    fn tick(&mut self) -> io::Result<()> {
        let began_us = boot_us();
        if began_us >= self.next_check_us {
            unless_passing(self.store.check_files())?;
            self.next_check_us = began_us + CHECK_TIME_DIVISOR * (boot_us() - began_us);
        }
        self.cut.take().map_or(Ok(()), |cut| self.settle(cut))?;
        self.store.verify_suspect();
        let (mut packs, mut bytes) = (0, 0);
        while packs < VERIFIED_PACKS_PER_TICK
            && bytes < VERIFIED_BYTES_PER_TICK
            && !self.is_busy()
            && let Some(more) = self.pass.step(&self.store, boot_us())
        {
            (packs, bytes) = (packs + 1, bytes + more);
        }
        Ok(())
    }
}

/// Records and returns whether some work has failed for lack of space. Logs the first such failure.
fn note_space<T>(flag: &AtomicBool, result: &io::Result<T>, work: &str) -> bool {
    let lacks_space = result.as_ref().is_err_and(is_full);
    if !flag.swap(lacks_space, Ordering::Relaxed) && lacks_space {
        tracing::warn!("cannot {work}: the disk is full; retrying");
    }
    lacks_space
}

/// Tolerates a lack of space, memory or file descriptors. The next tick tries again.
fn unless_passing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if is_full(&error) || is_transient(&error) => Ok(T::default()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        disk::SimDisk,
        payloads::{Intake, Live, Payload, SealPolicy},
    };

    #[test]
    fn each_pass_erases_the_dead_payloads_but_none_begins_before_the_member_is_current() {
        let disk = SimDisk::new();
        let store = Store::open(disk.clone(), disk.shared_reader(), 1 << 20).unwrap();
        let (mut intake, mut live) = (Intake::new(Arc::clone(&store)), Live::default());
        for id in 1..=20 {
            intake.keep(vec![Payload::new(id, "body".into())]);
            live.ids.insert(id);
        }
        live.newest = 20;
        let mut pass = Pass::default();
        let mut dead_bytes_after = |dead, is_current, now_us| {
            live.ids.remove(dead);
            intake.cut(1, live.clone(), is_current, SealPolicy::All);
            store.settle(&intake.take_cut(|_| true).unwrap()).unwrap();
            while pass.step(&store, now_us).is_some() {}
            while store.merge(Tolerance::Normal).unwrap() {}
            store.usage().dead_bytes
        };
        assert_eq!(dead_bytes_after(1, false, 0), 0);
        assert_eq!(dead_bytes_after(2, false, 0), 4);
        assert_eq!(dead_bytes_after(3, true, 0), 0);
        assert_eq!(dead_bytes_after(4, true, PASS_EVERY_US - 1), 4);
        assert_eq!(dead_bytes_after(5, true, PASS_EVERY_US), 0);
    }
}
