//! Makes the data directory of a new cluster from old data: from a snapshot, or from the directory
//! of a member whose majority is lost.
//!
//! The new files are written to `restore.part/` inside the data directory, which may be a mount
//! point and so cannot be renamed itself. Renaming that to `restore.ready/` decides: from then on,
//! each start finishes moving them into place. The cluster gets a new id, so that no old member can
//! talk to it. Two restores of one file have the same id, and `peers::lineage` keeps them apart.

use std::{
    fs::{self, File},
    io, iter, panic,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
};

use bytes::Bytes;
use conclave_core::{
    APPLY_VERSION,
    checkpoint::{self, CheckpointStore as _, FirstCheckpoint},
    ids::Revision,
    limits,
    log::{Batch, HardState, Log, LogEntry},
    replica::Fatal,
    state::{LARGE_REVISIONS_FROM, State},
};
use conclave_primitives::Primitives;

use crate::{
    config::{
        error::OptionsError,
        options::{Options, Settings, Topology, Url},
    },
    random,
    storage::{
        self, CHECKPOINTS, LINEAGE, LOG, REPLACED, Storage, StorageError, failed, members, rename,
        snapshot::{Contents, Sink, Snapshot},
    },
};

pub(crate) const UNFINISHED: &str = "restore.part";
pub(crate) const READY: &str = "restore.ready";
/// Keeps the files that a forced start replaced.
const BEFORE: &str = "before-force";
/// Exists from a forced start until the first start without the flag.
pub(crate) const FORCED: &str = "forced";
/// Exists from a restore until the first start.
pub(crate) const UNSTARTED: &str = "restore.unstarted";
/// Records that may wait for the disk.
const QUEUED_MAX: usize = 128;

/// Where the revisions of a restored cluster continue. Must be the same on all its members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Revisions {
    /// With 14 digits, unless the snapshot's have more.
    #[default]
    Short,
    /// With 15 digits, above those of any cluster that was restored under apply version 4.
    Large,
}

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
    from_snapshot_with(snapshot, options, Revisions::default())
}

/// Like [`from_snapshot`], with a choice of revisions.
pub fn from_snapshot_with(
    snapshot: &Snapshot,
    options: &Options,
    revisions: Revisions,
) -> Result<(Topology, Contents), RestoreError> {
    let mut options = options.clone();
    let floor = match revisions {
        Revisions::Short => 0,
        Revisions::Large => LARGE_REVISIONS_FROM,
    };
    // All that the first checkpoint depends on: members that differ in it must not form a cluster.
    options.initial_cluster_token += &format!("{} {APPLY_VERSION} {floor}", snapshot.hash);
    let (topology, path) = (options.founders()?, options.data_dir());
    if !snapshot.is_verified() {
        snapshot.contents().map_err(RestoreError::Snapshot)?;
    }
    storage::make_durable(&path).map_err(failed(&path))?;
    let _lock = storage::lock_if_exists(&path)?;
    check(&options)?;
    let contents = stage(&path, &topology, |sink| {
        let contents = snapshot.read(sink)?;
        Ok((contents.revision.max(floor), contents))
    })?;
    commit(&path, UNSTARTED).map_err(failed(&path))?;
    Ok((topology, contents))
}

/// Whether a start with these options makes a new cluster.
pub(crate) fn will_force(options: &Options) -> bool {
    options.force_new_cluster && !options.data_dir().join(FORCED).exists()
}

/// Records that a start has succeeded.
pub(crate) fn clear_markers(options: &Options) -> Result<(), StorageError> {
    let data_dir = options.data_dir();
    let markers = iter::once(UNSTARTED).chain((!options.force_new_cluster).then_some(FORCED));
    let mut present = markers.map(|it| data_dir.join(it)).filter(|it| it.exists());
    present
        .try_for_each(fs::remove_file)
        .map_err(failed(&data_dir))
}

/// Makes this member, at this address, the only one of a new cluster. The caller holds the lock of
/// the data directory.
pub(crate) fn force(settings: &Settings, peer_url: Url) -> Result<Topology, RestoreError> {
    let (path, name) = (&settings.data_dir, &settings.name);
    let no_state = || RestoreError::NoState { path: path.clone() };
    let old = Storage::load(settings)?.ok_or_else(no_state)?;
    let mut state = replay(
        path,
        old.state.ok_or_else(no_state)?,
        &old.recovered.entries,
    )?;
    let alone = vec![(name.clone(), peer_url)];
    let topology = Topology::new(name, alone, &random::random().to_string())?;
    stage(path, &topology, |sink| {
        Ok((read_state(&mut state, sink)?, ()))
    })?;
    keep_earlier_files(path)
        .and_then(|()| commit(path, FORCED))
        .map_err(failed(path))?;
    tracing::warn!(
        revision = state.keyspace().revision(),
        peer_url = %topology.own().peer_url,
        old_files = %path.join(BEFORE).display(),
        "made a new cluster of this member alone; the others need empty directories and --join"
    );
    Ok(topology)
}

/// Renames what an earlier forced start has kept: it may be the only copy of the original data.
fn keep_earlier_files(data_dir: &Path) -> io::Result<()> {
    let before = data_dir.join(BEFORE);
    let mut names = (1..).map(|number: u32| before.with_extension(number.to_string()));
    match names.find(|name| !name.exists()) {
        Some(free) if before.exists() => rename(&before, &free),
        _ => Ok(()),
    }
}

/// Applies the whole log: the commit index on disk lags behind what clients were told.
pub(crate) fn replay(
    data_dir: &Path,
    mut state: State<Primitives>,
    log: &[LogEntry],
) -> Result<State<Primitives>, RestoreError> {
    for entry in log {
        if entry.index > state.applied() {
            state.apply(entry.index, entry.term, &entry.data, |_| false)?;
        }
    }
    match state.applied() {
        // A member that has never received an entry.
        0 => Err(RestoreError::NoState {
            path: data_dir.to_owned(),
        }),
        _ => Ok(state),
    }
}

/// The state as the records of a checkpoint.
pub(crate) fn records(state: &mut State<Primitives>) -> impl Iterator<Item = Bytes> {
    state.freeze();
    checkpoint::records(iter::from_fn(|| {
        state.read_frozen_part(limits::DRAWN_PER_TURN_MAX)
    }))
}

fn read_state(state: &mut State<Primitives>, sink: Sink<'_>) -> io::Result<Revision> {
    for record in records(state) {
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
    let mut store = storage::open_checkpoints(path)?;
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
    let first = storage::first_contents(topology, random::random());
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
    written.map_err(storage::unusable(path))
}

fn commit(data_dir: &Path, marker: &str) -> io::Result<()> {
    File::create(data_dir.join(UNFINISHED).join(marker))?;
    File::open(data_dir.join(UNFINISHED))?.sync_all()?;
    rename(&data_dir.join(UNFINISHED), &data_dir.join(READY))?;
    move_files(data_dir)
}

/// Finishes a restore or a forced start that was cut off after it was decided.
pub(crate) fn move_in(data_dir: &Path) -> Result<(), StorageError> {
    if !data_dir.join(READY).is_dir() {
        return Ok(());
    }
    move_files(data_dir).map_err(failed(data_dir))
}

/// Can be repeated after a crash at any point.
fn move_files(data_dir: &Path) -> io::Result<()> {
    let (ready, before) = (data_dir.join(READY), data_dir.join(BEFORE));
    // These describe the old cluster.
    for name in [LINEAGE, REPLACED]
        .into_iter()
        .filter(|name| data_dir.join(name).exists())
    {
        storage::make_durable(&before)?;
        rename(&data_dir.join(name), &before.join(name))?;
    }
    let names = [FORCED, UNSTARTED, members::FILE, CHECKPOINTS, LOG].into_iter();
    for name in names.filter(|name| ready.join(name).exists()) {
        if data_dir.join(name).exists() {
            storage::make_durable(&before)?;
            rename(&data_dir.join(name), &before.join(name))?;
        }
        rename(&ready.join(name), &data_dir.join(name))?;
    }
    fs::remove_dir(ready)
}

fn remove(directory: &Path) -> io::Result<()> {
    match directory.exists() {
        true => fs::remove_dir_all(directory),
        false => Ok(()),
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
        "{} has no data to make a cluster of; check --data-dir, take another \
         member, or restore a snapshot",
        path.display()
    )]
    NoState { path: PathBuf },
}

#[cfg(test)]
mod tests {
    use conclave_testkit::Scratch;

    use super::*;

    #[test]
    fn a_start_finishes_a_move_that_was_cut_off_at_any_step() {
        let names = [members::FILE, CHECKPOINTS, LOG];
        for done in 0..=2 * names.len() {
            let scratch = Scratch::new("move");
            let path = scratch.join("data");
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
        }
    }
}
