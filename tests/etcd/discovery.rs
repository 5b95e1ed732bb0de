//! Bootstraps real servers with `--discovery-token`, from Conclave and from etcd.

use std::{fs, path::Path, process::Command};

use conclave_client::{Client, Get, KeyRange, Put};
use conclave_harness::{
    Cluster, Directory, Process,
    certificates::{certs, secure, with_tls},
    conclave,
};
use conclave_testkit::{Etcd, eventually, free_ports, lacks, ready};
use rustix::process::Signal;

const PREFIX: &str = "/_etcd/registry/t/";
const MACHINES: usize = 6;

/// The token `t` on a discovery cluster, and the machines n0, n1, ... that use it.
struct Token {
    registry: Client,
    endpoint: String,
    directory: Directory,
    clients: Vec<u16>,
    peers: Vec<u16>,
}

impl Token {
    fn at(endpoint: &str) -> Self {
        Self {
            registry: Client::builder([endpoint]).connect().unwrap(),
            endpoint: endpoint.to_owned(),
            directory: Directory::new("discovery"),
            clients: free_ports(MACHINES),
            peers: free_ports(MACHINES),
        }
    }

    /// Returns the revision of the write.
    async fn put(&self, key: &str, value: &str) -> i64 {
        let put = Put::new(format!("{PREFIX}{key}"), value.to_owned());
        let kv = self.registry.kv();
        let put = eventually(key, || async { kv.put(put.clone()).await.ok() });
        put.await.revision
    }

    async fn delete(&self, prefix: &str) {
        let keys = KeyRange::prefix(format!("{PREFIX}{prefix}"));
        self.registry.kv().delete(keys).await.unwrap();
    }

    /// How often each registration was written.
    async fn registrations(&self) -> Vec<i64> {
        let keys = Get::new(KeyRange::prefix(format!("{PREFIX}members/")));
        let found = self.registry.kv().get(keys).await.unwrap();
        found.kvs.iter().map(|it| it.version).collect()
    }

    /// A server without discovery flags.
    fn command(&self, n: usize, flags: &str) -> Command {
        let line = format!(
            "serve --name n{n} --data-dir d{n} --listen-client-urls http://127.0.0.1:{} \
             --listen-peer-urls http://127.0.0.1:{} {flags}",
            self.clients[n], self.peers[n]
        );
        let mut command = conclave();
        command.args(line.split_whitespace());
        command.current_dir(self.directory.path());
        command
    }

    fn start(&self, n: usize, flags: &str) -> Process {
        let mut command = self.command(n, flags);
        command.env("ETCD_DISCOVERY_TOKEN", "t");
        command.env("ETCD_DISCOVERY_ENDPOINTS", &self.endpoint);
        Process::start(self.directory.path(), &mut command)
    }

    async fn start_waiting(&self, n: usize, progress: &str) -> Process {
        let member = self.start(n, "");
        logged(&member, progress).await;
        member
    }

    /// Asserts that a member exits for this reason, and leaves no data directory.
    async fn fails_to_start(&self, n: usize, flags: &str, code: i32, reason: &str) {
        let ended = self.start(n, flags).ended().await;
        assert!(ended.error_message().contains(reason), "{ended:?}");
        assert_eq!(ended.code, code, "{ended:?}");
        assert!(!self.has_data(n), "{flags}");
    }

    fn has_data(&self, n: usize) -> bool {
        self.directory.path().join(format!("d{n}")).exists()
    }

    /// Asserts that exactly these machines form one cluster that serves.
    async fn forms(&self, machines: &[usize]) {
        let names = Vec::from_iter(machines.iter().map(|n| format!("n{n}")));
        let mut ids = Vec::new();
        for n in machines {
            ready(self.clients[*n]).await;
            let client = Client::builder([format!("127.0.0.1:{}", self.clients[*n])]);
            let client = client.connect().unwrap();
            let mut members = eventually("the members to publish their names", || async {
                let members = client.members().list().await.unwrap();
                members
                    .iter()
                    .all(|it| !it.name.is_empty())
                    .then_some(members)
            })
            .await;
            members.sort_by(|a, b| a.name.cmp(&b.name));
            assert_eq!(Vec::from_iter(members.iter().map(|it| &*it.name)), names);
            ids.push(Vec::from_iter(members.iter().map(|it| it.id)));
        }
        assert!(ids.iter().all(|it| *it == ids[0]), "{ids:?}");
    }
}

async fn logged(member: &Process, text: &str) {
    eventually(text, || async {
        member.stderr().contains(text).then_some(())
    })
    .await;
}

/// Runs a scenario with Conclave as the discovery cluster, and then with etcd.
async fn with_both(scenario: impl AsyncFn(Token)) {
    let cluster = Cluster::start("discovery-conclave", 1);
    Box::pin(scenario(Token::at(&cluster.endpoints()[0]))).await;
    if let Some(etcd) = Etcd::single("discovery-etcd") {
        Box::pin(scenario(Token::at(&etcd.endpoints()[0]))).await;
    }
}

#[tokio::test]
async fn six_members_race_for_three_places() {
    with_both(async |token| {
        token.put("_config/size", " 3\r\n").await;
        let all = Vec::from_iter((0..MACHINES).map(|n| token.start(n, "")));
        let (mut winners, mut running) = (Vec::new(), Vec::new());
        for (n, member) in all.into_iter().enumerate() {
            let has_won = eventually("a decision", || async {
                let log = member.stderr();
                let has_won = log.contains("discovered all members");
                (has_won || log.contains("cluster is full")).then_some(has_won)
            });
            if has_won.await {
                winners.push(n);
                running.push(member);
            } else {
                assert_eq!(member.ended().await.code, 1);
                assert!(!token.has_data(n));
            }
        }
        token.forms(&winners).await;
        assert_eq!(token.registrations().await, [1, 1, 1]);
    })
    .await;
}

#[tokio::test]
#[ignore = ".ci/run etcd"]
async fn a_late_member_gets_the_same_list_after_the_keys_have_changed() {
    with_both(async |token| {
        token.put("_config/size", "3").await;
        for (signal, code) in [(Signal::KILL, 137), (Signal::TERM, 0), (Signal::INT, 0)] {
            let member = token.start_waiting(0, "1 of 3 members").await;
            member.signal(signal);
            assert_eq!(member.ended().await.code, code);
            assert!(!token.has_data(0));
        }
        assert_eq!(token.registrations().await, [1]);
        let others = [1, 2].map(|n| token.start(n, ""));
        for member in &others {
            logged(member, "discovered all members").await;
        }
        logged(&others[0], "the first start waits for members").await;
        // Going by these keys, n0 would be a cluster of its own.
        token.delete("members/").await;
        token.put("_config/size", "1").await;
        token.fails_to_start(3, "", 1, "cluster is full").await;
        let late = token.start(0, "");
        token.forms(&[0, 1, 2]).await;

        late.signal(Signal::TERM);
        assert_eq!(late.ended().await.code, 0);
        fs::remove_dir_all(token.directory.path().join("d0")).unwrap();
        let emptied = token.start(0, "").ended().await;
        let reason = emptied.error_message();
        assert!(reason.contains("another data directory"), "{emptied:?}");
    })
    .await;
}

#[tokio::test]
async fn the_wait_survives_an_outage_and_a_compaction_and_a_restart_needs_no_discovery() {
    let mut cluster = Cluster::start("discovery-outage", 1);
    let token = Token::at(&cluster.endpoints()[0]);
    token.put("_config/size", "5").await;
    let first = token.start_waiting(0, "1 of 5 members").await;
    first.signal(Signal::STOP);
    cluster.kill(0);
    let second = token.start(1, "--discovery-request-timeout 100ms");
    logged(&second, "retrying").await;
    cluster.spawn(0);
    logged(&second, "2 of 5 members").await;
    token.put("_config/size", "4").await;
    let revision = token.put("_config/size", "3").await;
    token.registry.kv().compact(revision, true).await.unwrap();
    first.signal(Signal::CONT);
    logged(&first, "2 of 3 members").await;
    // Running members restore their registrations.
    token.delete("members/").await;
    let _third = token.start(2, "");
    token.forms(&[0, 1, 2]).await;

    drop((cluster, second));
    let _second = token.start(1, "--discovery-cacert missing.pem");
    token.forms(&[0, 1, 2]).await;
}

#[tokio::test]
async fn mistakes_are_explained_and_take_no_place() {
    let cluster = Cluster::ready("discovery-mistakes", 1).await;
    let token = Token::at(&cluster.endpoints()[0]);
    token.fails_to_start(0, "", 1, "size key not found").await;
    for size in ["", "three", "0", "8"] {
        token.put("_config/size", size).await;
        token.fails_to_start(0, "", 1, "size key is bad").await;
    }
    token.put("_config/size", "3").await;
    let first = token.start_waiting(0, "1 of 3 members").await;
    let taken = format!(
        "--initial-advertise-peer-urls http://127.0.0.1:{}",
        token.peers[0]
    );
    let busy = format!("--listen-metrics-urls http://{}", token.endpoint);
    let peer_port = format!("--discovery-endpoints 127.0.0.1:{}", cluster.ports(0).1);
    let plain = format!("--discovery-endpoints http://{}", token.endpoint);
    let secure = format!("{plain} --discovery-insecure-transport=false");
    for (flags, code, reason) in [
        ("--name n0", 1, "duplicate name"),
        (&taken, 1, "duplicate peer URL"),
        (&peer_port, 1, "not peer addresses"),
        (&busy, 1, "in use"),
        ("--data-dir /dev/null/data", 1, "Not a directory"),
        ("--discovery-token=", 64, "needs --discovery-token"),
        ("--discovery-endpoints=", 64, "needs --discovery-endpoints"),
        ("--discovery-token https://a.test/t", 64, "not a URL"),
        ("--initial-cluster n1=http://a.test:1", 64, "only one"),
        ("--discovery-srv a.test", 64, "only one"),
        ("--initial-cluster-state existing", 64, "use --join"),
        (&secure, 64, "is plaintext"),
        ("--discovery-cert c.pem", 64, "must both be given"),
        ("--discovery-cacert missing.pem", 64, "missing.pem"),
        ("--discovery-user a", 64, "needs --discovery-password"),
        ("--discovery-password a", 64, "needs --discovery-user"),
        ("--discovery-server-name a", 64, "verified against"),
    ] {
        token.fails_to_start(1, flags, code, reason).await;
    }
    assert_eq!(token.registrations().await, [1]);
    // It would seal the list below.
    drop(first);
    token.put("_config/size", "2").await;
    let of_etcd = format!("n1=http://127.0.0.1:{}", token.peers[1]);
    token.put("members/1", &of_etcd).await;
    token.fails_to_start(1, "", 1, "such as etcd").await;
    token.put("members/1", "nonsense").await;
    token
        .fails_to_start(1, "", 1, "members/1 is \"nonsense\"")
        .await;
}

async fn bootstraps_with_tls_and_a_user(endpoint: &str, files: &Path) {
    let mut token = Token::at(endpoint);
    let [ca, cert, key] = ["ca.pem", "client.pem", "client-key.pem"].map(|it| files.join(it));
    let client = Client::builder([endpoint]).ca_file(&ca);
    token.registry = client.certificate(&cert, &key).connect().unwrap();
    token.put("_config/size", "1").await;
    let users = token.registry.users();
    users.add("root", Some(" p:w")).await.unwrap();
    users.add_role("root").await.ok();
    users.grant("root", "root").await.unwrap();
    users.add("ann", Some("pw")).await.unwrap();
    users.enable().await.unwrap();

    let [ca, cert, key] = [ca, cert, key].map(|it| it.display().to_string());
    let pair = format!("--discovery-cert {cert} --discovery-key {key}");
    let tls = format!("--discovery-cacert {ca} {pair}");
    for (flags, code, reason) in [
        (pair, 69, "TLS handshake failed"),
        (
            format!("{tls} --discovery-user ann:no"),
            64,
            "authentication failed",
        ),
        (format!("{tls} --discovery-user ann:pw"), 1, PREFIX),
    ] {
        token.fails_to_start(0, &flags, code, reason).await;
    }
    let file = format!(
        "discovery-config:
  token: t
  client:
    endpoints: ['{endpoint}']
    dial-timeout: 5000000000
    secure: {{cacert: {ca}, cert: {cert}, key: {key}, insecure-transport: false}}
    auth: {{username: root, password: ' p:w'}}"
    );
    fs::write(token.directory.path().join("etcd.yml"), file).unwrap();
    let mut command = token.command(0, "--config-file etcd.yml");
    let member = Process::start(token.directory.path(), &mut command);
    token.forms(&[0]).await;
    assert!(!member.stderr().contains("ignoring"), "{}", member.stderr());
}

#[tokio::test]
#[ignore = ".ci/run etcd"]
async fn a_configuration_file_sets_tls_and_a_user() {
    let (cluster, files) = secure("discovery-secure", 1).await;
    Box::pin(bootstraps_with_tls_and_a_user(
        &cluster.endpoints()[0],
        &files,
    ))
    .await;
    if !lacks("etcd") {
        let directory = Directory::new("discovery-certs");
        let files = certs(directory.path(), &["--hosts", "127.0.0.1"]).await;
        let etcd = Etcd::start_changed("discovery-tls", 1, |it| with_tls(&it, &files));
        Box::pin(bootstraps_with_tls_and_a_user(&etcd.endpoints()[0], &files)).await;
    }
}
