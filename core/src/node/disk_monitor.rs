//! The thread that measures the disks. It does nothing else, so that it goes on while a write hangs.
//!
//! A file system's figures do not tell everything. It may refuse writes beside gigabytes of free
//! space, for lack of inodes or at a user's quota. Yet ceph-fuse and GPFS report no free inodes and
//! create any file. So only a real write decides: a volume counts as full from a checkpoint or pack
//! that it refuses until one that it accepts. A low count of inodes is just a reason to try one early.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    thread::Builder,
    time::Duration,
};

use super::{Shared, checkpoints::Checkpoints, packer::Packer};
use crate::{
    disk::Volume,
    machine::Machine,
    payloads::Store,
    replica::Replica,
    space::{Measurement, Tightness, Volumes},
};

/// The pause between measurements. Each walks the member's files, but the rules for space need
/// recent figures, since bulk data may take a share of the free space every second.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often a measurement is tried, if files are written or deleted during it. A busy disk may
/// never be still, so the last attempt is used as it is.
const ATTEMPTS: usize = 3;
/// With fewer free inodes, a checkpoint may soon fail. It takes about 15.
const INODES_MIN: u64 = 64;
/// The unit of a file's count of blocks.
const BLOCK_BYTES: u64 = 512;

/// A handle to the thread, which ends once this is dropped.
#[derive(Debug)]
pub(super) struct DiskMonitor {
    /// Each with the free inodes of the data directory.
    readings: Receiver<(Measurement, Option<u64>)>,
    /// The lowest of those counts since it was last [`INODES_MIN`] or more.
    fewest_inodes: u64,
    _running: Sender<()>,
}

/// What the thread measures.
pub(super) struct Sources {
    pub(super) checkpoints: PathBuf,
    pub(super) packs: PathBuf,
    pub(super) store: Arc<Store>,
    pub(super) segment_bytes: u64,
    pub(super) old_log_bytes: Arc<AtomicU64>,
}

impl Sources {
    fn data_dir(&self) -> &Path {
        self.checkpoints.parent().unwrap_or(&self.checkpoints)
    }

    fn measure(&self) -> io::Result<Measurement> {
        let mut measured = self.measure_once()?;
        for _ in 1..ATTEMPTS {
            let free_bytes = Volume::of(self.data_dir())?.free_bytes;
            if free_bytes.abs_diff(measured.volumes.data.free_bytes) < measured.segment_bytes / 16 {
                break;
            }
            measured = self.measure_once()?;
        }
        Ok(measured)
    }

    fn measure_once(&self) -> io::Result<Measurement> {
        let device = |path: &Path| fs::metadata(path).map(|it| it.dev()).ok();
        let is_apart = device(&self.packs) != device(self.data_dir());
        let volumes = Volumes {
            data: Volume::of(self.data_dir())?,
            packs: is_apart.then(|| Volume::of(&self.packs).ok()).flatten(),
        };
        let usage = self.store.usage();
        Ok(Measurement {
            volumes,
            segment_bytes: self.segment_bytes,
            old_log_bytes: self.old_log_bytes.load(Ordering::Relaxed),
            checkpoint_bytes: bytes_below(&self.checkpoints),
            pack_bytes: usage.file_bytes,
            packed_bytes: usage.intact_bytes,
        })
    }
}

/// The space that the files in a tree take. One that is deleted meanwhile takes none.
fn bytes_below(directory: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(about) if about.is_dir() => bytes_below(&entry.path()),
        about => about.map_or(0, |it| it.blocks() * BLOCK_BYTES),
    };
    fs::read_dir(directory).map_or(0, |entries| entries.flatten().map(bytes).sum())
}

impl DiskMonitor {
    /// Starts the thread. It calls `wake` after each reading.
    pub(super) fn start(sources: Sources, wake: Arc<dyn Fn() + Send + Sync>) -> io::Result<Self> {
        let (running, stopped) = channel();
        let (sender, readings) = channel();
        let measure_all = move || {
            let mut largest = 0;
            loop {
                if let Ok(mut measurement) = sources.measure() {
                    // A volume in a pool shrinks as the others fill, which does not make it too small.
                    largest = measurement.volumes.data.total_bytes.max(largest);
                    measurement.volumes.data.total_bytes = largest;
                    let inodes = Volume::free_inodes(sources.data_dir());
                    // An error means that the node was dropped.
                    sender.send((measurement, inodes)).ok();
                    wake();
                }
                if stopped.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        };
        let thread = Builder::new().name("conclave-space".to_owned());
        thread.spawn(measure_all)?;
        Ok(Self {
            readings,
            fewest_inodes: INODES_MIN,
            _running: running,
        })
    }

    /// The newest measurement, and whether the inodes have reached a new low.
    fn read(&mut self) -> Option<(Measurement, bool)> {
        let (measurement, inodes) = self.readings.try_iter().last()?;
        let before = self.fewest_inodes;
        let few = inodes.filter(|it| *it < INODES_MIN);
        self.fewest_inodes = few.map_or(INODES_MIN, |it| it.min(before));
        Some((measurement, self.fewest_inodes < before))
    }

    /// Passes the newest reading to the replica, and frees space if needed.
    pub(super) fn report<M: Machine + Send + 'static>(
        &mut self,
        replica: &mut Replica<M>,
        checkpoints: &mut Checkpoints<M>,
        packer: Option<&Packer>,
        shared: &Shared<M>,
    ) {
        let Some((mut measurement, lacks_inodes)) = self.read() else {
            return;
        };
        if lacks_inodes {
            checkpoints.want_newer();
        }
        let free = measurement.volumes.map(|it| it.free_bytes);
        let least = free.data.min(free.of_packs());
        if least < Volume::AMPLE.free_bytes {
            shared.free_bytes.store(least, Ordering::Relaxed);
        }
        let refuses_writes = discount_refused(&mut measurement, replica, checkpoints, packer);
        replica.set_refuses_writes(refuses_writes);
        if let Some(relief) = replica.disk_measured(measurement) {
            checkpoints.free_space(relief, replica);
        }
    }
}

/// Takes the free space from each volume that has refused a write although it seems to have
/// room. Returns whether there is one.
fn discount_refused<M: Machine + Send + 'static>(
    measurement: &mut Measurement,
    replica: &Replica<M>,
    checkpoints: &mut Checkpoints<M>,
    packer: Option<&Packer>,
) -> bool {
    let reports = measurement.report(replica.state().need());
    let is_ample = reports.map(|it| Tightness::of(it) == Tightness::Ample);
    // Forget a refused write if the measured free space explains it. The measurements will then
    // also show the end of the shortage, sooner than a retry.
    if !is_ample.data {
        checkpoints.forget_refusal();
    }
    let refuses_packs = is_ample.of_packs() && packer.is_some_and(Packer::refuses_packs);
    let Volumes { data, packs } = &mut measurement.volumes;
    if checkpoints.was_refused() {
        data.free_bytes = 0;
    }
    if refuses_packs {
        packs.as_mut().unwrap_or(data).free_bytes = 0;
    }
    checkpoints.was_refused() || refuses_packs
}
