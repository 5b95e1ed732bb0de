//! The thread that measures the free space. It does nothing else, so that it goes on while a write
//! hangs.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::Ordering,
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    thread::Builder,
    time::Duration,
};

use super::Node;
use crate::{
    disk::{Disk, Volume},
    machine::Machine,
    replica::Volumes,
};

const INTERVAL: Duration = Duration::from_secs(1);

/// A handle to the thread, which ends once this is dropped.
#[derive(Debug)]
pub(super) struct Gauge {
    readings: Receiver<Volumes<Volume>>,
    /// The free space for the log and the checkpoints.
    pub(super) free_bytes: u64,
    _running: Sender<()>,
}

impl Gauge {
    /// Starts the thread for a directory of packs and its parent. It calls `wake` after each reading.
    pub(super) fn start(packs: PathBuf, wake: Arc<dyn Fn() + Send + Sync>) -> io::Result<Self> {
        let ((running, stopped), (sender, readings)) = (channel(), channel());
        let measure_all = move || {
            loop {
                if let Ok(log) = Volume::of(packs.parent().unwrap_or(&packs)) {
                    let packs = Volume::of(&packs).unwrap_or(log);
                    // An error means that the node was dropped.
                    sender.send(Volumes { log, packs }).ok();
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
            free_bytes: Volume::AMPLE.free_bytes,
            _running: running,
        })
    }
}

impl<M: Machine + Send + 'static, D: Disk> Node<M, D> {
    /// Passes the newest reading to the replica.
    pub(super) fn read_gauge(&mut self) {
        if let Some(gauge) = &mut self.gauge
            && let Some(volumes) = gauge.readings.try_iter().last()
        {
            gauge.free_bytes = volumes.log.free_bytes;
            self.replica.disk_measured(volumes);
            let least = volumes.log.free_bytes.min(volumes.packs.free_bytes);
            if least < Volume::AMPLE.free_bytes {
                self.shared.free_bytes.store(least, Ordering::Relaxed);
            }
        }
    }
}
