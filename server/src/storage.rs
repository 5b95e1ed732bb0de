//! Opens and locks the data directory, and checks that it belongs to this member.
//!
//! ```text
//! NAME.conclave/
//!     log/            the write-ahead log and the space for its next segment, locked
//!     checkpoints/    two states from which the log continues; created after
//!                     the log, so if this directory exists, there was a log
//!     payloads/       the bodies of jobs, perhaps on a volume of their own, see `payloads`
//!     members.json    the cluster's members, see `members`
//!     issuer-keys.json    the last keys of each OpenID Connect issuer, see `issuer_keys`
//!     lineage         the data directories of all members, see `peers::lineage`
//!     release         the release that has last started here, since 0.2.0
//!     replaced        marks a directory that replaced a lost one and must not start
//!     restore.*, before-force/, forced    from a restore or a forced start, see `restore`
//!     former-holders  while a restored cluster grants nothing, see `former_holders`
//!     founding, founder, beside-backups    from founding a cluster with `--members`, see `founding`
//!     learner         while a learner replaces itself, see `learner`
//!     removed-*/      the files of a former member, see `removed`
//!     fixtures/       self-signed certificates
//! ```

pub(crate) mod former_holders;
pub(crate) mod founding;
pub mod inspect;
pub(crate) mod issuer_keys;
pub(crate) mod learner;
pub(crate) mod members;
pub(crate) mod payloads;
pub(crate) mod removed;
pub mod restore;
pub mod snapshot;
mod start_checks;

use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use conclave_core::{
    apply_version::{APPLY_VERSION_FIRST, APPLY_VERSION_SERVED_MIN},
    checkpoint::{self, FjallCheckpoints, RestoreError},
    disk::{FileDisk, OpenDirectory, RangeReader},
    ids::{Index, NodeId},
    limits,
    log::{Evicted, Identity, Inspection, Layout, Log, LogEntry, LogError, Membership, Recovered},
    payloads::Store,
    state::State,
};
use conclave_primitives::Coordinator;
use conclave_proto::internal::{Entry, command::Body};
use prost::Message as _;
use rustix::io::Errno;

pub(crate) use self::start_checks::{
    check_kind, check_neighbours, check_not_replaced, mark_replaced,
};
use crate::{
    config::options::{ClusterState, Settings, Topology},
    random::random,
    releases::OLDEST_PEER,
};

pub(crate) const LOG: &str = "log";
pub(crate) const CHECKPOINTS: &str = "checkpoints";
pub(crate) const PAYLOADS: &str = "payloads";
pub(crate) const LINEAGE: &str = "lineage";
pub(crate) const REPLACED: &str = "replaced";
const RELEASE: &str = "release";
/// The subdirectory in which etcd stores its data.
const OF_ETCD: &str = "member";

/// An open data directory: its recovered contents and its stores.
pub(crate) struct Storage {
    pub(crate) directory: Arc<OpenDirectory>,
    pub(crate) log: Log<FileDisk>,
    pub(crate) log_reader: RangeReader,
    /// The entries before those in `recovered`.
    pub(crate) evicted: Evicted,
    pub(crate) recovered: Recovered,
    /// `None` if the state must come from another member.
    pub(crate) state: Option<State<Coordinator>>,
    pub(crate) checkpoints: FjallCheckpoints,
    pub(crate) payloads: Arc<Store>,
}

/// Whether this directory has no data, so that a server would start from scratch.
pub fn is_new(data_dir: &Path) -> bool {
    let signs = [
        CHECKPOINTS,
        members::FILE,
        OF_ETCD,
        restore::READY,
        restore::UNFINISHED,
    ];
    !signs.iter().any(|sign| data_dir.join(sign).exists())
}

/// Whether this directory has a member's state, rather than nothing or etcd's data.
pub fn has_state(data_dir: &Path) -> bool {
    data_dir.join(CHECKPOINTS).is_dir()
}

/// Whether a member has run in this directory, but only with a release before 0.2.0.
pub(crate) fn is_of_earlier_release(data_dir: &Path) -> bool {
    let has = |name| data_dir.join(name).exists();
    has_state(data_dir) && !has(RELEASE) && !has(restore::UNSTARTED)
}

/// Records which release starts in this directory.
pub(crate) fn note_release(data_dir: &Path) -> Result<(), StorageError> {
    let path = data_dir.join(RELEASE);
    let own = concat!(env!("CARGO_PKG_VERSION"), "\n").as_bytes();
    if fs::read(&path).is_ok_and(|it| it == own) {
        return Ok(());
    }
    replace_file(&path, own).map_err(failed(&path))
}

impl Storage {
    /// Locks the directory for this process, and opens its log or creates one.
    pub(crate) fn open(settings: &Settings) -> Result<Self, StorageError> {
        let path = &settings.data_dir;
        check_kind(path)?;
        let Some(storage) = Self::load(settings)? else {
            return Self::create(settings);
        };
        // Check the path again, since reading the log may have taken long enough for a volume to be
        // mounted.
        let checked = storage.directory.checked_path();
        checked
            .and_then(|it| members::write(it, &settings.topology))
            .map_err(failed(path))?;
        Ok(storage)
    }

    /// Opens the directory's contents; `None` if it never had a log.
    pub(crate) fn load(settings: &Settings) -> Result<Option<Self>, StorageError> {
        let path = &settings.data_dir;
        if !path.is_dir() {
            return Ok(None);
        }
        let directory = Arc::new(OpenDirectory::new(path).map_err(failed(path))?);
        let disk = path.join(LOG).exists().then(|| disk(path)).transpose()?;
        let log_reader = disk.as_ref().map(FileDisk::reader);
        let opened = disk.map_or(Ok(None), |disk| Log::open_lazily(disk, layout(settings)));
        let opened = opened.map_err(unusable(path))?;
        let Some(((log, recovered, evicted), log_reader)) = opened.zip(log_reader) else {
            return if path.join(CHECKPOINTS).is_dir() || payloads::exist(path) {
                Err(StorageError::LogGone { path: path.clone() })
            } else {
                Ok(None)
            };
        };
        let mut checkpoints = open_checkpoints(path)?;
        check_identity(&recovered, &settings.topology, path)?;
        let restored = checkpoint::restore(&mut checkpoints, &recovered, &evicted);
        let state = restored.map_err(|source| StorageError::Checkpoint {
            path: path.clone(),
            source,
        })?;
        Ok(Some(Self {
            directory,
            log,
            log_reader,
            evicted,
            recovered,
            state,
            checkpoints,
            payloads: payloads::open(path, settings.allowance())?,
        }))
    }

    /// The apply version at the end of the log, or the first one after the checkpoint that is served.
    /// `None` if there is no data yet, or if the state must come from another member.
    pub(crate) fn apply_version(&self, data_dir: &Path) -> Result<Option<u32>, StorageError> {
        let Some(state) = &self.state else {
            return Ok(None);
        };
        let mut version = Some(state.system().apply_version()).filter(|_| state.applied() > 0);
        let mut after = state.applied();
        while version < Some(APPLY_VERSION_SERVED_MIN) {
            let Some(entries) = self.evicted_after(after, data_dir)? else {
                return Ok(version.max(least_version(&self.recovered.entries)));
            };
            version = version.max(least_version(&entries));
            after += entries.len() as u64;
        }
        Ok(version)
    }

    /// Reads some of the evicted entries that follow an index; `None` if there are none.
    fn evicted_after(
        &self,
        index: Index,
        data_dir: &Path,
    ) -> Result<Option<Vec<LogEntry>>, StorageError> {
        let indexes = index + 1..self.evicted.indexes().end;
        let location = self.log.locate(indexes, limits::LOG_READ_BYTES);
        let entries = location.read(&self.log_reader);
        Ok(Some(entries.map_err(unusable(data_dir))?).filter(|it| !it.is_empty()))
    }

    fn create(settings: &Settings) -> Result<Self, StorageError> {
        let path = &settings.data_dir;
        check_may_begin(settings)?;
        let recovered = first_contents(&settings.topology, random());
        let Recovered {
            identity,
            membership,
            ..
        } = recovered.clone();
        let state = Some(State::new(identity.cluster));
        make_durable(path).map_err(failed(path))?;
        let directory = Arc::new(OpenDirectory::new(path).map_err(failed(path))?);
        let disk = disk(path)?;
        // Before the log, since a joining member's ID cannot be derived from flags.
        members::write(path, &settings.topology).map_err(failed(path))?;
        let log_reader = disk.reader();
        let log =
            Log::create(disk, layout(settings), identity, membership).map_err(unusable(path))?;
        Ok(Self {
            directory,
            log,
            log_reader,
            evicted: Evicted::default(),
            recovered,
            state,
            // Created after the log: a directory with checkpoints but no log has lost its log.
            checkpoints: open_checkpoints(path)?,
            payloads: payloads::open(path, settings.allowance())?,
        })
    }
}

/// The apply version that is in force after these entries, at least; `None` if they have no commands.
fn least_version(entries: &[LogEntry]) -> Option<u32> {
    // A malformed entry stops the member when it is applied.
    let decoded = entries.iter().flat_map(|it| Entry::decode(it.data.clone()));
    let versions = decoded.flat_map(|it| it.commands).map(|it| match it.body {
        Some(Body::RaiseApplyVersion(raise)) => raise.version,
        _ => APPLY_VERSION_FIRST,
    });
    versions.max()
}

fn layout(settings: &Settings) -> Layout {
    let default = Layout::default();
    Layout {
        segment_bytes: settings.log_segment_bytes.unwrap_or(default.segment_bytes),
        ..default
    }
}

pub(crate) fn open_checkpoints(data_dir: &Path) -> Result<FjallCheckpoints, StorageError> {
    FjallCheckpoints::open(data_dir.join(CHECKPOINTS)).map_err(failed(data_dir))
}

/// Fails if the member is to hold the upgrade, although its data has an apply version that is not
/// served. Raising that ends every rollback, and without it no client would be served.
pub(crate) fn check_hold(settings: &Settings, version: u32) -> Result<(), StorageError> {
    if settings.hold_upgrade && version < APPLY_VERSION_SERVED_MIN {
        let path = settings.data_dir.clone();
        return Err(StorageError::TooOldToHold { path, version });
    }
    Ok(())
}

/// Locks out other starts and restores, and fails if a server is running. A running server holds
/// only the log's lock, which is not enough here because a restore moves the log.
pub(crate) fn lock_if_exists(data_dir: &Path) -> Result<Option<File>, StorageError> {
    if !data_dir.is_dir() {
        return Ok(None);
    }
    let directory = File::open(data_dir).map_err(failed(data_dir))?;
    directory
        .try_lock()
        .map_err(|error| not_locked(data_dir, error.into()))?;
    disk_to_read(data_dir)?;
    Ok(Some(directory))
}

/// Reads the log with [`Log::inspect`] or [`Log::inspect_lazily`]; `None` if there is none.
pub(crate) fn read_log(
    data_dir: &Path,
    inspect: fn(&FileDisk) -> Result<Option<Inspection>, LogError>,
) -> Result<Option<Recovered>, StorageError> {
    let inspected = disk_to_read(data_dir)?.map_or(Ok(None), |disk| inspect(&disk));
    Ok(inspected
        .map_err(unusable(data_dir))?
        .map(|log| log.recovered))
}

/// Only a new cluster's founder or a newly added member may start without a log.
fn check_may_begin(settings: &Settings) -> Result<(), StorageError> {
    let path = settings.data_dir.clone();
    let topology = &settings.topology;
    match settings.cluster_state {
        _ if topology.own().to_seat().is_vacant() => Ok(()),
        _ if topology.version > 0 => Err(StorageError::LogGone { path }),
        ClusterState::Existing => Err(StorageError::EmptyButExisting { path }),
        ClusterState::New => Ok(()),
    }
}

/// Opens and locks the log directory.
pub(crate) fn disk(data_dir: &Path) -> Result<FileDisk, StorageError> {
    FileDisk::open(data_dir.join(LOG)).map_err(|error| not_locked(data_dir, error))
}

/// Like [`disk`], but for reading; `None` if the directory does not exist.
pub(crate) fn disk_to_read(data_dir: &Path) -> Result<Option<FileDisk>, StorageError> {
    let log = data_dir.join(LOG);
    let disk = log.is_dir().then(|| FileDisk::open_to_read(&log));
    disk.transpose()
        .map_err(|error| not_locked(data_dir, error))
}

fn not_locked(data_dir: &Path, source: io::Error) -> StorageError {
    let path = data_dir.to_owned();
    match source.kind() {
        io::ErrorKind::ResourceBusy | io::ErrorKind::WouldBlock => StorageError::InUse { path },
        _ => StorageError::Io { path, source },
    }
}

pub(crate) fn failed(path: &Path) -> impl Fn(io::Error) -> StorageError {
    |source| StorageError::Io {
        path: path.to_owned(),
        source,
    }
}

pub(crate) fn unusable(data_dir: &Path) -> impl Fn(LogError) -> StorageError {
    |source| StorageError::Log {
        path: data_dir.to_owned(),
        source,
    }
}

pub(crate) fn first_contents(topology: &Topology, incarnation: u64) -> Recovered {
    let node = topology.own().id;
    let voters: Vec<NodeId> = topology.membership().voters().collect();
    Recovered {
        identity: Identity {
            cluster: topology.cluster,
            node,
            incarnation,
        },
        hard_state: Default::default(),
        // A sole member is admitted immediately: no peer can remember an older directory of it.
        membership: Membership {
            admitted: voters == [node],
            voters,
            ..Membership::default()
        },
        first: 1,
        last_included: (0, 0),
        entries: Vec::new(),
    }
}

/// Checks that a log belongs to this member of this cluster.
fn check_identity(
    recovered: &Recovered,
    topology: &Topology,
    path: &Path,
) -> Result<(), StorageError> {
    let path = path.to_owned();
    let Identity { cluster, node, .. } = recovered.identity;
    let own = topology.own().id;
    // A member ID hashes the address and token, so if only it matches, the other members differ.
    match (cluster == topology.cluster, node == own) {
        (true, true) => Ok(()),
        (true, false) => Err(StorageError::OtherMember {
            path,
            found: node,
            own,
        }),
        (false, true) => Err(StorageError::MembersChanged { path }),
        (false, false) => Err(StorageError::OtherCluster {
            path,
            found: cluster,
            own: topology.cluster,
        }),
    }
}

/// Replaces a file atomically and durably.
pub(crate) fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = path.with_added_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename(&new, path)
}

/// Deletes a file of the data directory durably, if it exists.
fn remove_file(data_dir: &Path, name: &str) -> io::Result<()> {
    match fs::remove_file(data_dir.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(data_dir)?.sync_all()),
    }
}

/// Renames durably.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    File::open(to.with_file_name("."))?.sync_all()
}

/// Creates a directory and its parents durably. Otherwise a crash could lose the directory with all
/// acknowledged commands.
pub(crate) fn make_durable(path: &Path) -> io::Result<()> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    if !parent.is_dir() {
        make_durable(parent)?;
    }
    let is_new = match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
        made => made.map(|()| true)?,
    };
    match File::open(parent).and_then(|parent| parent.sync_all()) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Err(error),
        // The parent is unreadable or cannot be synced on its own. Syncing the whole file system
        // stalls its other users, so do that only for a new directory.
        #[cfg(target_os = "linux")]
        Err(_) if is_new => Ok(rustix::fs::syncfs(File::open(path)?)?),
        Err(error) if is_new && cfg!(not(target_os = "linux")) => Err(error),
        _ => Ok(()),
    }
}

/// Why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "documented by the error messages")]
pub enum StorageError {
    #[error("data directory {}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "{} is corrupt or from a newer version; if this is the only member, or it bootstrapped the \
         cluster with its --initial-cluster and there has been no restore since, remove the file \
         and the next start rebuilds it; otherwise replace the member, or use --force-new-cluster \
         if the majority is lost",
        path.display()
    )]
    Members { path: PathBuf },
    #[error("data directory {} is in use by another process", path.display())]
    InUse { path: PathBuf },
    #[error("cannot use the log in {}", path.display())]
    Log { path: PathBuf, source: LogError },
    #[error("cannot use the checkpoints in {}", path.display())]
    Checkpoint { path: PathBuf, source: RestoreError },
    #[error(
        "the log in data directory {} is missing; nothing was changed: restore the directory to \
         its previous state, or remove it and add the member again as a new one",
        path.display()
    )]
    LogGone { path: PathBuf },
    #[error(
        "data directory {} belongs to another cluster ({found:x}, not {own:x}); use another \
         --data-dir, or the --initial-cluster and token it was created with",
        path.display()
    )]
    OtherCluster { path: PathBuf, found: u64, own: u64 },
    #[error(
        "data directory {} belongs to another member of the cluster ({found}, not {own}); \
         check --name and --data-dir",
        path.display()
    )]
    OtherMember {
        path: PathBuf,
        found: NodeId,
        own: NodeId,
    },
    #[error(
        "data directory {} was created with a different --initial-cluster; cluster membership \
         cannot be changed this way",
        path.display()
    )]
    MembersChanged { path: PathBuf },
    #[error(
        "--initial-cluster-state is existing, but data directory {} is empty; restore it, or list \
         the other members with --initial-cluster or --join",
        path.display()
    )]
    EmptyButExisting { path: PathBuf },
    #[error(
        "{} contains etcd data: use another --data-dir, and restore an etcd snapshot into it with \
         `conclave snapshot restore`",
        path.display()
    )]
    OfEtcd { path: PathBuf },
    #[error("a restore into {} did not finish: run it again, or delete the directory to abandon \
        it", path.display())]
    RestoreUnfinished { path: PathBuf },
    #[error(
        "--hold-upgrade cannot keep a rollback possible: the data in {} has apply version {version}, \
         and this release serves only from version {APPLY_VERSION_SERVED_MIN}; go back to the old \
         program, and finish an upgrade to {OLDEST_PEER} first; or save a snapshot, and start without the \
         flag, which switches the whole cluster even if other members hold the upgrade; if the cluster \
         has switched already, just remove the flag",
        path.display()
    )]
    TooOldToHold { path: PathBuf, version: u32 },
}

#[cfg(test)]
mod tests {
    use conclave_testkit::Scratch;

    use super::*;
    use crate::config::options::Options;

    fn topology(name: &str, members: &[&str], token: &str) -> Topology {
        let options = Options {
            name: name.to_owned(),
            initial_cluster: members
                .iter()
                .map(|m| format!("{m}=http://{m}:1"))
                .collect(),
            initial_cluster_token: token.to_owned(),
            ..Options::default()
        };
        options.validate().unwrap().topology
    }

    #[test]
    fn a_data_directory_is_accepted_only_by_the_member_that_created_it() {
        let check = |topology: &Topology| {
            let made = first_contents(&self::topology("a", &["a", "b", "c"], "t"), 5);
            check_identity(&made, topology, Path::new("d"))
        };
        assert!(check(&topology("a", &["c", "a", "b"], "t")).is_ok());
        assert!(matches!(
            check(&topology("b", &["a", "b", "c"], "t")),
            Err(StorageError::OtherMember { .. })
        ));
        assert!(matches!(
            check(&topology("a", &["a", "b", "d"], "t")),
            Err(StorageError::MembersChanged { .. })
        ));
        assert!(matches!(
            check(&topology("a", &["a", "b", "c"], "u")),
            Err(StorageError::OtherCluster { .. })
        ));
        assert!(matches!(
            check(&topology("x", &["x", "y", "z"], "t")),
            Err(StorageError::OtherCluster { .. })
        ));
    }

    /// Another test's child process shares this process's file locks until it calls `exec`.
    fn reopen(settings: &Settings) -> Result<Storage, StorageError> {
        for _ in 0..1_000 {
            match Storage::open(settings) {
                Err(StorageError::InUse { .. }) => {
                    std::thread::sleep(std::time::Duration::from_millis(10))
                }
                opened => return opened,
            }
        }
        panic!("the data directory stays locked");
    }

    #[test]
    fn a_data_directory_is_locked_and_tied_to_its_cluster_token() {
        let scratch = Scratch::new("storage");
        let path = scratch.join("data");
        let options = Options {
            data_dir: Some(path.join("deep/down")),
            ..Options::default()
        };
        let settings = options.validate().unwrap();
        let first = Storage::open(&settings).unwrap();
        assert!(matches!(
            Storage::open(&settings),
            Err(StorageError::InUse { .. })
        ));
        let identity = first.recovered.identity.clone();
        drop(first);
        let again = reopen(&settings).unwrap();
        assert_eq!(again.recovered.identity, identity);
        drop(again);
        let initial_cluster_token = "other".to_owned();
        let other = Options {
            initial_cluster_token,
            ..options
        }
        .validate()
        .unwrap();
        assert!(matches!(
            reopen(&other),
            Err(StorageError::OtherCluster { .. })
        ));
    }

    /// A path that does not exist yet, and options that use it.
    fn data_directory() -> (Scratch, PathBuf, Options) {
        let scratch = Scratch::new("storage");
        let path = scratch.join("data");
        let options = Options {
            data_dir: Some(path.clone()),
            ..Options::default()
        };
        (scratch, path, options)
    }

    #[test]
    fn a_data_directory_without_its_log_is_rejected() {
        let (_scratch, path, options) = data_directory();
        let settings = options.validate().unwrap();
        drop(Storage::open(&settings).unwrap());
        fs::remove_dir_all(path.join(LOG)).unwrap();
        let opened = Storage::open(&settings);
        assert!(matches!(opened, Err(StorageError::LogGone { .. })));
    }

    #[test]
    fn an_empty_log_segment_is_accepted_only_before_the_first_successful_start() {
        let (_scratch, path, options) = data_directory();
        let settings = options.validate().unwrap();
        let segment = path.join(LOG).join("log-00000000000000000001");
        fs::create_dir_all(path.join(LOG)).unwrap();
        fs::write(&segment, "").unwrap();
        drop(Storage::open(&settings).unwrap());
        fs::write(&segment, "").unwrap();
        let opened = Storage::open(&settings);
        assert!(matches!(opened, Err(StorageError::LogGone { .. })));
    }

    #[test]
    fn an_empty_data_directory_cannot_join_an_existing_cluster() {
        let scratch = Scratch::new("storage");
        let path = scratch.join("data");
        let options = Options {
            data_dir: Some(path.clone()),
            initial_cluster_state: ClusterState::Existing,
            ..Options::default()
        };
        let opened = Storage::open(&options.validate().unwrap());
        assert!(matches!(opened, Err(StorageError::EmptyButExisting { .. })));
        assert!(!path.exists());
    }

    #[test]
    fn an_etcd_data_directory_is_rejected_and_left_unchanged() {
        let (_scratch, path, options) = data_directory();
        fs::create_dir_all(path.join("member/wal")).unwrap();
        let opened = Storage::open(&options.validate().unwrap());
        assert!(matches!(opened, Err(StorageError::OfEtcd { .. })));
        assert_eq!(fs::read_dir(&path).unwrap().count(), 1);
    }

    #[test]
    fn only_a_single_member_cluster_starts_as_admitted() {
        assert!(
            first_contents(&topology("a", &["a"], "t"), 5)
                .membership
                .admitted
        );
        assert!(
            !first_contents(&topology("a", &["a", "b"], "t"), 5)
                .membership
                .admitted
        );
    }
}
