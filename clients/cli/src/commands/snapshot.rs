//! `conclave snapshot`: saves, verifies and restores snapshots.

mod input;
mod numbering;
mod target;

use std::{
    env,
    error::Error,
    io,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use clap::{Args, Subcommand};
use conclave_client::{Client, StatusResponse};
use conclave_server::{
    options::Options,
    storage::{
        self, inspect,
        restore::{self, RestoreError},
        snapshot::{Contents, Origin, Saver, Series, Snapshot, Store, check_replaceable},
    },
};
use jiff::Timestamp;
use serde_json::{Value, json};

use self::{input::Input, numbering::NumberingArgs, target::Target};
use crate::common::{
    connect::connect,
    failure::{Failure, GENERAL, UNREACHABLE, USAGE, chain},
    flags::{entries, snapshots_to_keep},
    global::Global,
    output::{self, Format, hex, plain},
    progress::Progress,
};

const SUFFIX: &str = ".db";

pub(crate) const HELP: &str = "\
A snapshot has all keys, leases, users, roles, queues and counters, in etcd's format: etcd can
restore it, and these commands work on etcd and its files, too.

A file or directory may be s3://BUCKET/PATH, with the settings in AWS_ACCESS_KEY_ID,
AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL and AWS_CA_BUNDLE.

Examples:
  conclave snapshot save backup.db
  conclave snapshot status backup.db
  conclave snapshot restore --help";

const SAVE_HELP: &str = "\
A file in a bucket is then listed and read back, as for a restore. If that fails, the file stays and
the exit code is 1. Keys that may only write get a warning instead.

If the snapshot goes to stdout, the summary goes to stderr. A pipe gets the data as it arrives, so
check the exit code of this command too, as with `set -o pipefail`.

Examples:
  conclave snapshot save backup.db
  conclave snapshot save backups/prod.db --keep 24
  conclave snapshot save s3://backups/prod.db --keep 24
  conclave snapshot save - | gzip > backup.db.gz
  conclave snapshot save backup.db --allow-stale --endpoints 10.0.0.1:2379
  conclave snapshot save backup.db --data-dir /var/lib/conclave/default";

const LIST_HELP: &str = "\
The exit code is 1 if there are files, but each is unreadable or has a wrong hash.

Example:
  conclave snapshot list backups";

const RESTORE_HELP: &str = "\
Stop all old servers first. With --initial-cluster, run this once for each member, with the same
file and the same flags, apart from its name, URL and directory. Without it, the result is a cluster
of one: run it on ONE machine only, and let the others join with empty directories.

Keys keep their revisions. New revisions, tokens and timestamps continue from the clock, and so
above those of the old cluster. Leases are preserved; other sessions end. Their holders may not have
noticed, so the new cluster grants nothing for 30 seconds, or their longest TTL up to five minutes.

A snapshot of 0.1.7 or later keeps its apply version if a member starts with --hold-upgrade.
A snapshot from a pipe needs space for a temporary copy on the disk of the data directory.

Example, one of three members:
  conclave snapshot restore backup.db --name a --data-dir /var/lib/conclave/default \\
    --initial-cluster a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380";

#[derive(Clone, Debug, Args)]
pub(crate) struct SnapshotArgs {
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum SnapshotCommand {
    /// Save the state of a cluster.
    #[command(after_help = SAVE_HELP)]
    Save(SaveArgs),
    /// Verify a snapshot and summarize its contents.
    #[command(after_help = "Example:\n  conclave snapshot status backup.db")]
    Status(Source),
    /// List the snapshots in a directory, and check their hashes.
    #[command(after_help = LIST_HELP)]
    List {
        /// A directory or `s3://` URL with files named `*.db`.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Restore the data directory for one member of a new cluster.
    #[command(after_help = RESTORE_HELP)]
    Restore(RestoreArgs),
}

#[derive(Clone, Debug, Args)]
struct SaveArgs {
    /// Output file, pipe or `s3://` URL, or `-` for stdout. An existing file is replaced once the new
    /// one is complete.
    file: PathBuf,
    /// Without a quorum, save one member's state. The file is marked as possibly stale.
    #[arg(long)]
    allow_stale: bool,
    /// Read the data directory of a stopped member instead. The file is marked as possibly stale.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Save NAME.db as NAME-TIME.db, such as prod-20261225T031500Z.db. Before and after, delete all but
    /// the newest N files with such names, except those of other clusters, and those with a higher
    /// revision than the newest. With 0, delete none.
    #[arg(long, value_parser = snapshots_to_keep, value_name = "N")]
    keep: Option<NonZeroUsize>,
    /// Replace the file even if it is the backup of another cluster, or has a higher revision.
    #[arg(long)]
    force: bool,
}

#[derive(Clone, Debug, Args)]
struct Source {
    /// A snapshot of Conclave, or of etcd 3.4 or later: a file, an `s3://` URL, or `-` for stdin.
    file: PathBuf,
    /// Accept a file without a valid hash, such as member/snap/db of a stopped etcd.
    #[arg(long)]
    skip_hash_check: bool,
}

#[derive(Clone, Debug, Args)]
struct RestoreArgs {
    #[command(flatten)]
    source: Source,
    /// The member's name, as in --initial-cluster.
    #[arg(long, default_value = "default")]
    name: String,
    /// An empty or new directory; by default as for `serve`: CONCLAVE_DATA_DIR, ETCD_DATA_DIR or
    /// NAME.conclave.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// All members of the new cluster; by default this one alone.
    #[arg(long, value_name = "NAME=URL,...")]
    initial_cluster: Option<String>,
    /// URLs to advertise to peers; by default as in --initial-cluster, or `http://localhost:2380`.
    #[arg(long, value_name = "URL")]
    initial_advertise_peer_urls: Option<String>,
    /// Distinguishes clusters restored from the same file with the same members.
    #[arg(long, default_value = "conclave-cluster", value_name = "TOKEN")]
    initial_cluster_token: String,
    /// Succeed without a change if the directory has a member's data already, as when an init
    /// container runs again.
    #[arg(long)]
    if_empty: bool,
    /// This cluster replaces the snapshot's, although no member keeps its name and address. It then takes
    /// over that cluster's backups and relays. Otherwise it is a copy, as for staging.
    #[arg(long)]
    keep_founding: bool,
    /// Grant at once, since no client of the old cluster holds a lock or a job any more.
    #[arg(long)]
    former_holders_stopped: bool,
    #[command(flatten)]
    numbering: NumberingArgs,
    /// For etcd compatibility: the log is always in the data directory.
    #[arg(long, hide = true)]
    wal_dir: Option<String>,
    /// For etcd compatibility: nothing is memory-mapped.
    #[arg(long = "initial-memory-map-size", hide = true)]
    _initial_memory_map_size: Option<u64>,
    /// For etcd compatibility: a restore always compacts.
    #[arg(long = "mark-compacted", hide = true)]
    _mark_compacted: bool,
}

pub(crate) async fn run(args: SnapshotArgs, global: Global) -> Result<u8, Failure> {
    match args.command {
        SnapshotCommand::Save(args) => match args.keep {
            Some(keep) => save_in_series(args, keep, &global).await?,
            None => save(&args, &global).await?,
        },
        SnapshotCommand::List { directory } => list(&directory, global.output)?,
        SnapshotCommand::Status(source) => status(&source, global.output)?,
        SnapshotCommand::Restore(args) => restore(args, global.output)?,
    }
    Ok(0)
}

/// Leaves `keep` old snapshots until the new one is checked.
async fn save_in_series(
    args: SaveArgs,
    keep: NonZeroUsize,
    global: &Global,
) -> Result<(), Failure> {
    let name = args
        .file
        .file_name()
        .and_then(|it| it.to_str()?.strip_suffix(SUFFIX));
    let name =
        name.ok_or_else(|| Failure::new(USAGE, "--keep needs a file name that ends in .db"))?;
    // Only a running cluster tells in advance. Without its ID, old files are deleted only afterwards.
    let status = match args.data_dir {
        Some(_) => None,
        None => newest_status(&connect(global)?).await,
    };
    let founding_id = status.map_or(0, |it| it.founding_id);
    let series = Series::new(args.file.with_file_name(""), name).of_founding(founding_id);
    let file = series
        .make_room(Timestamp::now(), keep)
        .map_err(about(&named(&args.file)))?;
    // Its name is new.
    let args = SaveArgs {
        file,
        force: true,
        ..args
    };
    save(&args, global).await?;
    let spared = series.prune(&args.file, keep).map_err(about(
        "the snapshot is saved, but the old ones cannot be deleted (--keep 0 turns that off)",
    ))?;
    for (path, reason) in spared {
        output::report_line(&format!("kept {}: {reason}", named(&path)));
    }
    Ok(())
}

async fn save(args: &SaveArgs, global: &Global) -> Result<(), Failure> {
    let name = named_or(&args.file, "stdout");
    let (mut target, is_stdout) = Target::open(&args.file).await.map_err(about(&name))?;
    let checks = !args.force && matches!(target, Target::File(_));
    let approve = |saver| {
        let path = Some(&args.file).filter(|_| checks);
        path.map_or(Ok(()), |it| check_replaceable(it, saver))
    };
    if let Some(data_dir) = &args.data_dir {
        let _progress = Progress::show(|| "reading the data directory".to_owned());
        inspect::write_snapshot(data_dir, approve, target.writer()).map_err(failed)?;
    } else {
        let client = connect(global)?;
        // A partitioned member would accept the call and then fail.
        client.find_leader().await;
        if checks && let Some(status) = newest_status(&client).await {
            let header = status.header.unwrap_or_default();
            let saver = Saver {
                cluster: header.cluster_id,
                founding_id: status.founding_id,
                revision: header.revision,
            };
            approve(saver).map_err(about(&name))?;
        }
        target = download(args, &client, target, &name).await?;
    }
    let progress = Progress::show(|| "syncing and checking the file".to_owned());
    let (saved, warning) = target.finish().await.map_err(about(&name))?;
    drop(progress);
    if let Some(warning) = warning {
        output::report_line(&format!("warning: {warning}"));
    }
    // A stream cannot be read back for its mark.
    let may_be_stale = args.allow_stale || args.data_dir.is_some();
    let is_stale = saved.is_possibly_stale.unwrap_or(may_be_stale);
    match saved.is_possibly_stale {
        None if args.allow_stale => output::report_line(
            "possibly stale: if the member had no majority, acknowledged writes may be missing",
        ),
        _ => warn_if_stale(is_stale),
    }
    warn_of_lost_bodies(saved.lost_bodies.unwrap_or(0));
    let summary = match global.output {
        Format::Json => json!({
            "bytes": saved.bytes,
            "sha256": saved.hash,
            "possibly_stale": is_stale,
            "lost_bodies": saved.lost_bodies,
        })
        .to_string(),
        Format::Table => format!("saved {} bytes to {name}", saved.bytes),
    } + "\n";
    if is_stdout {
        output::report_verbatim(&summary);
    } else {
        output::text(&summary)?;
    }
    Ok(())
}

/// `None` if no server responds, or if they are etcd's.
async fn newest_status(client: &Client) -> Option<StatusResponse> {
    let statuses = client.status().await.into_iter().flat_map(|it| it.status);
    statuses.max_by_key(|it| it.applied_index)
}

async fn download(
    args: &SaveArgs,
    client: &Client,
    mut target: Target,
    name: &str,
) -> Result<Target, Failure> {
    let download = if args.allow_stale {
        client.snapshot_allowing_stale().await
    } else {
        client.snapshot().await
    };
    let with_hint = |error| {
        let mut failure = Failure::from(error);
        if failure.code == UNREACHABLE {
            failure.message +=
                "; without a majority, use --allow-stale, or --data-dir on a stopped member";
        }
        failure
    };
    let mut download = download.map_err(with_hint)?;
    let received = Arc::new(AtomicU64::new(0));
    let mut progress = None;
    let mut next = download.next().await.map_err(with_hint)?;
    while let Some(piece) = next {
        let bytes = piece.len() as u64;
        target = target.write(piece).await.map_err(about(name))?;
        received.fetch_add(bytes, Ordering::Relaxed);
        let total = bytes + download.remaining();
        progress.get_or_insert_with(|| show_bytes("received", &received, total));
        next = download.next().await?;
    }
    Ok(target)
}

fn status(source: &Source, format: Format) -> Result<(), Failure> {
    let (snapshot, progress) = source.open(&env::temp_dir())?;
    let version = snapshot.apply_version().map_err(about(&source.name()))?;
    let contents = snapshot.contents().map_err(about(&source.name()))?;
    drop(progress);
    warn_of_losses(&snapshot, &contents);
    let described = described(&snapshot, &contents, version);
    let header = [
        "ORIGIN",
        "REVISION",
        "KEYS",
        "LEASES",
        "USERS",
        "RECORDS",
        "BYTES",
        "APPLY_VERSION",
    ];
    let row = header.map(|title| match &described[title.to_lowercase()] {
        Value::String(text) => text.clone(),
        Value::Null => "-".to_owned(),
        number => number.to_string(),
    });
    Ok(match format {
        Format::Json => output::json(&described),
        Format::Table => output::table(&header, &[row.into()]),
    }?)
}

fn list(directory: &Path, format: Format) -> Result<(), Failure> {
    let mut rows = Vec::new();
    let mut entries = Vec::new();
    let mut has_backup = false;
    let store = Store::of(directory).map_err(about(&named(directory)))?;
    let listed = store.list(directory, &|name| name.ends_with(SUFFIX));
    for entry in listed.map_err(about(&named(directory)))? {
        let file = entry.name;
        let bytes = entry.bytes;
        let opened = store.snapshot(&directory.join(&file), Arc::default());
        let verified = opened.as_ref().ok().filter(|it| it.is_verified());
        // A copy of etcd's `member/snap/db` has no hash, but can be restored.
        has_backup |= opened.as_ref().is_ok_and(|it| it.is_intact != Some(false));
        let revision = verified.and_then(|it| it.revision().ok());
        let status = match opened {
            Ok(snapshot) if snapshot.is_intact != Some(true) => "no valid hash".to_owned(),
            Ok(snapshot) if snapshot.is_possibly_stale => "possibly stale".to_owned(),
            Ok(snapshot) if snapshot.lost_bodies() > 0 => "lacks job bodies".to_owned(),
            Ok(_) => "intact".to_owned(),
            Err(error) => error.to_string(),
        };
        entries
            .push(json!({ "file": file, "bytes": bytes, "revision": revision, "status": status }));
        let revision = revision.map_or_else(|| "-".to_owned(), |it| it.to_string());
        rows.push(vec![plain(&file), bytes.to_string(), revision, status]);
    }
    match format {
        Format::Json => output::json(&json!({ "snapshots": entries }))?,
        Format::Table => output::table(&["FILE", "BYTES", "REVISION", "STATUS"], &rows)?,
    }
    if has_backup || rows.is_empty() {
        return Ok(());
    }
    let problem = "none of its snapshots can be restored; the status of each says why";
    Err(Failure::new(
        GENERAL,
        format!("{}: {problem}", named(directory)),
    ))
}

fn restore(args: RestoreArgs, format: Format) -> Result<(), Failure> {
    let list = |given: Option<String>| {
        let given = given.unwrap_or_default();
        entries(&given).into_iter().map(str::to_owned).collect()
    };
    let options = Options {
        name: args.name,
        data_dir: args.data_dir.or_else(data_dir_of_server),
        initial_cluster: list(args.initial_cluster),
        initial_advertise_peer_urls: list(args.initial_advertise_peer_urls),
        initial_cluster_token: args.initial_cluster_token,
        keeps_founding: args.keep_founding,
        former_holders_stopped: args.former_holders_stopped,
        ..Options::default()
    };
    if args.wal_dir.is_some_and(|it| !it.is_empty()) {
        output::report_line("ignoring --wal-dir: the log is always in the data directory");
    }
    let numbering = args.numbering.resolve()?;
    match restore::check(&options) {
        Err(RestoreError::NotEmpty { path }) if args.if_empty && !storage::is_new(&path) => {
            output::report_line(&format!(
                "restored nothing, since {} has data",
                named(&path)
            ));
            return Ok(());
        }
        checked => checked.map_err(failed)?,
    }
    let mut restored = None;
    let scratch = nearest_directory(&options.data_dir())?;
    let (snapshot, progress) = args.source.open_with(&scratch, |input, read_bytes| {
        let Input::File(file) = input else {
            return input.snapshot(read_bytes);
        };
        let snapshot;
        (snapshot, restored) =
            restore::from_file_while_hashing(file, read_bytes, &options, numbering)?;
        Ok(snapshot)
    })?;
    let version = snapshot
        .apply_version()
        .map_err(about(&args.source.name()))?;
    let restore = || restore::from_snapshot(&snapshot, &options, numbering);
    let (topology, contents) = restored.unwrap_or_else(restore).map_err(failed)?;
    drop(progress);
    warn_of_losses(&snapshot, &contents);
    args.numbering.warn(contents.revision);
    if let Some(version) = version.filter(|it| numbering.upgrades(*it)) {
        output::report_line(&format!(
            "the restore upgrades this data from apply version {version}; \
             to stay with the old release, restore with its program"
        ));
    }
    let mut described = described(&snapshot, &contents, version);
    warn_if_copy(&snapshot, &options)?;
    described["cluster_id"] = hex(topology.cluster).into();
    described["member_id"] = hex(topology.own().id.0).into();
    Ok(match format {
        Format::Json => output::json(&described),
        Format::Table => output::text(&format!(
            "restored revision {} with {} keys to {}, as member {} of cluster {:x}\n",
            contents.revision,
            contents.keys,
            named(&options.data_dir()),
            topology.own().id,
            topology.cluster
        )),
    }?)
}

fn warn_if_copy(snapshot: &Snapshot, options: &Options) -> Result<(), Failure> {
    if snapshot.founding_id() != 0 && !restore::keeps_founding(snapshot, options).map_err(failed)? {
        output::report_line(&format!(
            "this is a copy, which takes over neither backups nor relays, since the snapshot has other \
             members ({}); to replace that cluster, restore again with --keep-founding",
            snapshot.members().join(",")
        ));
    }
    Ok(())
}

/// The directory itself, or the one in which it will be created. `TMPDIR` may be small or read-only.
fn nearest_directory(data_dir: &Path) -> io::Result<PathBuf> {
    let data_dir = std::path::absolute(data_dir)?;
    let found = data_dir.ancestors().find(|it| it.is_dir());
    Ok(found.unwrap_or(&data_dir).to_owned())
}

/// The data directory that a server would use with this environment, as in the container image.
fn data_dir_of_server() -> Option<PathBuf> {
    let set = ["CONCLAVE_DATA_DIR", "ETCD_DATA_DIR"].map(env::var_os);
    set.into_iter()
        .flatten()
        .find(|it| !it.is_empty())
        .map(PathBuf::from)
}

fn failed(error: RestoreError) -> Failure {
    match error {
        RestoreError::Options(_) => Failure::new(USAGE, chain(&error)),
        _ => Failure::new(GENERAL, chain(&error)),
    }
}

impl Source {
    fn name(&self) -> String {
        named_or(&self.file, "stdin")
    }

    /// Checks the hash. Also returns the progress report for reading the records. A stream is copied
    /// to `scratch`.
    fn open(&self, scratch: &Path) -> Result<(Snapshot, Progress), Failure> {
        self.open_with(scratch, |input, read_bytes| input.snapshot(read_bytes))
    }

    /// Like [`Self::open`], with this function in place of [`Input::snapshot`].
    fn open_with(
        &self,
        scratch: &Path,
        hash: impl FnOnce(Input<'_>, Arc<AtomicU64>) -> io::Result<Snapshot>,
    ) -> Result<(Snapshot, Progress), Failure> {
        let name = self.name();
        let input = Input::open(&self.file, scratch).map_err(about(&name))?;
        let total = input.size().map_err(about(&name))?;
        let read_bytes = Arc::new(AtomicU64::new(0));
        let step = |what: &'static str| {
            read_bytes.store(0, Ordering::Relaxed);
            show_bytes(what, &read_bytes, total)
        };
        let progress = step("reading the file:");
        let snapshot = hash(input, Arc::clone(&read_bytes)).map_err(about(&name))?;
        drop(progress);
        let problem = match snapshot.is_intact {
            Some(false) if !self.skip_hash_check => "the file is corrupt: hash mismatch",
            None if !self.skip_hash_check => {
                "the file has no trailing hash: it is truncated, or it is etcd's member/snap/db, \
                 which needs --skip-hash-check"
            }
            _ => return Ok((snapshot, step("reading the records:"))),
        };
        Err(Failure::new(GENERAL, format!("{name}: {problem}")))
    }
}

fn show_bytes(what: &'static str, done: &Arc<AtomicU64>, total: u64) -> Progress {
    let done = Arc::clone(done);
    Progress::show(move || {
        let done = done.load(Ordering::Relaxed).min(total);
        format!("{what} {} of {} MiB", done >> 20, total >> 20)
    })
}

fn warn_if_stale(is_possibly_stale: bool) {
    if is_possibly_stale {
        output::report_line(
            "possibly stale: saved without a majority, so acknowledged writes may be missing",
        );
    }
}

fn warn_of_lost_bodies(lost: u64) {
    if lost > 0 {
        output::report_line(&format!(
            "job bodies that were already lost when it was saved: {lost}; those jobs will fail"
        ));
    }
}

fn warn_of_losses(snapshot: &Snapshot, contents: &Contents) {
    warn_if_stale(snapshot.is_possibly_stale);
    if snapshot.is_intact == Some(false) {
        output::report_line(
            "the hash does not match: the structure is intact, but a name or value may be corrupt",
        );
    }
    warn_of_lost_bodies(snapshot.lost_bodies());
    if contents.origin == Origin::EtcdAfterConclave {
        output::report_line(
            "etcd has changed keys since this data was exported from Conclave: skipping the \
             queues, counters and sequences from that export",
        );
    }
}

fn described(snapshot: &Snapshot, contents: &Contents, apply_version: Option<u32>) -> Value {
    json!({
        "origin": if contents.origin == Origin::Conclave { "conclave" } else { "etcd" },
        "revision": contents.revision,
        "keys": contents.keys,
        "leases": contents.leases,
        "users": contents.users,
        "records": contents.records,
        "bytes": snapshot.bytes,
        "sha256": snapshot.hash,
        "possibly_stale": snapshot.is_possibly_stale,
        "lost_bodies": snapshot.lost_bodies(),
        "apply_version": apply_version,
        "founding_id": (snapshot.founding_id() != 0).then(|| hex(snapshot.founding_id())),
        "members": snapshot.members(),
    })
}

fn about<E: Error>(name: &str) -> impl Fn(E) -> Failure {
    move |error| Failure::new(GENERAL, format!("{name}: {error}"))
}

/// Names a file, or the standard stream that `-` stands for.
fn named_or(path: &Path, stream: &str) -> String {
    if path == "-" {
        stream.to_owned()
    } else {
        named(path)
    }
}

fn named(path: &Path) -> String {
    plain(&path.to_string_lossy())
}
