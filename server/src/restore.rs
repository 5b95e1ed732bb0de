//! Makes the data directory of a new cluster from old data: from a snapshot, or from the directory
//! of a member whose majority is lost.
//!
//! The new files are written to `restore.part/` inside the data directory, which may be a mount
//! point and so cannot be renamed itself. Renaming that to `restore.ready/` decides: from then on,
//! each start finishes moving them into place. The cluster gets a new id, so that no old member can
//! talk to it.

use std::{
    fs::{self, File},
    io, iter, panic,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
};

use conclave_core::{
    checkpoint::{self, CheckpointStore as _, FirstCheckpoint, FjallCheckpoints},
    ids::Revision,
    limits,
    log::{Batch, HardState, Log},
    replica::Fatal,
    state::State,
};
use conclave_primitives::Primitives;

use crate::{
    members,
    options::{Options, OptionsError, Settings, Topology},
    snapshot::{Contents, Sink, Snapshot},
    storage::{self, CHECKPOINTS, LOG, Storage, StorageError},
};

pub(crate) const UNFINISHED: &str = "restore.part";
pub(crate) const READY: &str = "restore.ready";
/// Keeps the files that a forced start replaced.
const BEFORE: &str = "before-force";
/// Exists from a forced start until the first start without the flag.
const FORCED: &str = "forced";
/// Records that may wait for the disk.
const QUEUED_MAX: usize = 128;

/// Checks that [`from_snapshot`] can use these options, and that their data directory is empty.
pub fn check(options: &Options) -> Result<(), RestoreError> {
    options.founders()?;
    let path = options.data_dir();
    let is_data = |it: fs::DirEntry| it.file_name() != UNFINISHED && it.file_name() != "lost+found";
    match fs::read_dir(&path)
        .into_iter()
        .flatten()
        .flatten()
        .any(is_data)
    {
        true => Err(RestoreError::NotEmpty { path }),
        false => Ok(()),
    }
}

/// Fills the empty data directory of one member. Of the options, only the name, the directory and
/// those that begin with `initial_` count. Members that restore the same file with the same list
/// and token form one cluster.
pub fn from_snapshot(
    snapshot: &Snapshot,
    options: &Options,
) -> Result<(Topology, Contents), RestoreError> {
    let mut options = options.clone();
    options.initial_cluster_token += &snapshot.hash;
    let (topology, path) = (options.founders()?, options.data_dir());
    storage::make_durable(&path).map_err(failed(&path))?;
    let _lock = lock(&path)?;
    check(&options)?;
    let read = |sink: Sink<'_>| snapshot.read(sink).map(|it| (it.revision, it));
    let contents = stage(&path, &topology, read)?;
    commit(&path).map_err(failed(&path))?;
    Ok((topology, contents))
}

/// Makes this member the only one of a new cluster, if the flag is given and was not at the last
/// start: left in a unit file, it would split the cluster at each restart.
pub(crate) fn force_if(is_asked: bool, settings: &mut Settings) -> Result<(), RestoreError> {
    let marker = settings.data_dir.join(FORCED);
    match (is_asked, marker.exists()) {
        (true, false) => settings.topology = force(settings)?,
        (true, true) => tracing::warn!(
            "ignores --force-new-cluster, which has been carried out: remove the flag. To force \
             once more, delete {}",
            marker.display()
        ),
        (false, true) => fs::remove_file(marker).map_err(failed(&settings.data_dir))?,
        (false, false) => {}
    }
    Ok(())
}

fn force(settings: &Settings) -> Result<Topology, RestoreError> {
    let path = &settings.data_dir;
    let no_state = || RestoreError::NoState { path: path.clone() };
    if storage::is_new(path) {
        return Err(no_state());
    }
    let _lock = lock(path)?;
    let old = Storage::open(settings)?;
    let mut state = old.state.ok_or_else(no_state)?;
    // The whole log counts: the commit index on disk lags behind what clients were told.
    for entry in old.recovered.entries {
        if entry.index > state.applied() {
            state.apply(entry.index, entry.term, &entry.data, |_| false)?;
        }
    }
    let own = settings.topology.own();
    let alone = vec![(own.name.clone(), own.peer_url.clone())];
    let topology = Topology::new(&own.name, alone, &storage::random().to_string())?;
    stage(path, &topology, |sink| {
        Ok((read_state(&mut state, sink)?, ()))
    })?;
    File::create(path.join(UNFINISHED).join(FORCED))
        .and_then(|_| remove(&path.join(BEFORE)))
        .and_then(|()| commit(path))
        .map_err(failed(path))?;
    tracing::warn!(
        revision = state.keyspace().revision(),
        old_files = %path.join(BEFORE).display(),
        "made a new cluster of this member alone; the others need empty directories and --join"
    );
    Ok(topology)
}

fn read_state(state: &mut State<Primitives>, sink: Sink<'_>) -> io::Result<Revision> {
    state.freeze();
    let parts = iter::from_fn(|| state.read_frozen_part(limits::DRAWN_PER_TURN_MAX));
    for record in checkpoint::records(parts) {
        sink(checkpoint::decode(&record).expect("it was just encoded"))?;
    }
    Ok(state.keyspace().revision())
}

/// Writes all files of a member to [`UNFINISHED`]. `read` gives the old records and their newest
/// revision. After a failure the folder stays, empty, so that no server starts without the data.
fn stage<T>(
    data_dir: &Path,
    topology: &Topology,
    read: impl FnOnce(Sink<'_>) -> io::Result<(Revision, T)>,
) -> Result<T, RestoreError> {
    let path = data_dir.join(UNFINISHED);
    let empty = || remove(&path).and_then(|()| storage::make_durable(&path));
    empty().map_err(failed(data_dir))?;
    let staged = write_checkpoint(&path, topology.cluster, read).and_then(|result| {
        write_log(&path, topology)?;
        members::write(&path, topology).map_err(failed(data_dir))?;
        Ok(result)
    });
    staged.inspect_err(|_| drop(empty()))
}

fn write_checkpoint<T>(
    path: &Path,
    cluster: u64,
    read: impl FnOnce(Sink<'_>) -> io::Result<(Revision, T)>,
) -> Result<T, RestoreError> {
    let (at, _) = FirstCheckpoint::AT;
    let mut store = FjallCheckpoints::open(path.join(CHECKPOINTS)).map_err(failed(path))?;
    let (sender, records) = mpsc::sync_channel(QUEUED_MAX);
    let convert = move || {
        let mut first = FirstCheckpoint::default();
        let send = |record| sender.send(record).map_err(io::Error::other);
        let (revision, result) = read(&mut |old| first.record(old).map_or(Ok(()), send))?;
        first
            .finish(cluster, revision)
            .into_iter()
            .try_for_each(send)?;
        Ok(result)
    };
    let (converted, written) = thread::scope(|scope| {
        let writer = scope.spawn(|| store.write(at.into(), &mut records.into_iter()));
        (convert(), writer.join())
    });
    // A failure of the disk makes the reader fail, too.
    let written = written.unwrap_or_else(|panic| panic::resume_unwind(panic));
    written.map_err(failed(path))?;
    let result = converted.map_err(RestoreError::Snapshot)?;
    let verified = checkpoint::verify(&store, at).map_err(io::Error::other);
    verified.map_err(failed(path))?;
    Ok(result)
}

/// An empty log that continues the first checkpoint.
fn write_log(path: &Path, topology: &Topology) -> Result<(), StorageError> {
    let first = storage::first_contents(topology, storage::random());
    let (commit, term) = FirstCheckpoint::AT;
    let batch = Batch {
        hard_state: Some(HardState {
            term,
            vote: 0,
            commit,
        }),
        last_included: Some(FirstCheckpoint::AT),
        ..Batch::default()
    };
    let log = Log::create(storage::disk(path)?, first.identity, first.membership);
    let written = log.and_then(|mut log| log.append(&batch).and_then(|()| log.sync()));
    written.map_err(|source| StorageError::Log {
        path: path.to_owned(),
        source,
    })
}

fn commit(data_dir: &Path) -> io::Result<()> {
    File::open(data_dir.join(UNFINISHED))?.sync_all()?;
    rename(&data_dir.join(UNFINISHED), &data_dir.join(READY))?;
    move_files(data_dir)
}

/// Finishes a restore or a forced start that was cut off after it was decided.
pub(crate) fn move_in(data_dir: &Path) -> Result<(), StorageError> {
    if !data_dir.join(READY).is_dir() {
        return Ok(());
    }
    let _lock = lock(data_dir)?;
    move_files(data_dir).map_err(failed(data_dir))
}

/// Can be repeated after a crash at any point.
fn move_files(data_dir: &Path) -> io::Result<()> {
    let (ready, before) = (data_dir.join(READY), data_dir.join(BEFORE));
    let names = [FORCED, members::FILE, CHECKPOINTS, LOG].into_iter();
    for name in names.filter(|name| ready.join(name).exists()) {
        if data_dir.join(name).exists() {
            storage::make_durable(&before)?;
            rename(&data_dir.join(name), &before.join(name))?;
        }
        rename(&ready.join(name), &data_dir.join(name))?;
    }
    fs::remove_dir(ready)
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    File::open(to.with_file_name("."))?.sync_all()
}

fn remove(directory: &Path) -> io::Result<()> {
    match directory.exists() {
        true => fs::remove_dir_all(directory),
        false => Ok(()),
    }
}

/// Keeps other restores out. The lock of the log cannot, since it moves with the log.
fn lock(data_dir: &Path) -> Result<File, StorageError> {
    let directory = File::open(data_dir).map_err(failed(data_dir))?;
    match directory.try_lock() {
        Ok(()) => Ok(directory),
        Err(fs::TryLockError::WouldBlock) => Err(StorageError::InUse {
            path: data_dir.to_owned(),
        }),
        Err(fs::TryLockError::Error(error)) => Err(failed(data_dir)(error)),
    }
}

fn failed(path: &Path) -> impl Fn(io::Error) -> StorageError {
    |source| StorageError::Io {
        path: path.to_owned(),
        source,
    }
}

/// Why no new cluster was made.
#[derive(Debug, thiserror::Error)]
#[expect(
    missing_docs,
    reason = "the messages say it, and the fields are what they name"
)]
pub enum RestoreError {
    #[error(transparent)]
    Options(#[from] OptionsError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Entry(#[from] Fatal),
    #[error("the snapshot cannot be read")]
    Snapshot(#[source] io::Error),
    #[error("data directory {} is not empty: move it away, or give another --data-dir", path.display())]
    NotEmpty { path: PathBuf },
    #[error(
        "--force-new-cluster: {} has no data to make a cluster of; check --data-dir, take another \
         member, or restore a snapshot",
        path.display()
    )]
    NoState { path: PathBuf },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_finishes_a_move_that_was_cut_off_at_any_step() {
        let names = [members::FILE, CHECKPOINTS, LOG];
        for done in 0..=2 * names.len() {
            let path = std::env::temp_dir().join(format!("conclave-move-{:x}", storage::random()));
            let (ready, before) = (path.join(READY), path.join(BEFORE));
            fs::create_dir_all(&ready).unwrap();
            fs::create_dir_all(&before).unwrap();
            for name in names {
                fs::write(path.join(name), "old").unwrap();
                fs::write(ready.join(name), "new").unwrap();
            }
            let steps = names.map(|name| [(&path, &before, name), (&ready, &path, name)]);
            for (from, to, name) in &steps.as_flattened()[..done] {
                fs::rename(from.join(name), to.join(name)).unwrap();
            }
            move_in(&path).unwrap();
            for name in names {
                assert_eq!(fs::read(path.join(name)).unwrap(), b"new");
                assert_eq!(fs::read(before.join(name)).unwrap(), b"old");
            }
            fs::remove_dir_all(path).unwrap();
        }
    }
}
