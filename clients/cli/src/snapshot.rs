//! `conclave snapshot`.

use std::{
    error::Error,
    io::Write as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use conclave_server::{
    Options,
    restore::{self, RestoreError},
    snapshot::{Contents, Origin, PartFile, Snapshot},
};
use serde_json::{Value, json};

use crate::{
    admin::connect,
    cli::Global,
    failure::{Failure, GENERAL, USAGE, chain},
    output::{self, Format, hex, plain},
    serve::settings::entries,
};

pub(crate) const HELP: &str = "\
A snapshot has all keys, leases, users, roles, queues and counters, in etcd's format: etcd can
restore it, and all three commands work on etcd and its files, too.

Examples:
  conclave snapshot save backup.db
  conclave snapshot status backup.db
  conclave snapshot restore backup.db --data-dir /var/lib/conclave";

const RESTORE_HELP: &str = "\
Stop all old servers first. Run this once for each member, with the same file, --initial-cluster
and token, and then start them all. Keys keep their revisions; new revisions, tokens and timestamps
are higher than any that the old cluster gave out. Leases go on, and other sessions end.

Example, one of three:
  conclave snapshot restore backup.db --name a --data-dir /var/lib/conclave \\
    --initial-cluster a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380";

const PROGRESS_EVERY: Duration = Duration::from_secs(2);
/// With a larger file, each step takes long enough to be named.
const LARGE_BYTES: u64 = 128 << 20;

#[derive(Clone, Debug, Args)]
pub(crate) struct SnapshotArgs {
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum SnapshotCommand {
    /// Save the state of a running cluster.
    #[command(after_help = "Example:\n  conclave snapshot save backup.db")]
    Save {
        /// Where to; an older file is replaced once the new one is whole.
        file: PathBuf,
    },
    /// Verify a snapshot, and say what it holds.
    #[command(after_help = "Example:\n  conclave snapshot status backup.db")]
    Status(Source),
    /// Make the data directory of one member of a new cluster.
    #[command(after_help = RESTORE_HELP)]
    Restore(RestoreArgs),
}

#[derive(Clone, Debug, Args)]
struct Source {
    /// A snapshot of Conclave, or of etcd 3.4 or later.
    file: PathBuf,
    /// Accept a file without the right hash, such as member/snap/db of an etcd that has stopped.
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
    /// An empty or new directory; by default NAME.conclave.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// All members of the new cluster; by default this one alone.
    #[arg(long, value_name = "NAME=URL,...")]
    initial_cluster: Option<String>,
    /// What other members dial; by default as in --initial-cluster, or http://localhost:2380.
    #[arg(long, value_name = "URL")]
    initial_advertise_peer_urls: Option<String>,
    /// Keeps apart clusters that are restored from one file with the same members.
    #[arg(long, default_value = "conclave-cluster", value_name = "TOKEN")]
    initial_cluster_token: String,
    /// For etcd's scripts: every restore raises the revision.
    #[arg(long = "bump-revision", hide = true)]
    _bump_revision: Option<u64>,
    /// For etcd's scripts: every restore compacts.
    #[arg(long = "mark-compacted", hide = true)]
    _mark_compacted: bool,
}

pub(crate) async fn run(args: SnapshotArgs, global: Global) -> Result<u8, Failure> {
    match args.command {
        SnapshotCommand::Save { file } => save(&file, &global).await?,
        SnapshotCommand::Status(source) => status(&source, global.output)?,
        SnapshotCommand::Restore(args) => restore(args, global.output)?,
    }
    Ok(0)
}

async fn save(path: &Path, global: &Global) -> Result<(), Failure> {
    let client = connect(global)?;
    let mut part = PartFile::create(path).map_err(about(path))?;
    // A member that is cut off from the others would take the call, and then fail.
    client.find_leader().await;
    let mut download = client.snapshot().await?;
    let (mut bytes, mut shown) = (0, Instant::now());
    while let Some(piece) = download.next().await? {
        part.file.write_all(&piece).map_err(about(path))?;
        bytes += piece.len() as u64;
        if shown.elapsed() >= PROGRESS_EVERY {
            shown = Instant::now();
            let all = bytes + download.remaining();
            output::complain(&format!("received {} of {} MiB", bytes >> 20, all >> 20));
        }
    }
    let hash = part.finish().map_err(about(path))?.hash;
    Ok(match global.output {
        Format::Json => output::json(&json!({ "bytes": bytes, "sha256": hash })),
        Format::Table => output::text(&format!("saved {bytes} bytes to {}\n", named(path))),
    }?)
}

fn status(source: &Source, format: Format) -> Result<(), Failure> {
    let snapshot = source.open()?;
    let contents = snapshot.contents().map_err(about(&source.file))?;
    warn_of_losses(&contents);
    let described = described(&snapshot, &contents);
    let header = [
        "ORIGIN", "REVISION", "KEYS", "LEASES", "USERS", "RECORDS", "BYTES",
    ];
    let row = header.map(|title| match &described[title.to_lowercase()] {
        Value::String(text) => text.clone(),
        number => number.to_string(),
    });
    Ok(match format {
        Format::Json => output::json(&described),
        Format::Table => output::table(&header, &[row.into()]),
    }?)
}

fn restore(args: RestoreArgs, format: Format) -> Result<(), Failure> {
    let list = |given: Option<String>| {
        let given = given.unwrap_or_default();
        entries(&given).into_iter().map(str::to_owned).collect()
    };
    let options = Options {
        name: args.name,
        data_dir: args.data_dir,
        initial_cluster: list(args.initial_cluster),
        initial_advertise_peer_urls: list(args.initial_advertise_peer_urls),
        initial_cluster_token: args.initial_cluster_token,
        ..Options::default()
    };
    let failed = |error: RestoreError| match error {
        RestoreError::Options(_) => Failure::new(USAGE, chain(&error)),
        _ => Failure::new(GENERAL, chain(&error)),
    };
    restore::check(&options).map_err(failed)?;
    let snapshot = args.source.open()?;
    let (topology, contents) = restore::from_snapshot(&snapshot, &options).map_err(failed)?;
    warn_of_losses(&contents);
    let mut described = described(&snapshot, &contents);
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

impl Source {
    fn open(&self) -> Result<Snapshot, Failure> {
        let bytes = self.file.metadata().map_err(about(&self.file))?.len();
        let step = |what| {
            if bytes >= LARGE_BYTES {
                output::complain(&format!("{what} of {} MiB", bytes >> 20));
            }
        };
        step("checking the hash");
        let snapshot = Snapshot::open(&self.file).map_err(about(&self.file))?;
        let problem = match snapshot.is_intact {
            Some(false) if !self.skip_hash_check => "it is damaged: its hash does not fit",
            None if !self.skip_hash_check => {
                "it ends without a hash: it is cut off, or it is etcd's member/snap/db, which needs \
                 --skip-hash-check"
            }
            _ => {
                step("reading the records");
                return Ok(snapshot);
            }
        };
        Err(Failure::new(
            GENERAL,
            format!("{}: {problem}", named(&self.file)),
        ))
    }
}

fn warn_of_losses(contents: &Contents) {
    if contents.origin == Origin::EtcdAfterConclave {
        output::complain(
            "etcd has changed keys since this data left Conclave: the queues, counters and \
             sequences of that time are left out",
        );
    }
}

fn described(snapshot: &Snapshot, contents: &Contents) -> Value {
    json!({
        "origin": if contents.origin == Origin::Conclave { "conclave" } else { "etcd" },
        "revision": contents.revision,
        "keys": contents.keys,
        "leases": contents.leases,
        "users": contents.users,
        "records": contents.records,
        "bytes": snapshot.bytes,
        "sha256": snapshot.hash,
    })
}

fn about<E: Error>(path: &Path) -> impl Fn(E) -> Failure {
    move |error| Failure::new(GENERAL, format!("{}: {error}", named(path)))
}

fn named(path: &Path) -> String {
    plain(&path.to_string_lossy())
}
