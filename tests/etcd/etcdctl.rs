//! Runs the same `etcdctl` commands against etcd and Conclave, and compares the output.

use std::{
    fs::{self, File},
    io::Write as _,
    path::Path,
    process::Command,
    time::Duration,
};

use conclave_harness::{Cluster, Directory, Process};
use conclave_testkit::Etcd;
use rustix::{
    fs::{CWD, Mode, mkfifoat},
    process::Signal,
};
use tokio::time::sleep;

use crate::reference::{installed, serving};

/// A script line. In arguments, `$1` is the first lease ID printed, and `$urls` is the endpoint
/// list with schemes, which some commands dial verbatim.
#[derive(Clone, Copy)]
pub enum Line {
    /// A command that exits on its own, and its stdin.
    Run(&'static str, &'static str),
    /// A long-running command, which is killed after printing this many lines.
    Until(&'static str, &'static str, usize),
    /// A command that runs until the script ends. The script waits for its first line.
    Begin(&'static str),
}

use Line::{Begin, Run, Until};

impl Line {
    pub fn command(&self) -> &'static str {
        let (Run(command, _) | Until(command, ..) | Begin(command)) = self;
        command
    }
}

/// Environment variables for a process.
pub type Variables = Vec<(&'static str, String)>;

pub const SCRIPTS: &[(&str, &[Line])] = &[
    (
        "put, get, del",
        &[
            Run("put a 1", ""),
            Run("put a 2 --prev-kv", ""),
            Run("put ab 3", ""),
            Run("put b", "from stdin"),
            Run("get a", ""),
            Run("get a -w json", ""),
            Run("get a -w fields", ""),
            Run("get a --hex", ""),
            Run("get a --rev=2", ""),
            Run("get a b", ""),
            Run("get a --prefix", ""),
            Run("get a --prefix --print-value-only", ""),
            Run("get a --from-key --limit=2 -w json", ""),
            Run("get a --from-key --keys-only", ""),
            Run("get a --from-key --keys-only -w json", ""),
            Run("get a --prefix --count-only -w json", ""),
            Run("get a --from-key --order=DESCEND --sort-by=MODIFY", ""),
            Run("get a --from-key --order=ASCEND --sort-by=VALUE", ""),
            Run("get a --consistency=s", ""),
            Run("get nothing", ""),
            Run("get a --rev=1000", ""),
            Run("put a --ignore-value", ""),
            Run("put nothing --ignore-value", ""),
            Run("put a x --lease=1234", ""),
            Run("del nothing", ""),
            Run("del a --prev-kv", ""),
            Run("del a --from-key", ""),
            Run("put c 1", ""),
            Run("put d 1", ""),
            Run("del c --range z", ""),
            Run("del c z", ""),
            Run("compaction 4", ""),
            Run("compaction 4", ""),
            Run("compaction 1000", ""),
            Run("compaction 5 --physical", ""),
            Run("get a --rev=3", ""),
            Run("get a --rev=5", ""),
        ],
    ),
    (
        "txn",
        &[
            Run("put key1 0", ""),
            Run(
                "txn -i",
                "mod(\"key1\") > \"0\"\n\nput key1 \"overwrote\"\nget key1\n\nput key2 \"made\"\n\n",
            ),
            Run(
                "txn",
                "value(\"key1\") = \"nothing\"\n\nget key1\n\nput key1 again\nput key2 also\nget key1 --prefix\n\n",
            ),
            Run(
                "txn",
                "create(\"key9\") = \"0\"\nver(\"key1\") > \"1\"\nlease(\"key1\") = \"0\"\n\ndel key1 --prev-kv\nget key2\n\n\n",
            ),
            Run(
                "txn -w json",
                "create(\"key9\") = \"0\"\n\nput key9 x\n\n\n",
            ),
            Run(
                "txn",
                "create(\"key9\") = \"0\"\n\nput twice 1\nput twice 2\n\n\n",
            ),
        ],
    ),
    (
        "watch",
        &[
            Run("put w 1", ""),
            Run("put w 2", ""),
            Run("put w/x 3", ""),
            Run("del w", ""),
            Until("watch w --rev=2", "", 6),
            Until("watch w --rev=2 --prefix --prev-kv", "", 14),
            Until("watch w x --rev=2 -w json", "", 1),
            Until(
                "watch w --rev=3 -- sh -c 'echo $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE $ETCD_WATCH_REVISION'",
                "",
                6,
            ),
            Until("watch -i", "watch w --rev=2\n", 6),
            Run("compaction 4", ""),
            Run("watch w --rev=2", ""),
        ],
    ),
    (
        "lease",
        &[
            Run("lease grant 600", ""),
            Run("lease list", ""),
            Run("lease timetolive $1", ""),
            Run("put l/1 x --lease=$1", ""),
            Run("get l/1 -w json", ""),
            // Only one key, because etcd lists several in arbitrary order.
            Run("lease timetolive $1 --keys", ""),
            Run("put l/2 x --lease=$1", ""),
            Run("lease keep-alive --once $1", ""),
            Until("lease keep-alive $1", "", 1),
            Run("lease revoke $1", ""),
            Run("get l/ --prefix", ""),
            Run("lease timetolive $1", ""),
            Run("lease keep-alive --once $1", ""),
            Run("lease revoke $1", ""),
            Run("lease list", ""),
            Run("lease grant 1", ""),
            Run("lease grant 10000000000", ""),
        ],
    ),
    (
        "lock",
        &[
            Run("lock door -- echo held", ""),
            Run(
                "lock door -- sh -c 'echo $ETCD_LOCK_KEY $ETCD_LOCK_REV'",
                "",
            ),
            Run("lock door --ttl=20 -- sh -c 'exit 3'", ""),
            Begin("lock door"),
            Run("get door --prefix --keys-only", ""),
            Run("--command-timeout=1s lock door/inner -- echo another", ""),
        ],
    ),
    (
        "elect",
        &[
            Begin("elect chair first"),
            Run("get chair --prefix", ""),
            Until("elect -l chair", "", 2),
        ],
    ),
    (
        "users and roles",
        &[
            Run("auth enable", ""),
            Run("auth disable", ""),
            Run("user add root:pw", ""),
            Run("user add alice --interactive=false", "secret"),
            Run("user add alice:x", ""),
            Run("user add bob --no-password", ""),
            Run("user list", ""),
            Run("user list -w json", ""),
            Run("role add r1", ""),
            Run("role add r1", ""),
            Run("role add r2", ""),
            Run("role grant-permission r1 readwrite --prefix /app/", ""),
            Run("role grant-permission r1 read k1", ""),
            Run("role grant-permission r1 read /app0 /b", ""),
            Run("role grant-permission r1 write zz --from-key", ""),
            Run("role grant-permission none read a", ""),
            Run("role grant-permission r1 own a", ""),
            Run("role get r1", ""),
            Run("role get r1 -w json", ""),
            Run("role get r1 -w fields", ""),
            Run("role get none", ""),
            Run("role list", ""),
            Run("user grant-role alice r1", ""),
            Run("user grant-role alice r1", ""),
            Run("user grant-role alice none", ""),
            Run("user grant-role none r1", ""),
            Run("user get alice", ""),
            Run("user get alice --detail", ""),
            Run("user get alice -w json", ""),
            Run("user get none", ""),
            Run("role revoke-permission r1 k2", ""),
            Run("role revoke-permission none k1", ""),
            Run("user revoke-role alice r2", ""),
            Run("auth enable", ""),
        ],
    ),
    (
        "permissions",
        &[
            Run("user add root:pw", ""),
            Run("user add alice:secret", ""),
            Run("user add bob:b", ""),
            Run("role add r1", ""),
            Run("role grant-permission r1 readwrite --prefix /app/", ""),
            Run("role grant-permission r1 read /app0 /b", ""),
            Run("role grant-permission r1 read k1", ""),
            Run("role grant-permission r1 write zz --from-key", ""),
            Run("user grant-role alice r1", ""),
            Run("put other 1", ""),
            Run("auth enable", ""),
            Run("get /app/", ""),
            Run("put /app/1 x", ""),
            Run("get /app/ --user alice:wrong", ""),
            Run("get /app/ --user none:secret", ""),
            Run("put /app/1 x --user alice:secret", ""),
            Run("put /app/1 y --prev-kv --user alice:secret", ""),
            Run("get /app/1 --user alice:secret", ""),
            Run("get /app/ /b --user alice:secret", ""),
            Run("get /app/ /c --user alice:secret", ""),
            Run("get / --prefix --user alice:secret", ""),
            Run("get k1 --user alice:secret", ""),
            Run("put k1 1 --user alice:secret", ""),
            Run("put zz1 1 --user alice:secret", ""),
            Run("put zz1 1 --prev-kv --user alice:secret", ""),
            Run("get zz1 --user alice:secret", ""),
            Run("del zz1 --user alice:secret", ""),
            Run("del zz1 --prev-kv --user alice:secret", ""),
            Run("del / --prefix --user alice:secret", ""),
            Run(
                "txn --user alice:secret",
                "mod(\"/app/1\") > \"0\"\n\nget /app/1\n\nget k1\n\n",
            ),
            Run(
                "txn --user alice:secret",
                "mod(\"/app/1\") > \"0\"\n\nget /app/1\n\nget other\n\n",
            ),
            Run(
                "txn --user alice:secret",
                "mod(\"other\") > \"0\"\n\nget /app/1\n\n\n",
            ),
            Run("get other --user bob:b", ""),
            Run("get other --user root:pw", ""),
            Run("user get alice --user alice:secret", ""),
            Run("user get bob --user alice:secret", ""),
            Run("role get r1 --user alice:secret", ""),
            Run("role get r1 --user bob:b", ""),
            Run("user list --user alice:secret", ""),
            Run("role add r2 --user alice:secret", ""),
            Run("user revoke-role root root --user root:pw", ""),
            Run("user delete root --user root:pw", ""),
            Run("role delete root --user root:pw", ""),
            Run("lease grant 100 --user alice:secret", ""),
            Run("put /app/2 x --lease=$1 --user alice:secret", ""),
            Run("put other x --lease=$1 --user root:pw", ""),
            Run("put /app/3 x --lease=$1 --user alice:secret", ""),
            Run("lease revoke $1 --user alice:secret", ""),
            Run("lease revoke $1 --user root:pw", ""),
            Run(
                "user passwd alice --interactive=false --user root:pw",
                "new",
            ),
            Run("get /app/1 --user alice:secret", ""),
            Run("get /app/1 --user alice:new", ""),
            Run(
                "role revoke-permission r1 --prefix /app/ --user root:pw",
                "",
            ),
            Run("get /app/1 --user alice:new", ""),
            Run("role delete r1 --user root:pw", ""),
            Run("get k1 --user alice:new", ""),
            Run("user get alice --user root:pw", ""),
            Run("user delete alice --user root:pw", ""),
            Run("get k1 --user alice:new", ""),
            Run("auth disable --user bob:b", ""),
            Run("auth disable --user root:pw", ""),
            Run("get /app/1", ""),
        ],
    ),
    (
        "cluster and maintenance",
        &[
            Run("member list", ""),
            Run("member list -w json", ""),
            Run("put x 1", ""),
            Run("endpoint health", ""),
            Run("endpoint health --cluster", ""),
            Run("endpoint status", ""),
            Run("endpoint status -w json", ""),
            Run("endpoint hashkv", ""),
            Run("endpoint hashkv --cluster -w json", ""),
            Run("endpoint status --endpoints $urls", ""),
            Run("endpoint hashkv --endpoints $urls", ""),
            Run("defrag --endpoints $urls", ""),
            Run("move-leader 1234 --endpoints $urls", ""),
            Run("alarm list", ""),
            Run("alarm disarm", ""),
            Run("defrag", ""),
            Run("member remove 1234", ""),
            Run("move-leader 1234", ""),
            Run("auth disable", ""),
        ],
    ),
];

/// Runs scripts against one cluster, and holds their state.
pub struct Shell {
    endpoints: Vec<String>,
    /// Extra environment variables, for credentials.
    variables: Variables,
    directory: Directory,
    leases: Vec<String>,
    background: Vec<Process>,
}

impl Shell {
    fn new(name: &str, endpoints: &[String]) -> Self {
        Self::with(name, endpoints, Variables::default())
    }

    pub fn with(name: &str, endpoints: &[String], variables: Variables) -> Self {
        Self {
            endpoints: endpoints.to_vec(),
            variables,
            directory: Directory::new(name),
            leases: Vec::new(),
            background: Vec::new(),
        }
    }

    fn command(&self, line: &str, stdin: File) -> Command {
        let mut command = Command::new("etcdctl");
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ETCDCTL") {
                command.env_remove(name);
            }
        }
        let urls: Vec<_> = self
            .endpoints
            .iter()
            .map(|it| {
                if it.contains("://") {
                    it.clone()
                } else {
                    format!("http://{it}")
                }
            })
            .collect();
        let mut line = line.replace("$urls", &urls.join(","));
        for (at, lease) in self.leases.iter().enumerate().rev() {
            line = line.replace(&format!("${}", at + 1), lease);
        }
        command
            .env("ETCDCTL_API", "3")
            .envs(self.variables.iter().cloned())
            .args(["--endpoints", &self.endpoints.join(",")])
            .args(words(&line))
            .stdin(stdin);
        command
    }

    pub fn start(&self, line: &str, stdin: &str) -> Process {
        let input = self.directory.path().join("stdin");
        fs::write(&input, stdin).unwrap();
        let input = File::open(input).unwrap();
        Process::start(self.directory.path(), &mut self.command(line, input))
    }

    /// Like `start`, but stdin never reaches EOF: the command holds both ends of the pipe.
    fn start_endless(&self, line: &str, stdin: &str) -> Process {
        let path = self.directory.path().join("pipe");
        mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR).unwrap();
        let mut pipe = File::options().read(true).write(true).open(&path).unwrap();
        fs::remove_file(path).unwrap();
        pipe.write_all(stdin.as_bytes()).unwrap();
        Process::start(self.directory.path(), &mut self.command(line, pipe))
    }

    /// Runs a line and returns its normalized output.
    async fn run(&mut self, line: &Line) -> String {
        let (code, stdout, stderr) = match line {
            Run(line, stdin) => {
                let ended = self.start(line, stdin).ended().await;
                (ended.code, ended.stdout, ended.stderr)
            }
            Until(line, stdin, count) => {
                let process = self.start_endless(line, stdin);
                printed(&process, *count).await;
                process.signal(Signal::KILL);
                let ended = process.ended().await;
                let lines: Vec<_> = ended.stdout.lines().take(*count).collect();
                (0, lines.join("\n"), String::new())
            }
            Begin(line) => {
                let process = self.start_endless(line, "");
                printed(&process, 1).await;
                let stdout = process.stdout();
                self.background.push(process);
                (0, stdout.lines().take(1).collect(), String::new())
            }
        };
        self.note_leases(&stdout);
        let errors = stderr.lines().filter(|line| line.starts_with("Error: "));
        let errors: Vec<_> = errors.collect();
        let reported = format!("{code}\n{stdout}\n{}", errors.join("\n"));
        let command = line.command();
        // For sizes, indexes, hashes and the version, compare only their presence.
        let figures = ["endpoint status", "endpoint hashkv"];
        let figures = figures.iter().any(|start| command.starts_with(start));
        let shown = comparable(&reported, figures);
        // Members are listed in order of their IDs, which are arbitrary.
        if ["member list", "endpoint "]
            .iter()
            .any(|start| command.starts_with(start))
        {
            let mut parts: Vec<_> = shown.split([',', '\n']).map(str::trim).collect();
            parts.sort_unstable();
            return parts.join("\n");
        }
        shown
    }

    fn note_leases(&mut self, stdout: &str) {
        for line in stdout.lines() {
            if let Some(granted) = line.strip_prefix("lease ")
                && let Some((id, _)) = granted.split_once(" granted")
            {
                self.leases.push(id.to_owned());
            }
        }
    }
}

/// Waits for `lines` lines of output. A timeout is no error: the partial output is compared.
async fn printed(process: &Process, lines: usize) {
    const TRIES: u32 = 500;
    for _ in 0..TRIES {
        if process.stdout().lines().count() >= lines {
            return;
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Splits a line like a shell, honoring single quotes.
fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (at, part) in line.split('\'').enumerate() {
        if at % 2 == 1 {
            words.push(part.to_owned());
        } else {
            words.extend(part.split_whitespace().map(str::to_owned));
        }
    }
    words
}

/// Masks IDs, times and addresses, which differ between servers.
fn comparable(text: &str, figures: bool) -> String {
    let mut shown = String::new();
    let mut rest = text;
    while !rest.is_empty() {
        let part = |c: char| c.is_alphanumeric() || c == '.';
        let word: String = rest.chars().take_while(|c| part(*c)).collect();
        if word.is_empty() {
            let other: String = rest.chars().take_while(|c| !part(*c)).collect();
            rest = &rest[other.len()..];
            shown += &other;
            continue;
        }
        rest = &rest[word.len()..];
        shown += match word.find(|c: char| c.is_ascii_digit()) {
            Some(_) if figures => "#",
            None if figures && ["B", "kB", "MB"].contains(&word.as_str()) => "B",
            _ => comparable_word(&word, &shown),
        };
    }
    shown
}

fn comparable_word<'a>(word: &'a str, before: &str) -> &'a str {
    const LONGEST_NUMBER: usize = 9;
    const SHORTEST_ID: usize = 12;
    let digits = word.chars().all(|c| c.is_ascii_digit());
    let hex = word.chars().all(|c| c.is_ascii_hexdigit());
    let number = word.trim_end_matches(|c: char| c.is_alphabetic());
    let unit = &word[number.len()..];
    let is_port_or_time = digits && (word.len() > LONGEST_NUMBER || before.ends_with("127.0.0.1:"));
    let is_id = hex && word.len() >= SHORTEST_ID;
    let is_term = ["\"raft_term\":", "\"RaftTerm\" : "]
        .iter()
        .any(|name| before.ends_with(name));
    if is_port_or_time || is_id || is_term {
        "#"
    } else if ["s", "ms", "µs", "m"].contains(&unit) && number.parse::<f64>().is_ok() {
        "TIME"
    } else {
        word
    }
}

/// Runs a script on both clusters and returns the lines whose output differs.
async fn differences(
    (name, script): &(&str, &[Line]),
    theirs: &[String],
    ours: &[String],
) -> Vec<String> {
    for endpoint in theirs.iter().chain(ours) {
        serving(endpoint).await;
    }
    let (mut theirs, mut ours) = (
        Shell::new("etcdctl-theirs", theirs),
        Shell::new("etcdctl-ours", ours),
    );
    compare(name, script, &mut theirs, &mut ours).await
}

/// Like `differences`, for servers that are already available.
pub async fn compare(
    name: &str,
    script: &[Line],
    theirs: &mut Shell,
    ours: &mut Shell,
) -> Vec<String> {
    let mut differences = Vec::new();
    for line in script {
        let (theirs, ours) = tokio::join!(theirs.run(line), ours.run(line));
        let command = line.command();
        if theirs != ours {
            differences.push(format!(
                "{name}: etcdctl {command}\n--- the reference\n{theirs}\n--- the other\n{ours}\n"
            ));
        }
    }
    differences
}

async fn scripts(size: usize) {
    if !installed() {
        return;
    }
    let mut found = Vec::new();
    for script in SCRIPTS {
        let reference = Etcd::start("etcdctl-reference", size);
        // Unlike `start`, this gives a lone server the same kind of peer URL as etcd has here.
        let cluster = Cluster::start_in(Directory::new("etcdctl"), size, Box::new(|_, _| ()));
        let ours = cluster.endpoints();
        found.extend(differences(script, reference.endpoints(), &ours).await);
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// Tests the harness itself.
#[tokio::test]
#[ignore = ".ci/run etcd_controls"]
async fn etcdctl_sees_no_difference_between_two_etcd_servers() {
    if !installed() {
        return;
    }
    for script in SCRIPTS {
        let one = Etcd::start("etcdctl-one", 1);
        let other = Etcd::start("etcdctl-other", 1);
        let found = differences(script, one.endpoints(), other.endpoints()).await;
        assert!(found.is_empty(), "{}", found.join("\n"));
    }
    // The harness detects a server with a different history.
    let one = Etcd::start("etcdctl-one", 1);
    let other = Etcd::start("etcdctl-other", 1);
    let past: (&str, &[Line]) = ("past", &[Run("put a 1", "")]);
    let [one, other] = [one.endpoints(), other.endpoints()];
    let mut shell = Shell::new("etcdctl-past", other);
    serving(&other[0]).await;
    shell.run(&past.1[0]).await;
    let found = differences(&SCRIPTS[0], one, other).await;
    assert!(found.len() > 1, "{found:?}");
}

#[tokio::test]
#[ignore = ".ci/run etcd"]
async fn etcdctl_sees_no_difference_between_etcd_and_one_conclave_server() {
    scripts(1).await;
}

#[tokio::test]
#[ignore = ".ci/run etcd"]
async fn etcdctl_sees_no_difference_between_etcd_and_three_conclave_servers() {
    scripts(3).await;
}

/// These commands have server-specific output, so their effects are checked instead.
#[tokio::test]
async fn etcdctl_saves_a_snapshot_and_moves_the_leader() {
    if !installed() {
        return;
    }
    let cluster = Cluster::start("etcdctl-moves", 3);
    let leader = cluster.leader().await;
    let shell = Shell::new("etcdctl-moves", &cluster.endpoints());
    let saved = shell.directory.path().join("saved");
    let one = Shell::new("etcdctl-one", &cluster.endpoints()[..1]);
    let line = format!("snapshot save {}", saved.display());
    let ended = one.start(&line, "").ended().await;
    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(size(&saved) > 0, "an empty snapshot");

    let listed = shell.start("member list", "").ended().await.stdout;
    let follower = format!("n{}", (leader + 1) % 3);
    let member = listed
        .lines()
        .find(|line| line.contains(&follower))
        .unwrap();
    let id = member.split(',').next().unwrap();
    let ended = shell.start(&format!("move-leader {id}"), "").ended().await;
    assert_eq!(ended.code, 0, "{ended:?}");
    assert_eq!(cluster.leader().await, (leader + 1) % 3);
}

fn size(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |data| data.len())
}
