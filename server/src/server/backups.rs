//! Periodically saves snapshots as `NAME-20261225T031500Z.db` and deletes the oldest. A member
//! touches only files with its own name and founding ID, so members can share the directory. An
//! unusable directory fails the saves, but never the start, since several members may depend on one file server.

use std::{
    env, fs, io,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::TryFutureExt as _;
use jiff::Timestamp;
use rustix::fs::{Access, access, statvfs};
use tokio::{
    sync::{OnceCell, OwnedSemaphorePermit},
    task, time,
};

use crate::{
    api::etcd::{self, Etcd},
    config::{backups::Backups, error::OptionsError},
    node::{bodies::ExportReader, context::ServiceContext},
    server::{WATCH_EVERY, is_missing},
    storage::{
        self,
        snapshot::{Draft, Export, Published, Series, Store},
    },
    throttle::at_low_priority,
};

/// What stays free on the disk of the data directory: twice the reserve at which jobs are rejected.
const SPARED_FOR_DATA_BYTES: u64 = 512 << 20;
/// Maximum delay before retrying a failed save. A passing failure then does not cost a whole backup
/// interval, and a lasting one does not keep the member exporting.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// How long the first backup waits for a founding ID. It covers an election.
const ID_WITHIN: Duration = Duration::from_secs(5);

impl Backups {
    /// Fails if the settings can never work. It makes no request, and so passes during an outage.
    pub(super) fn check(&self) -> Result<(), OptionsError> {
        // These files may appear later in a boot.
        let lacks_cas = ["AWS_CA_BUNDLE", "SSL_CERT_FILE", "SSL_CERT_DIR"]
            .map(|variable| env::var(variable).unwrap_or_default())
            .iter()
            .any(|path| !path.trim().is_empty() && is_missing(path.trim().as_ref()));
        let text = self.directory.to_string_lossy();
        let first = text.split('/').next().unwrap_or_default();
        let problem = match Store::of(&self.directory) {
            // As in `nas:/backups` or `~/backups`.
            Ok(Store::Disk) if first.contains(':') || first.starts_with('~') => {
                "expected a path, or a URL that begins with s3://; for a local folder of that name, \
                 begin with ./"
                    .to_owned()
            }
            Err(error) if !(lacks_cas && Store::is_url(&self.directory)) => error.to_string(),
            _ => return Ok(()),
        };
        Err(OptionsError::Unusable {
            flag: "snapshot-dir",
            what: format!("{text}: {problem}"),
        })
    }

    /// Checks the settings of a bucket, or creates a local directory and checks that it is writable.
    fn prepare_directory(&self) -> io::Result<()> {
        if let Store::Bucket(_) = Store::of(&self.directory)? {
            return Ok(());
        }
        storage::make_durable(&self.directory)?;
        Ok(access(self.directory.join("."), Access::WRITE_OK)?)
    }

    /// The files of the member with this name.
    pub(super) fn series(&self, member: &str) -> Series {
        Series::new(self.directory.clone(), &member.replace('/', "_"))
    }

    fn own_series(&self, context: &ServiceContext) -> Series {
        let founding_id = context.handle.status().founding_id;
        self.series(&context.settings.name).of_founding(founding_id)
    }

    /// Keeps a snapshot with job bodies from filling the disk, which may be that of the log.
    fn check_room(&self, data_dir: &Path, bytes: u64, saved: usize) -> io::Result<()> {
        let stats = statvfs(&self.directory)?;
        let free_bytes = stats.f_bavail.saturating_mul(stats.f_frsize);
        let keep = self.keep;
        let is_shared = fs::metadata(&self.directory)?.dev() == fs::metadata(data_dir)?.dev();
        let spared = (free_bytes / 4).max(if is_shared { SPARED_FOR_DATA_BYTES } else { 0 });
        let room = free_bytes.saturating_sub(spared);
        // Some file systems report no size.
        let fits = |files: usize| stats.f_blocks == 0 || bytes.saturating_mul(files as u64) <= room;
        if !fits(1) {
            return Err(io::Error::other(format!(
                "with the bodies of its jobs it takes {bytes} bytes, and there is room for {room}"
            )));
        } else if keep != Series::KEEP_ALL && !fits((keep.get() + 1).saturating_sub(saved)) {
            tracing::warn!(
                bytes,
                free_bytes,
                keep,
                "snapshots contain the bodies of all jobs, and at this size the disk has no room \
                 for as many as --snapshot-keep asks for"
            );
        }
        Ok(())
    }

    /// Saves a snapshot, blocking. It leaves `keep` old files until the new one is checked. Fails only
    /// if there is no new file.
    fn save(
        &self,
        context: &ServiceContext,
        bodies: ExportReader,
        permit: OwnedSemaphorePermit,
    ) -> io::Result<()> {
        let series = self.own_series(context);
        let now = Timestamp::now();
        let path = series.make_room(now, self.keep)?;
        let mut draft = Draft::create(&path)?;
        let export = Export::prepare(context.handle.copy_state(), &context.topology(), false)?;
        bodies.pin.narrow(export.newest_payload());
        if export.newest_payload() != 0 && !draft.is_remote() {
            let saved = series.saved().map_or(0, |it| it.len());
            self.check_room(&context.settings.data_dir, export.bytes(), saved)?;
        }
        let rate = context.settings.transfer_bytes_per_second;
        let put = |pages: Vec<u8>| {
            if context.pending_cleanup.is_closed() {
                Err(io::Error::other("the server is stopping"))
            } else {
                draft.writer().write_all(&pages)
            }
        };
        let hash = export.write(rate, |some| bodies.read(some), put)?;
        // Completing and checking an upload can take minutes, and needs no copy of the state.
        drop((bodies, permit));
        draft.writer().write_all(&hash)?;
        // A failed check is reported, but returns no error: saving again soon, as after a failed
        // upload, would only pile up files that are not pruned.
        if passes_check(context, draft.publish()?, &path) {
            note_saved(context, now);
            self.prune(context, &path);
            tracing::info!(file = %path.display(), "saved a snapshot");
        }
        Ok(())
    }

    fn prune(&self, context: &ServiceContext, saved: &Path) {
        let pruned = self.own_series(context).prune(saved, self.keep).inspect_err(|error| {
            tracing::error!(%error, "cannot delete old snapshots; --snapshot-keep=0 turns that off");
            note_failure(context);
        });
        for (kept, reason) in pruned.unwrap_or_default() {
            tracing::warn!(file = %kept.display(), reason, "kept an old snapshot");
        }
    }
}

/// Reports whatever the check finds.
fn passes_check(context: &ServiceContext, published: Published, path: &Path) -> bool {
    let file = path.display();
    let checked = published.check();
    match &checked {
        Ok((_, None)) => {}
        Ok((_, Some(warning))) => tracing::warn!(%file, "{warning}"),
        Err(error) => {
            tracing::error!(%file, %error, "cannot save a snapshot");
            note_failure(context);
        }
    }
    checked.is_ok()
}

/// Saves snapshots forever, if enabled. The schedule resumes from the newest file if that is good, so
/// frequent restarts neither prevent snapshots nor evict old ones.
pub(crate) async fn keep_saving(context: Arc<ServiceContext>) {
    let Some(backups) = &context.settings.backups else {
        return;
    };
    // The state of a member that has a rival, or of a cluster that may never serve, must not become the
    // newest backup.
    while context.peers.voters_needed() > 0 {
        time::sleep(WATCH_EVERY).await;
    }
    let directory = backups.directory.display();
    // Prepare the directory only until that has succeeded: one that disappears later may have been
    // unmounted, and creating it again would put the backups on another disk.
    let prepared = OnceCell::new();
    let prepare = || prepared.get_or_try_init(|| prepare(backups.clone()));
    if let Err(error) = prepare().await {
        tracing::warn!(%directory, %error, "cannot write to --snapshot-dir; each save tries again");
    }
    let mut pause = Duration::ZERO;
    // A new cluster must know its ID, or it would take another's newest file for its own.
    let has_id = || context.handle.status().founding_id != 0;
    let is_held = context.settings.hold_upgrade;
    context.wait_until(ID_WITHIN, || is_held || has_id()).await;
    let series = backups.own_series(&context);
    let checking = task::spawn_blocking(move || at_low_priority(|| series.last_success()));
    if let Ok(Ok(Some(newest))) = checking.await {
        note_saved(&context, newest);
        let age = Timestamp::now().duration_since(newest).unsigned_abs();
        pause = backups.interval.saturating_sub(age);
    }
    let mut floor = context.handle.status().timestamps_floor;
    loop {
        time::timeout(pause, timestamps_raised(&context, floor))
            .await
            .ok();
        pause = backups.interval;
        floor = context.handle.status().timestamps_floor;
        let saved = prepare().and_then(|()| save(Etcd(Arc::clone(&context)), backups.clone()));
        if let Err(error) = saved.await {
            tracing::error!(%directory, %error, "cannot save a snapshot");
            note_failure(&context);
            pause = pause.min(RETRY_AFTER);
        }
    }
}

/// Resolves after `conclave tso raise`. A restore of an earlier backup would issue lower timestamps.
async fn timestamps_raised(context: &ServiceContext, floor: u64) {
    loop {
        // File names have whole seconds.
        time::sleep(Duration::from_secs(1)).await;
        if context.handle.status().timestamps_floor > floor {
            return;
        }
    }
}

async fn prepare(backups: Backups) -> io::Result<()> {
    task::spawn_blocking(move || backups.prepare_directory()).await?
}

async fn save(etcd: Etcd, backups: Backups) -> io::Result<()> {
    let permit = etcd.exports.admit(etcd.handle.status().state_bytes).await;
    let caught_up = etcd::catch_up(&etcd, false).await;
    caught_up.map_err(|error| io::Error::other(error.into_status().message()))?;
    let bodies = etcd.bodies.for_export();
    task::spawn_blocking(move || at_low_priority(|| backups.save(&etcd, bodies, permit))).await?
}

fn note_failure(context: &ServiceContext) {
    let failures = &context.metrics.backups_failed;
    failures.fetch_add(1, Ordering::Relaxed);
}

fn note_saved(context: &ServiceContext, at: Timestamp) {
    let seconds = at.as_second().unsigned_abs();
    context
        .metrics
        .backup_saved
        .store(seconds, Ordering::Relaxed);
}
