//! Corrupts each file of a data directory in several ways. The server must either fail to start
//! with an actionable message, or retain all acknowledged data.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::TcpStream,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use conclave_harness::{Cluster, Directory};
use conclave_proto::v1::{
    AcquireRequest, CloseSessionRequest, OpenSessionRequest, lock_client::LockClient,
    session_client::SessionClient,
};
use conclave_testkit::{TIMEOUT, eventually};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::transport::{Channel, Endpoint};

/// If set, every case runs. Otherwise one case of each kind runs for each log file, and a third of
/// those for other files. `--nocapture` prints the table of outcomes.
const ALL: &str = "CONCLAVE_DAMAGE";
/// A snapshot count so high that no checkpoint is written.
const NEVER: u64 = 1 << 40;
const METADATA_BYTES: usize = 4_000;
/// The number of sessions needed to overflow a log segment.
const BULK: usize = 4_400;
/// How many of those sessions are opened concurrently.
const CONCURRENCY: usize = 64;
/// The increment by which segments grow.
const STEP_BYTES: u64 = 1 << 20;
/// An upper bound on the size of a log batch.
const BATCH_BYTES_MAX: u64 = (CONCURRENCY * (METADATA_BYTES + 500)) as u64;

/// A single-server cluster whose checkpoint interval can change between restarts.
struct Server {
    cluster: Cluster,
    snapshot_count: Arc<AtomicU64>,
    held: AtomicU64,
}

/// Sessions, and locks with their tokens.
type Acknowledged = (BTreeSet<i64>, BTreeMap<String, u64>);

impl Server {
    fn new(snapshot_count: u64) -> Self {
        let count = Arc::new(AtomicU64::new(snapshot_count));
        let snapshot_count = Arc::clone(&count);
        let environment = move |_, command: &mut Command| {
            let count = count.load(Ordering::Relaxed).to_string();
            command.args(["--snapshot-count", &count]);
        };
        let directory = Directory::new("damage");
        Self {
            cluster: Cluster::start_in(directory, 1, Box::new(environment)),
            snapshot_count,
            held: AtomicU64::new(0),
        }
    }

    async fn restart(&mut self, snapshot_count: u64) {
        assert_eq!(self.cluster.stop(0).await, 0);
        self.start(snapshot_count);
        self.cluster.leader().await;
    }

    fn start(&mut self, snapshot_count: u64) {
        self.snapshot_count.store(snapshot_count, Ordering::Relaxed);
        self.cluster.spawn(0);
    }

    async fn channel(&self) -> Channel {
        let endpoint = format!("http://{}", self.cluster.endpoints()[0]);
        let endpoint = Endpoint::from_shared(endpoint).unwrap();
        eventually("a connection", || async { endpoint.connect().await.ok() }).await
    }

    /// Writes more than a log segment without leaving anything in the state.
    async fn fill_a_segment(&self) {
        let channel = self.channel().await;
        let mut tasks = JoinSet::new();
        for _ in 0..CONCURRENCY {
            let mut sessions = SessionClient::new(channel.clone());
            tasks.spawn(async move {
                for _ in 0..BULK.div_ceil(CONCURRENCY) {
                    let value = "m".repeat(METADATA_BYTES);
                    let request = OpenSessionRequest {
                        ttl_ms: 600_000,
                        metadata: [("m".to_owned(), value)].into(),
                        ..OpenSessionRequest::default()
                    };
                    let opened = sessions.open(request).await.unwrap().into_inner();
                    let request = CloseSessionRequest {
                        session_id: opened.session_id,
                        attachment: 0,
                    };
                    sessions.close(request).await.unwrap();
                }
            });
        }
        while let Some(done) = tasks.join_next().await {
            done.unwrap();
        }
    }

    /// Opens `count` sessions that outlive the test, each holding a lock.
    async fn hold(&self, count: usize) {
        let channel = self.channel().await;
        for _ in 0..count {
            let number = self.held.fetch_add(1, Ordering::Relaxed);
            let request = OpenSessionRequest {
                ttl_ms: 12 * 60 * 60 * 1_000,
                ..OpenSessionRequest::default()
            };
            let opened = SessionClient::new(channel.clone()).open(request).await;
            let request = AcquireRequest {
                name: format!("held/{number}"),
                session_id: opened.unwrap().into_inner().session_id,
                ..AcquireRequest::default()
            };
            let acquired = LockClient::new(channel.clone()).acquire(request).await;
            acquired.unwrap();
        }
    }

    /// Returns the current sessions and locks, or `None` if the server is unavailable.
    async fn acknowledged(&self) -> Option<Acknowledged> {
        let client = self.cluster.client();
        let sessions = client.sessions().await.ok()?;
        let locks = client.locks().await.ok()?;
        let held = locks.into_iter().filter_map(|lock| {
            let token = lock.holder?.token;
            Some((lock.name, token))
        });
        let sessions = sessions.into_iter().map(|session| session.session_id);
        Some((sessions.collect(), held.collect()))
    }

    fn checkpoints(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.cluster.data_dir(0).join("checkpoints"));
        let mut paths: Vec<_> = entries
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| !path.ends_with("unfinished"))
            .collect();
        paths.sort();
        paths
    }

    /// Kills the server once the entire log is attested.
    async fn kill_when_idle(&mut self) {
        eventually("an idle server", || async {
            self.acknowledged().await.map(drop)
        })
        .await;
        // A mark is written 50 ms after the last write.
        sleep(Duration::from_millis(500)).await;
        self.cluster.kill(0);
    }
}

/// Builds a data directory with two segments (earlier ones are deleted) and two checkpoints, the
/// older one in the older segment. Also returns earlier versions of its files.
async fn directory() -> (Server, Files) {
    let mut server = Server::new(50);
    server.cluster.leader().await;
    server.fill_a_segment().await;
    // Twice the number needed for two checkpoints in the second segment.
    server.hold(60).await;
    eventually("a log that is cut", || async {
        let first = server
            .cluster
            .data_dir(0)
            .join("log/log-00000000000000000001");
        server.hold(1).await;
        (!first.exists()).then_some(())
    })
    .await;
    server.restart(NEVER).await;
    let mut earlier = Files::below(&server.cluster.data_dir(0));
    server.fill_a_segment().await;
    server.hold(2).await;
    assert_eq!(server.cluster.stop(0).await, 0);
    earlier.add_new(Files::below(&server.cluster.data_dir(0)));
    let before = server.checkpoints();
    server.start(100);
    eventually("a newer checkpoint", || async {
        server.hold(1).await;
        (server.checkpoints().last() != before.last()).then_some(())
    })
    .await;
    server.restart(NEVER).await;
    server.hold(3).await;
    (server, earlier)
}

/// The files under a directory, by relative path. Trailing zeros are not stored.
#[derive(Clone)]
struct Files(BTreeMap<PathBuf, (Vec<u8>, u64)>);

impl Files {
    fn below(directory: &Path) -> Self {
        let mut files = BTreeMap::new();
        let mut directories = vec![directory.to_owned()];
        while let Some(path) = directories.pop() {
            for entry in fs::read_dir(path).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    directories.push(path);
                    continue;
                }
                let mut bytes = fs::read(&path).unwrap();
                let length = bytes.len() as u64;
                let used = bytes.iter().rposition(|byte| *byte != 0);
                bytes.truncate(used.map_or(0, |last| last + 1));
                let name = path.strip_prefix(directory).unwrap().to_owned();
                files.insert(name, (bytes, length));
            }
        }
        Self(files)
    }

    /// Adds the files that are not present yet.
    fn add_new(&mut self, others: Self) {
        for (name, file) in others.0 {
            self.0.entry(name).or_insert(file);
        }
    }

    /// Checkpoint files are written once, so the other checkpoint provides their "older copy".
    fn add_other_checkpoints(&mut self, whole: &Self) {
        let inside = |name: &Path| name.iter().skip(2).collect::<PathBuf>();
        for name in whole
            .0
            .keys()
            .filter(|name| name.starts_with("checkpoints"))
        {
            let other = whole.0.iter().find(|(other, _)| {
                *other != name && inside(other) == inside(name) && !is_segment(other)
            });
            self.0
                .extend(other.map(|(_, file)| (name.clone(), file.clone())));
        }
    }

    /// Resets `directory` to these files.
    fn restore(&self, directory: &Path) {
        fs::remove_dir_all(directory).ok();
        for (name, (bytes, length)) in &self.0 {
            let path = directory.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            write(&path, bytes, *length);
        }
    }
}

fn write(path: &Path, bytes: &[u8], length: u64) {
    fs::write(path, bytes).unwrap();
    let file = fs::File::options().write(true).open(path).unwrap();
    file.set_len(length).unwrap();
}

/// A way to corrupt a file.
#[derive(Clone, Debug)]
enum Corruption {
    Flipped(u64),
    Cut(u64),
    Zeroed,
    Empty,
    Missing,
    Older(Vec<u8>, u64),
}

impl Corruption {
    fn kind(&self) -> &'static str {
        match self {
            Self::Flipped(_) => "a bit flipped",
            Self::Cut(_) => "cut",
            Self::Zeroed => "zeroed",
            Self::Empty => "empty",
            Self::Missing => "missing",
            Self::Older(..) => "an older copy",
        }
    }

    /// Returns all corruptions to try on a file.
    fn all(bytes: &[u8], length: u64, older: Option<&(Vec<u8>, u64)>) -> Vec<Self> {
        let used = bytes.len() as u64;
        let mut flips: BTreeSet<u64> = (0..16).map(|n| used * n / 16).collect();
        // The last record, and the zeros after it.
        flips.extend([60, used.saturating_sub(1), used + 100]);
        let mut cuts: BTreeSet<u64> = (1..8).map(|n| used * n / 8).collect();
        cuts.extend([used.saturating_sub(1), used, length.saturating_sub(1)]);
        // A size at which a log file is extended.
        cuts.insert(used / 2 / STEP_BYTES * STEP_BYTES);
        let flips = flips.into_iter().filter(|at| *at < length);
        let cuts = cuts.into_iter().filter(|at| (1..length).contains(at));
        let mut all: Vec<_> = flips
            .map(Self::Flipped)
            .chain(cuts.map(Self::Cut))
            .collect();
        all.push(Self::Missing);
        if length > 0 {
            all.extend([Self::Zeroed, Self::Empty]);
        }
        if let Some((older, length)) = older
            && older != bytes
        {
            all.push(Self::Older(older.clone(), *length));
        }
        all
    }

    fn apply(&self, path: &Path) {
        let length = fs::metadata(path).unwrap().len();
        let change = |to: &dyn Fn(&mut Vec<u8>)| {
            let mut bytes = fs::read(path).unwrap();
            to(&mut bytes);
            fs::write(path, bytes).unwrap();
        };
        match self {
            Self::Flipped(at) => change(&|bytes| bytes[*at as usize] ^= 1 << (at % 8)),
            Self::Cut(at) => change(&|bytes| bytes.truncate(*at as usize)),
            Self::Zeroed => write(path, &[], length),
            Self::Empty => write(path, &[], 0),
            Self::Missing if path.is_dir() => fs::remove_dir_all(path).unwrap(),
            Self::Missing => fs::remove_file(path).unwrap(),
            Self::Older(bytes, length) => write(path, bytes, *length),
        }
    }
}

/// The outcome of starting the server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// The server has all acknowledged data; the corruption had no effect.
    Unharmed,
    /// The server has all acknowledged data, but had to skip something corrupt.
    Survived,
    /// The server exited with an actionable message.
    Rejected,
    /// The server runs, but lost acknowledged data.
    Lost,
}

impl Outcome {
    fn shown(&self) -> &'static str {
        match self {
            Self::Unharmed => "unharmed",
            Self::Survived => "survived",
            Self::Rejected => "refused",
            Self::Lost => "LOST",
        }
    }
}

impl Server {
    /// Starts the server on the current files and classifies the result.
    async fn outcome(&mut self, expected: &Acknowledged) -> Outcome {
        let path = self.cluster.data_dir(0);
        let checked = self
            .cluster
            .run(["check-data", path.to_str().unwrap()])
            .await;
        let log = self.cluster.log_file(0);
        fs::remove_file(&log).unwrap();
        self.start(NEVER);
        let serves = async {
            loop {
                if !self.cluster.is_running(0) {
                    return None;
                }
                // Probe first, because the client would keep retrying to connect.
                if TcpStream::connect(&self.cluster.endpoints()[0]).is_ok()
                    && let Some(found) = self.acknowledged().await
                {
                    return Some(found);
                }
                sleep(Duration::from_millis(10)).await;
            }
        };
        let serves = timeout(TIMEOUT, serves).await;
        match serves.expect("it serves or ends") {
            Some(found) => {
                self.cluster.kill(0);
                match checked.code {
                    _ if found != *expected => Outcome::Lost,
                    0 => Outcome::Unharmed,
                    2 => Outcome::Survived,
                    _ => panic!("serves, but {checked:?}"),
                }
            }
            None => {
                let code = self.cluster.ended(0).await;
                let logged = self.cluster.log(0);
                let last = logged.lines().last().unwrap_or_default();
                assert!(last.starts_with("conclave: "), "{code}: {last}");
                assert!(last.contains("restore"), "{last}");
                assert_eq!((code, checked.code), (1, 1), "{last}; {checked:?}");
                Outcome::Rejected
            }
        }
    }
}

/// Returns a file's label in the table. Files of different checkpoints share a label.
fn class(name: &Path) -> String {
    let text = name.to_str().unwrap();
    match name.strip_prefix("checkpoints") {
        Ok(below) => {
            let inside = below.iter().skip(1).collect::<PathBuf>();
            match (below == Path::new(""), inside == Path::new("")) {
                (true, _) => text.to_owned(),
                (_, true) => "a checkpoint".to_owned(),
                _ => format!("a checkpoint's `{}`", inside.display()),
            }
        }
        Err(_) => text.to_owned(),
    }
}

/// Returns the test cases: a path within the data directory, and how to corrupt it.
fn cases(whole: &Files, earlier: &Files) -> Vec<(PathBuf, Corruption)> {
    let is_all = std::env::var_os(ALL).is_some();
    let mut cases = Vec::new();
    let mut directories = BTreeSet::new();
    for (place, (name, (bytes, length))) in whole.0.iter().enumerate() {
        let below: Vec<_> = name.ancestors().skip(1).collect();
        // Skip the data directory itself and directories inside a checkpoint.
        let parents = below.iter().rev().skip(1).take(2);
        directories.extend(parents.map(|path| path.to_path_buf()));
        let mut kinds = BTreeMap::<_, Vec<_>>::new();
        for damage in Corruption::all(bytes, *length, earlier.0.get(name)) {
            kinds.entry(damage.kind()).or_default().push(damage);
        }
        for (number, (_, damages)) in kinds.into_iter().enumerate() {
            let count = damages.len();
            let is_of_log = name.starts_with("log");
            let chosen = damages.into_iter().enumerate().filter(|(case, _)| {
                is_all || (*case == count / 2 && (is_of_log || (place + number) % 3 == 0))
            });
            cases.extend(chosen.map(|(_, damage)| (name.clone(), damage)));
        }
    }
    cases.extend(
        directories
            .into_iter()
            .map(|name| (name, Corruption::Missing)),
    );
    cases
}

#[tokio::test]
#[expect(clippy::print_stderr, reason = "the table is what it is for")]
#[ignore = ".ci/run disks"]
async fn file_corruption_never_silently_loses_acknowledged_data() {
    let (mut server, mut earlier) = directory().await;
    let expected = server.acknowledged().await.unwrap();
    server.kill_when_idle().await;
    let path = server.cluster.data_dir(0);
    let whole = Files::below(&path);
    let segments: Vec<_> = whole.0.keys().filter(|name| is_segment(name)).collect();
    let [_, newest] = segments[..] else {
        panic!("not two segments: {segments:?}");
    };
    earlier.add_other_checkpoints(&whole);
    assert_eq!(server.outcome(&expected).await, Outcome::Unharmed);

    let mut table = BTreeMap::<_, BTreeSet<_>>::new();
    let mut lost = Vec::new();
    let cases = cases(&whole, &earlier);
    for (name, damage) in &cases {
        whole.restore(&path);
        damage.apply(&path.join(name));
        let outcome = server.outcome(&expected).await;
        let shown = match name {
            name if name == newest => "the newest segment".to_owned(),
            name if is_segment(name) => "an older segment".to_owned(),
            name => class(name),
        };
        // These are indistinguishable from a shorter log, or one that a crash kept from growing.
        let is_known = name == newest
            && match damage {
                Corruption::Older(..) => true,
                Corruption::Cut(at) => at % STEP_BYTES < BATCH_BYTES_MAX,
                _ => false,
            };
        if outcome == Outcome::Lost && !is_known {
            lost.push((name, damage.clone()));
        }
        let row = table.entry((shown, damage.kind())).or_default();
        row.insert(outcome);
    }
    eprintln!("{} cases", cases.len());
    for ((file, kind), outcomes) in table {
        let outcomes: Vec<_> = outcomes.iter().map(Outcome::shown).collect();
        eprintln!("| {file} | {kind} | {} |", outcomes.join(", "));
    }
    assert!(lost.is_empty(), "of {} cases: {lost:#?}", cases.len());
}

fn is_segment(name: &Path) -> bool {
    name.to_string_lossy().starts_with("log/log-")
}
