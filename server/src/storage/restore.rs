//! Creates a new cluster's data directory from a snapshot, or from the directory of a member that
//! has lost its quorum.
//!
//! Files are staged in `restore.part/` inside the data directory, which may be a mount point and
//! cannot itself be renamed. The same holds for `payloads/`, so it stages its own packs, and a forced
//! start leaves the old ones there. The rename to `restore.ready/` is the commit point: any later start
//! finishes moving the files into place. The cluster gets a new ID, so no old member can connect.
//! Two restores of one file get the same ID; `peers::lineage` keeps them apart.

mod unhashed;

use std::{
    fs::{self, File},
    io, iter, mem, panic,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::Duration,
};

pub use conclave_core::oracle::{COUNTER_BITS, RAISE_MAX};
use conclave_core::{
    checkpoint::{self, CheckpointStore as _, Continuation, FirstCheckpoint, Part},
    disk::{OpenDirectory, is_full},
    ids::Revision,
    limits,
    log::{Batch, HardState, Layout, Log, LogEntry},
    payloads::{Importer, Store},
    replica::Fatal,
    state::{LARGE_REVISIONS_FROM, State},
};
use conclave_primitives::Coordinator;
use conclave_proto::internal::checkpoint_record::Record;

pub use self::unhashed::from_file_while_hashing;
use crate::{
    config::{
        error::OptionsError,
        options::{Options, Settings, Topology, Url},
    },
    random,
    storage::{
        self, CHECKPOINTS, LINEAGE, LOG, PAYLOADS, REPLACED, Storage, StorageError, failed,
        former_holders, learner, members, payloads, rename,
        snapshot::{Contents, Sink, Snapshot},
    },
};

pub(crate) const UNFINISHED: &str = "restore.part";
pub(crate) const READY: &str = "restore.ready";
/// Holds the files that a forced start replaced.
const BEFORE: &str = "before-force";
/// Exists from a forced start until the first start without the flag.
pub(crate) const FORCED: &str = "forced";
/// Exists from a restore until the first start.
pub(crate) const UNSTARTED: &str = "restore.unstarted";
/// Records go to the writing thread in batches of this size, which saves context switches.
const BATCH_BYTES: usize = 256 << 10;
/// Batches buffered for the disk: about 4 MiB, so that reading and writing overlap.
const QUEUED_MAX: usize = 16;

/// Records for the writing thread. The last batch also has the new cluster's ID, and their newest revision.
type RecordBatch = (Vec<Record>, Option<(u64, Revision)>);
/// What the source of a new cluster's records returns: their newest revision, that cluster, and a result
/// for its caller.
type Source<T> = io::Result<(Revision, Topology, T)>;

/// Where the revisions of a restored cluster continue. Must be the same on all its members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Revisions {
    /// 14-digit revisions, unless the snapshot's are longer.
    #[default]
    Short,
    /// 15-digit revisions, above those of any cluster restored under apply version 4.
    Large,
    /// The snapshot's own. They repeat if the old cluster has gone further.
    Kept,
}

/// Where all numbers of a restored cluster continue. Must be the same on all its members.
#[derive(Clone, Copy, Debug, Default)]
pub struct Numbering {
    /// The rule for revisions.
    pub revisions: Revisions,
    /// How many revisions [`Revisions::Kept`] skips.
    pub skipped_revisions: u64,
    /// No timestamp below this is issued.
    pub timestamps_floor: u64,
}

impl Numbering {
    /// Whether a restore cannot keep this apply version, so that its old release cannot run the
    /// new cluster.
    pub fn upgrades(self, version: u32) -> bool {
        version != 0 && self.continuation().apply_version(version) != version
    }

    fn continuation(self) -> Continuation {
        Continuation {
            keeps_revisions: self.revisions == Revisions::Kept,
            timestamps_floor: self.timestamps_floor,
            ..Continuation::default()
        }
    }
}

/// Checks that [`from_snapshot`] can use these options, and that their data directory is empty.
pub fn check(options: &Options) -> Result<(), RestoreError> {
    options.founders()?;
    let path = options.data_dir();
    let is_data = |it: fs::DirEntry| match it.file_name().to_str() {
        Some(UNFINISHED | learner::FILE | "lost+found") => false,
        Some(PAYLOADS) => payloads::exist(&path),
        _ => true,
    };
    if fs::read_dir(&path)
        .into_iter()
        .flatten()
        .flatten()
        .any(is_data)
    {
        Err(RestoreError::NotEmpty { path })
    } else {
        Ok(())
    }
}

/// Restores a snapshot into one member's empty data directory. Uses only the name, the directory
/// and the `initial_` options. Members that restore the same file with the same member list, token
/// and `numbering` form one cluster.
pub fn from_snapshot(
    snapshot: &Snapshot,
    options: &Options,
    numbering: Numbering,
) -> Result<(Topology, Contents), RestoreError> {
    if !snapshot.is_verified() {
        snapshot.contents().map_err(RestoreError::Snapshot)?;
    }
    restore_hashed_by(snapshot, options, numbering, || Ok(snapshot.hash.clone()))
}

/// Whether a restore with these options continues the snapshot's cluster, rather than copies it.
pub fn keeps_founding(snapshot: &Snapshot, options: &Options) -> Result<bool, RestoreError> {
    let founders = options.founders()?;
    let members = founders.members().iter();
    let shares = snapshot.shares_a_member(members.map(|it| (it.name.as_str(), &it.peer_url)));
    Ok(snapshot.founding_id() != 0 && (shares || options.keeps_founding))
}

/// Asks for the snapshot's hash only once it has read all records.
fn restore_hashed_by(
    snapshot: &Snapshot,
    options: &Options,
    numbering: Numbering,
    hash: impl FnOnce() -> io::Result<String>,
) -> Result<(Topology, Contents), RestoreError> {
    let continuation = Continuation {
        keeps_founding: keeps_founding(snapshot, options)?,
        ..numbering.continuation()
    };
    let (floor, skipped) = match numbering.revisions {
        Revisions::Short => (0, 0),
        Revisions::Large => (LARGE_REVISIONS_FROM, 0),
        Revisions::Kept => (0, numbering.skipped_revisions),
    };
    let saved = snapshot.apply_version().map_err(RestoreError::Snapshot)?;
    let version = continuation.apply_version(saved.unwrap_or(0));
    // With the hash, every input of the first checkpoint: members that differ in one must not form a cluster.
    let mut inputs = format!("{version} {floor}");
    if continuation.chooses_numbers() {
        let Continuation {
            keeps_revisions,
            timestamps_floor,
            ..
        } = continuation;
        inputs += &format!(" {keeps_revisions} {skipped} {timestamps_floor}");
    }
    inputs.extend(continuation.keeps_founding.then_some(" keeps-founding"));
    let path = options.data_dir();
    storage::make_durable(&path).map_err(failed(&path))?;
    let _lock = storage::lock_if_exists(&path)?;
    check(options)?;
    // Kept revisions are for a planned move, and etcd grants at once too.
    let waits = !options.former_holders_stopped && numbering.revisions != Revisions::Kept;
    let restored = stage_with_wait(&path, continuation, waits, |sink, importer| {
        let contents = snapshot.read_all(sink, &mut |payload| importer.push(payload))?;
        let mut options = options.clone();
        options.initial_cluster_token += &format!("{} {inputs}", hash()?);
        let topology = options.founders().map_err(io::Error::other)?;
        Ok((contents.revision.max(floor) + skipped, topology, contents))
    })?;
    commit(&path, UNSTARTED).map_err(failed(&path))?;
    Ok(restored)
}

/// Whether starting with these options forces a new cluster.
pub(crate) fn will_force(options: &Options) -> bool {
    options.force_new_cluster && !options.data_dir().join(FORCED).exists()
}

/// Records that a start has succeeded, and removes what an interrupted forced start has staged.
pub(crate) fn clear_markers(options: &Options) -> Result<(), StorageError> {
    let data_dir = options.data_dir();
    storage::note_release(&data_dir)?;
    let markers = iter::once(UNSTARTED).chain((!options.force_new_cluster).then_some(FORCED));
    let mut present = markers.map(|it| data_dir.join(it)).filter(|it| it.exists());
    present
        .try_for_each(fs::remove_file)
        .and_then(|()| unstage(&data_dir))
        .map_err(failed(&data_dir))
}

/// Removes all that [`stage`] has written.
pub(super) fn unstage(data_dir: &Path) -> io::Result<()> {
    remove(&payloads::staged(data_dir))?;
    remove(&data_dir.join(UNFINISHED))
}

/// Forms a new cluster of only this member at `peer_url`. The caller holds the directory lock.
pub(crate) fn force(
    options: &Options,
    settings: &Settings,
    peer_url: Url,
) -> Result<Topology, RestoreError> {
    let path = &settings.data_dir;
    let name = &settings.name;
    let (old, mut state) = replay_all(settings)?;
    storage::check_hold(settings, state.system().apply_version())?;
    let has_moved = !settings.topology.own().peer_url.is_same_endpoint(&peer_url);
    if has_moved && !options.keeps_founding {
        tracing::warn!(
            "this member has another address, so its cluster is a copy, which takes over neither backups \
             nor relays; --keep-founding would have made it the successor"
        );
    }
    let continuation = Continuation {
        keeps_founding: options.keeps_founding || !has_moved,
        ..Continuation::default()
    };
    let alone = vec![(name.clone(), peer_url)];
    let topology = Topology::new(name, alone, &random::random().to_string())?;
    let waits = !options.former_holders_stopped;
    let (topology, ()) = stage_with_wait(path, continuation, waits, |sink, importer| {
        payloads::copy_fresh(&state, &old.payloads, importer)?;
        Ok((read_state(&mut state, sink)?, topology, ()))
    })?;
    keep_earlier_files(path)
        .and_then(|()| commit(path, FORCED))
        .map_err(failed(path))?;
    tracing::warn!(
        revision = state.keyspace().revision(),
        peer_url = %topology.own().peer_url,
        old_files = %path.join(BEFORE).display(),
        "created a new cluster with only this member; the others need empty directories, and \
         --members or --join"
    );
    Ok(topology)
}

/// The state at the end of a member's log. The caller holds the directory lock.
fn replay_all(settings: &Settings) -> Result<(Storage, State<Coordinator>), RestoreError> {
    let path = &settings.data_dir;
    let no_state = || RestoreError::NoState { path: path.clone() };
    let mut storage = Storage::load(settings)?.ok_or_else(no_state)?;
    let mut state = storage.state.take().ok_or_else(no_state)?;
    while let Some(entries) = storage.evicted_after(state.applied(), path)? {
        state = replay(path, state, &entries, &storage.payloads)?;
    }
    let state = replay(path, state, &storage.recovered.entries, &storage.payloads)?;
    Ok((storage, state))
}

/// Whether authentication is enabled at the end of a member's log, if its directory can tell.
pub(crate) fn has_users(settings: &Settings) -> Option<bool> {
    let (_, state) = replay_all(settings).ok()?;
    Some(state.system().auth().is_enabled())
}

/// Renames the files kept by an earlier forced start: they may be the only copy of the data.
fn keep_earlier_files(data_dir: &Path) -> io::Result<()> {
    let before = data_dir.join(BEFORE);
    let mut names = (1..).map(|number: u32| before.with_extension(number.to_string()));
    match names.find(|name| !name.exists()) {
        Some(free) if before.exists() => rename(&before, &free),
        _ => Ok(()),
    }
}

/// Applies the whole log, since the commit index on disk lags behind acknowledged writes. The
/// payloads that this creates stay in the store's memory.
pub(crate) fn replay(
    data_dir: &Path,
    mut state: State<Coordinator>,
    log: &[LogEntry],
    payloads: &Store,
) -> Result<State<Coordinator>, RestoreError> {
    let mut sweep_above = 0;
    for entry in log {
        if payloads.fresh_bytes() > sweep_above {
            payloads.forget_dead(&state.payloads());
            sweep_above = 2 * payloads.fresh_bytes() + limits::LOG_READ_BYTES;
        }
        if entry.index > state.applied() {
            state.apply(entry.index, entry.term, &entry.data, |_| false)?;
            payloads.keep(state.take_payloads());
        }
    }
    match state.applied() {
        // Nothing is applied if the member has never received an entry.
        0 => Err(RestoreError::NoState {
            path: data_dir.to_owned(),
        }),
        _ => Ok(state),
    }
}

/// Copies the state.
pub(crate) fn parts(state: &mut State<Coordinator>) -> impl Iterator<Item = Part> {
    state.freeze();
    iter::from_fn(|| state.read_frozen_part(limits::DRAWN_PER_TURN_MAX))
}

fn read_state(state: &mut State<Coordinator>, sink: Sink<'_>) -> io::Result<Revision> {
    checkpoint::bodies(parts(state)).try_for_each(sink)?;
    Ok(state.keyspace().revision())
}

/// Like [`stage`], with the file of [`former_holders`], which replaces any of an earlier restore.
fn stage_with_wait<T>(
    data_dir: &Path,
    continuation: Continuation,
    waits: bool,
    read: impl FnOnce(Sink<'_>, &mut Importer) -> Source<T>,
) -> Result<(Topology, T), RestoreError> {
    stage(data_dir, continuation, |sink, importer| {
        let mut wait = former_holders::WAIT_MIN;
        let mut measure = |record: Record| {
            wait = wait.max(former_holders::wait_for(&record));
            sink(record)
        };
        let source = read(&mut measure, importer)?;
        let wait = if waits { wait } else { Duration::ZERO };
        former_holders::write(&data_dir.join(UNFINISHED), wait)?;
        Ok(source)
    })
}

/// Writes all of a member's files to [`UNFINISHED`]. `read` yields the old records,
/// and the payloads that the packs of the data directory lack. A failure leaves that
/// directory in place but empty, so that no server starts without the data.
pub(super) fn stage<T>(
    data_dir: &Path,
    continuation: Continuation,
    read: impl FnOnce(Sink<'_>, &mut Importer) -> Source<T>,
) -> Result<(Topology, T), RestoreError> {
    let path = data_dir.join(UNFINISHED);
    // Hold the directory open to notice its replacement, since staging takes long enough for a volume
    // to be mounted.
    let directory = OpenDirectory::new(data_dir).map_err(failed(data_dir))?;
    let empty = || {
        directory.checked_path()?;
        remove(&path)?;
        storage::make_durable(&path)?;
        remove(&payloads::staged(data_dir))
    };
    empty().map_err(failed(data_dir))?;
    let staged = write_state(data_dir, continuation, read).and_then(|(topology, result)| {
        directory.checked_path().map_err(failed(data_dir))?;
        write_log(&path, &topology)?;
        members::write(&path, &topology).map_err(failed(data_dir))?;
        Ok((topology, result))
    });
    staged.inspect_err(|_| drop(empty()))
}

fn write_state<T>(
    data_dir: &Path,
    continuation: Continuation,
    read: impl FnOnce(Sink<'_>, &mut Importer) -> Source<T>,
) -> Result<(Topology, T), RestoreError> {
    let path = &data_dir.join(UNFINISHED);
    let mut importer = Importer::new(payloads::open_staged(data_dir)?);
    let written = write_checkpoint(path, continuation, |sink| read(sink, &mut importer));
    let result = written.map_err(|error| match error {
        // Blame a full disk on the new files, since reading the snapshot never fails this way.
        RestoreError::Snapshot(error) if is_full(&error) => failed(path)(error).into(),
        error => error,
    })?;
    importer.flush().map_err(failed(path))?;
    Ok(result)
}

fn write_checkpoint<T>(
    path: &Path,
    continuation: Continuation,
    read: impl FnOnce(Sink<'_>) -> Source<T>,
) -> Result<(Topology, T), RestoreError> {
    let (at, _) = FirstCheckpoint::AT;
    let mut store = storage::open_checkpoints(path)?;
    let (sender, batches) = mpsc::sync_channel(QUEUED_MAX);
    let mut first = FirstCheckpoint::new(continuation);
    let mut encode = move |(batch, last): RecordBatch| {
        let mut encoded = Vec::from_iter(batch.into_iter().filter_map(|old| first.record(old)));
        if let Some((cluster, revision)) = last {
            encoded.extend(mem::take(&mut first).finish(cluster, revision));
        }
        encoded
    };
    let (converted, written) = thread::scope(|scope| {
        let write = || store.write(at.into(), &mut batches.into_iter().flat_map(&mut encode));
        let writer = scope.spawn(write);
        (send_batches(read, sender), writer.join())
    });
    // Check the writer first: a disk failure also makes the reader fail.
    let written = written.unwrap_or_else(|panic| panic::resume_unwind(panic));
    written.map_err(failed(path))?;
    let result = converted.map_err(RestoreError::Snapshot)?;
    let verified = checkpoint::verify(&store, at).map_err(io::Error::other);
    verified.map_err(failed(path))?;
    Ok(result)
}

fn send_batches<T>(
    read: impl FnOnce(Sink<'_>) -> Source<T>,
    sender: mpsc::SyncSender<RecordBatch>,
) -> io::Result<(Topology, T)> {
    let send = |batch| sender.send(batch).map_err(io::Error::other);
    let mut batch = Vec::new();
    let mut bytes = 0;
    let (revision, topology, result) = read(&mut |record| {
        bytes += size_of::<Record>() + record.encoded_len();
        batch.push(record);
        if bytes < BATCH_BYTES {
            return Ok(());
        }
        bytes = 0;
        send((mem::take(&mut batch), None))
    })?;
    send((batch, Some((topology.cluster, revision))))?;
    Ok((topology, result))
}

/// Writes an empty log that continues from the first checkpoint.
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
    let log = Log::create(
        storage::disk(path)?,
        Layout::default(),
        first.identity,
        first.membership,
    );
    let written = log.and_then(|mut log| log.append(&batch).and_then(|()| log.sync()));
    written.map_err(storage::unusable(path))
}

pub(super) fn commit(data_dir: &Path, marker: &str) -> io::Result<()> {
    File::create(data_dir.join(UNFINISHED).join(marker))?;
    File::open(data_dir.join(UNFINISHED))?.sync_all()?;
    rename(&data_dir.join(UNFINISHED), &data_dir.join(READY))?;
    move_files(data_dir)
}

/// Finishes a restore or forced start that was interrupted after its commit point.
pub(crate) fn move_in(data_dir: &Path) -> Result<(), StorageError> {
    if !data_dir.join(READY).is_dir() {
        return Ok(());
    }
    move_files(data_dir).map_err(failed(data_dir))
}

/// Safe to rerun after a crash at any point.
fn move_files(data_dir: &Path) -> io::Result<()> {
    let ready = data_dir.join(READY);
    let before = data_dir.join(BEFORE);
    if ready.join(FORCED).exists()
        && let Err(error) = payloads::share(data_dir, &before)
    {
        tracing::warn!(%error, "the old files will lack the job bodies, which stay in place");
    }
    // Only an interrupted run of 0.1.4 leaves packs in `ready`.
    for packs in [ready.join(PAYLOADS), payloads::staged(data_dir)] {
        payloads::move_in(&packs, data_dir)?;
    }
    // These describe the old cluster.
    for name in [LINEAGE, REPLACED]
        .into_iter()
        .filter(|name| data_dir.join(name).exists())
    {
        storage::make_durable(&before)?;
        rename(&data_dir.join(name), &before.join(name))?;
    }
    let names = [
        FORCED,
        UNSTARTED,
        former_holders::FILE,
        members::FILE,
        CHECKPOINTS,
        LOG,
    ]
    .into_iter();
    for name in names.filter(|name| ready.join(name).exists()) {
        if data_dir.join(name).exists() {
            storage::make_durable(&before)?;
            rename(&data_dir.join(name), &before.join(name))?;
        }
        rename(&ready.join(name), &data_dir.join(name))?;
    }
    fs::remove_dir(ready)
}

pub(super) fn remove(directory: &Path) -> io::Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory)
    } else {
        Ok(())
    }
}

/// A restore or forced start failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "documented by the error messages")]
pub enum RestoreError {
    #[error(transparent)]
    Options(#[from] OptionsError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Entry(#[from] Fatal),
    #[error("cannot read the snapshot")]
    Snapshot(#[source] io::Error),
    #[error("data directory {} is not empty: move it, or use another --data-dir", path.display())]
    NotEmpty { path: PathBuf },
    #[error(
        "{} has no data to create a cluster from; check --data-dir, use another member, or restore \
         a snapshot; if --force-new-cluster (CONCLAVE_FORCE_NEW_CLUSTER) is left over from an \
         earlier repair, remove it, so that this server can join its cluster",
        path.display()
    )]
    NoState { path: PathBuf },
}

#[cfg(test)]
mod tests {
    use conclave_core::payloads::pack_name;
    use conclave_testkit::Scratch;

    use super::*;

    #[test]
    fn startup_finishes_a_move_interrupted_at_any_step() {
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

    #[test]
    fn staged_packs_follow_the_old_ones_also_if_the_last_release_has_staged_them() {
        for staged in ["payloads/staged", "restore.ready/payloads"] {
            let path = Scratch::new("move-packs");
            let pack = |directory: &str, number| path.join(directory).join(pack_name(number));
            for directory in [READY, PAYLOADS, staged] {
                fs::create_dir_all(path.join(directory)).unwrap();
            }
            File::create(path.join(READY).join(FORCED)).unwrap();
            fs::write(pack(PAYLOADS, 7), "old").unwrap();
            fs::write(pack(staged, 1), "first").unwrap();
            fs::write(pack(staged, 2), "second").unwrap();
            fs::write(pack(staged, 7), "old").unwrap();
            move_in(&path).unwrap();
            let packs = [7, 8, 9].map(|it| fs::read_to_string(pack(PAYLOADS, it)).unwrap());
            assert_eq!(packs, ["old", "first", "second"]);
            assert_eq!(fs::read(pack("before-force/payloads", 7)).unwrap(), b"old");
            assert!(!path.join(staged).exists() && !pack(PAYLOADS, 10).exists());
        }
    }
}
