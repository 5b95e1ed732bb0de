//! Runs the commands in the manual's pages on members, backups, disasters, upgrades and etcd as
//! written. A machine is simulated by a directory and two ports, `systemctl stop` by a signal, and
//! `systemctl start` by a server on the data directory and with the settings file of the shipped unit.
//! `.ci/package-test` runs the same commands under systemd itself, but needs the packages.

mod disasters;
mod upgrades;

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use conclave_client::{Access, Client, Delete, Get, KeyRange, KeyValue, Put, Resource, Txn};
use conclave_harness::{Directory, Process, conclave_at};
use conclave_testkit::{eventually, free_ports, has_program, http_get, lacks};
use rustix::process::Signal;

use crate::reference;

const PAGES: [&str; 5] = [
    include_str!("../../docs/operating/members.md"),
    include_str!("../../docs/operating/backup.md"),
    include_str!("../../docs/operating/disasters.md"),
    include_str!("../../docs/operating/upgrades.md"),
    include_str!("../../docs/reference/etcd.md"),
];
const UNIT: &str = include_str!("../../contrib/systemd/conclave.service");
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
const MEMBERS: &str = "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380";
const LISTEN: &str =
    "--listen-client-urls http://$ADDRESS:2379 --listen-peer-urls http://$ADDRESS:2380";
const SETTINGS: &str = "all$ cat > /etc/default/conclave <<END
CONCLAVE_NAME=$NAME
CONCLAVE_LISTEN_CLIENT_URLS=http://$ADDRESS:2379
CONCLAVE_LISTEN_PEER_URLS=http://$ADDRESS:2380
CONCLAVE_INITIAL_CLUSTER=$MEMBERS
END";
/// Commands of the manual, and what stands for them here.
const SUBSTITUTES: [(&str, &str); 6] = [
    ("enable --now --no-block", "start"),
    ("enable --now", "start"),
    ("disable --now", "stop"),
    (" --allow-downgrades -o Dpkg::Options::=--force-confold", ""),
    ("apt install -y", "install"),
    ("conclave_*.deb", "conclave /usr/bin/conclave"),
];

/// Splits a block into commands, each with its prompt and its here-document.
fn commands(block: &str) -> Vec<String> {
    let mut commands: Vec<String> = Vec::new();
    for line in block.replace("\\\n", "").lines() {
        match commands.last_mut() {
            Some(last) if last.contains("<<END") && !last.ends_with("\nEND") => {
                *last += &format!("\n{line}");
            }
            _ => commands.push(line.to_owned()),
        }
    }
    commands
}

struct Machines {
    servers: BTreeMap<&'static str, Process>,
    clients: Vec<u16>,
    peers: Vec<u16>,
    /// `NAME:PASSWORD`, once authentication is enabled.
    user: &'static str,
    directory: Directory,
}

impl Machines {
    fn new() -> Option<Self> {
        (!lacks("curl")).then(|| Self {
            servers: BTreeMap::new(),
            clients: free_ports(NAMES.len()),
            peers: free_ports(NAMES.len()),
            user: "",
            directory: Directory::new("runbook"),
        })
    }

    /// Starts three members and writes one key.
    async fn three() -> Option<Self> {
        Some(Self::new()?.with_three().await)
    }

    async fn with_three(self) -> Self {
        let mut machines = self;
        machines.run(SETTINGS).await;
        machines
            .run("all$ echo CONCLAVE_MEMBERS=$MEMBERS >> /etc/default/conclave")
            .await;
        // As systemd does for a unit with DynamicUser=.
        machines.run("all$ mkdir -p /var/lib/private/conclave && ln -s private/conclave /var/lib/conclave").await;
        machines.run("all$ systemctl start conclave").await;
        machines
            .run("$ until conclave tso; do sleep 1; done; conclave kv put k v")
            .await;
        machines
            .run("all$ until curl -fs http://$ADDRESS:2379/readyz; do sleep 1; done")
            .await;
        machines.have(&["a", "b", "c"]).await;
        machines
    }

    /// Runs the commands under a heading.
    async fn follow(&mut self, heading: &str) {
        self.follow_on(heading, &NAMES[..3]).await;
    }

    /// Like `follow`. The `each$` lines run on these machines in turn.
    async fn follow_on(&mut self, heading: &str, names: &[&str]) {
        let heading = format!("# {heading}\n");
        let (_, section) = PAGES.iter().find_map(|it| it.split_once(&heading)).unwrap();
        let block = section.split("```").nth(1).unwrap();
        let substitute = |text: String, (from, to): (&str, &str)| text.replace(from, to);
        let block = block.strip_prefix("console\n").unwrap().to_owned();
        let lines = commands(&SUBSTITUTES.into_iter().fold(block, substitute));
        let is_each = |line: &str| line.starts_with("each$");
        for group in lines.chunk_by(|one, next| is_each(one) && is_each(next)) {
            if !is_each(&group[0]) {
                self.run_or_restart(&group[0]).await;
                continue;
            }
            for name in names {
                for line in group {
                    self.run_or_restart(&line.replacen("each", name, 1)).await;
                }
            }
        }
    }

    async fn run_or_restart(&mut self, line: &str) {
        if line.contains("systemctl restart") {
            self.run(&line.replace("restart", "stop")).await;
        }
        self.run(&line.replace("systemctl restart", "systemctl start"))
            .await;
    }

    async fn run(&mut self, line: &str) {
        let (prompt, command) = line.split_once("$ ").unwrap();
        let data_dir = UNIT
            .lines()
            .find_map(|it| it.strip_prefix("Environment="))
            .unwrap();
        let unit = format!("env {data_dir} $(xargs < /etc/default/conclave) conclave serve");
        let command = &command.replace("systemctl start conclave", &unit);
        let first = NAMES.iter().position(|name| *name == prompt).unwrap_or(0);
        let count = if prompt == "all" { 3 } else { 1 };
        for (machine, name) in NAMES.into_iter().enumerate().skip(first).take(count) {
            let serves = command.contains("--listen-") || *command == unit;
            if command.starts_with("systemctl stop") {
                if let Some(server) = self.servers.remove(name) {
                    server.signal(Signal::TERM);
                    server.ended().await;
                }
            } else if serves {
                let server = self.start(machine, &format!("exec {command}"));
                assert!(self.servers.insert(name, server).is_none());
            } else {
                let ended = self.start(machine, command).ended().await;
                assert_eq!(ended.code, 0, "{command}: {ended:?}");
            }
        }
    }

    fn start(&self, machine: usize, command: &str) -> Process {
        let name = NAMES[machine];
        let mut command = command
            .replace("$NAME", name)
            .replace("$ADDRESS", &format!("10.0.0.{}", machine + 1))
            .replace("$MEMBERS", MEMBERS)
            .replace("/etc/default/conclave", &format!("{name}.settings"))
            .replace("/usr/bin/", &format!("{name}.bin/"))
            .replace("/var/lib/", &format!("{name}/"));
        for (usual, ports) in [(2379, &self.clients), (2380, &self.peers)] {
            for (n, port) in (1..).zip(ports) {
                command =
                    command.replace(&format!("10.0.0.{n}:{usual}"), &format!("127.0.0.1:{port}"));
            }
        }
        if !has_program("etcdutl") {
            command = command.replace("etcdutl", "etcdctl");
        }
        assert!(!command.contains("10.0.0."), "{command}");
        let mut shell = conclave_at(Path::new("sh"));
        shell
            .args(["-c", &format!("PATH=$PWD/{name}.bin:$PATH; {command}")])
            .current_dir(self.directory.path())
            .env("no_proxy", "127.0.0.1")
            .env("CONCLAVE_ENDPOINTS", self.endpoints().join(","))
            .envs([("CONCLAVE_USER", self.user), ("ETCDCTL_USER", self.user)]);
        Process::start(self.directory.path(), &mut shell)
    }

    fn endpoints(&self) -> Vec<String> {
        self.clients
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect()
    }

    fn client_as(&self, user: &str) -> Client {
        let client = Client::builder(self.endpoints());
        match user.split_once(':') {
            Some((name, password)) => client.user(name, password).connect().unwrap(),
            None => client.connect().unwrap(),
        }
    }

    async fn keys(&self) -> Vec<KeyValue> {
        let kv = self.client_as(self.user).kv();
        eventually("all keys", || async {
            kv.get(Get::new(KeyRange::all())).await.ok()
        })
        .await
        .kvs
    }

    /// Waits until `names` are the voters, and asserts that the key exists.
    async fn have(&self, names: &[&str]) {
        eventually(&format!("the members {names:?}"), || async {
            let all = self.client_as(self.user).members().list().await.ok()?;
            let mut voters: Vec<_> = all
                .iter()
                .filter(|it| !it.is_learner)
                .map(|it| &*it.name)
                .collect();
            voters.sort_unstable();
            (voters == names).then_some(())
        })
        .await;
        assert_eq!(self.keys().await.len(), 1);
    }
}

#[tokio::test]
async fn a_cluster_grows_replaces_a_machine_and_shrinks() {
    let Some(mut machines) = Machines::new() else {
        return;
    };
    machines
        .run(&format!("a$ conclave serve --name a {LISTEN}"))
        .await;
    machines
        .run("$ until conclave tso; do sleep 0.1; done; conclave kv put k v")
        .await;
    machines.follow("Grow").await;
    machines.have(&["a", "b", "c"]).await;
    machines.follow("Replace a machine").await;
    machines.have(&["a", "b", "c"]).await;
    machines.follow("Shrink").await;
    machines.have(&["a", "b"]).await;
}

#[tokio::test]
async fn a_cluster_bootstraps_from_a_discovery_cluster() {
    let Some(mut machines) = Machines::new() else {
        return;
    };
    let listen =
        "--listen-client-urls http://10.0.0.5:2379 --listen-peer-urls http://10.0.0.5:2380";
    machines.run(&format!("e$ conclave serve {listen}")).await;
    machines
        .run("$ until conclave tso; do sleep 0.1; done")
        .await;
    machines.follow("Bootstrap from a discovery cluster").await;
    machines.servers.remove("e");
    machines.run("$ conclave kv put k v").await;
    machines.have(&["a", "b", "c"]).await;
}

#[tokio::test]
async fn a_member_moves_and_a_learner_is_promoted() {
    let Some(mut machines) = Machines::three().await else {
        return;
    };
    machines.follow("Change an address").await;
    machines.follow("Add a learner").await;
    // A majority now needs both the moved member and the promoted one.
    machines.servers.remove("a");
    machines.have(&["a", "b", "c", "d"]).await;
}

#[tokio::test]
async fn a_survivor_continues_alone_behind_a_gateway() {
    let Some(mut machines) = Machines::three().await else {
        return;
    };
    machines.follow("One address for clients").await;
    machines
        .servers
        .retain(|name, _| !["b", "c"].contains(name));
    machines.follow("From a surviving disk").await;
    machines
        .run_or_restart("a$ systemctl restart conclave")
        .await;
    machines.have(&["a"]).await;
    assert!((0..6).all(|_| http_get(machines.clients[4], "/livez").is_some()));
}

#[tokio::test]
async fn a_backup_brings_back_a_deleted_key() {
    let Some(mut machines) = Machines::three().await else {
        return;
    };
    machines.follow("Back up").await;
    machines.run("$ conclave kv del k").await;
    machines.follow("Restore on every machine").await;
    machines.have(&["a", "b", "c"]).await;
}

#[tokio::test]
async fn etcdctl_adds_a_member() {
    if reference::installed()
        && let Some(mut machines) = Machines::three().await
    {
        machines.follow("With etcdctl").await;
        machines.have(&["a", "b", "c", "d"]).await;
    }
}

/// Writes 100,000 keys, some leased, overwritten or previously deleted, and adds two users.
async fn fill(client: &Client) {
    let kv = client.kv();
    for round in 0..105 {
        let lease = client
            .leases()
            .grant(Duration::from_secs(3_600 + round), 0)
            .await
            .unwrap()
            .0;
        let put = |n| {
            let put = Put::new(format!("app/{n}/{}", round % 100), format!("{round} {n}"));
            put.lease(if n % 10 == 0 { lease } else { 0 })
        };
        let done = kv
            .txn(Txn::when([]).then((0..1_000).map(put)))
            .await
            .unwrap();
        match round {
            2 => drop(
                kv.delete(Delete::new(KeyRange::prefix("app/7")))
                    .await
                    .unwrap(),
            ),
            50 => kv.compact(done.revision, false).await.unwrap(),
            _ => {}
        }
    }
    kv.put(Put::new(&b"\xFF\0large"[..], vec![0xFE; 1 << 20]))
        .await
        .unwrap();
    kv.put(Put::new("gone", "")).await.unwrap();
    kv.delete(Delete::new("gone")).await.unwrap();
    let users = client.users();
    for name in ["root", "ann"] {
        users.add(name, Some("secret")).await.unwrap();
        users.add_role(name).await.unwrap();
        users.grant(name, name).await.unwrap();
    }
    let keys = Resource::keys(KeyRange::prefix("app/"));
    users.permit("ann", Access::Read, &keys).await.unwrap();
    users.enable().await.unwrap();
}

/// Verifies all keys, permissions and a lease, and returns a new revision.
async fn assert_moved(machines: &Machines, keys: &[KeyValue]) -> i64 {
    let found = machines.keys().await;
    assert_eq!(found.len(), keys.len());
    assert_eq!(found.iter().zip(keys).find(|(a, b)| a != b), None);
    let ann = machines.client_as("ann:secret").kv();
    let leased = ann.get(Get::new("app/0/9")).await.unwrap().kvs.remove(0);
    let rejected = ann.put(Put::new("app/x", "")).await.unwrap_err();
    assert!(
        rejected.to_string().contains("permission denied"),
        "{rejected}"
    );
    let root = machines.client_as(machines.user);
    let lease = root
        .leases()
        .info(leased.lease, true)
        .await
        .unwrap()
        .unwrap();
    assert_eq!((lease.ttl.as_secs(), lease.keys.len()), (3_609, 100));
    root.kv().put(Put::new("gone", "")).await.unwrap();
    root.kv()
        .delete(Delete::new("gone"))
        .await
        .unwrap()
        .revision
}

#[tokio::test]
#[ignore = ".ci/run etcd"]
async fn etcd_hands_over_100_000_keys_with_leases_and_users_and_takes_them_back() {
    let Some(mut machines) = Machines::new().filter(|_| reference::installed()) else {
        return;
    };
    machines
        .run(&format!(
            "all$ etcd --name $NAME {LISTEN} --initial-cluster $MEMBERS --max-txn-ops 1000 \
             --advertise-client-urls http://$ADDRESS:2379 --bcrypt-cost 4 \
             --initial-advertise-peer-urls http://$ADDRESS:2380"
        ))
        .await;
    assert_eq!(machines.keys().await, []);
    fill(&machines.client_as("")).await;
    machines.user = "root:secret";
    let keys = machines.keys().await;
    assert_eq!(keys.len(), 100_001);

    machines.run(SETTINGS).await;
    machines.follow("Move from etcd").await;
    machines
        .run("$ conclave snapshot status a.etcd/member/snap/db --skip-hash-check | grep -w 100001")
        .await;
    machines.run("$ conclave counter add c 7").await;
    let here = assert_moved(&machines, &keys).await;
    machines.follow("Move back to etcd").await;
    let saved =
        "$ conclave snapshot save again.db && conclave snapshot status again.db -o json > status";
    let status = machines.directory.path().join("status");
    let has = |text| fs::read_to_string(&status).unwrap().contains(text);
    machines.run(saved).await;
    assert!(has(r#""records":1"#), "etcd keeps the counter");
    assert_eq!(assert_moved(&machines, &keys).await, here + 2);
    machines.run(saved).await;
    assert!(has(r#""records":0"#), "it does not fit the keys any more");
}

#[tokio::test]
async fn etcdctl_and_conclave_back_up_without_a_majority() {
    if reference::installed()
        && let Some(mut machines) = Machines::three().await
    {
        machines
            .run("$ conclave kv get k --endpoints 10.0.0.1:2379")
            .await;
        machines.servers.retain(|name, _| *name == "a");
        machines
            .run("$ etcdctl --endpoints 10.0.0.1:2379 snapshot save of-etcdctl.db")
            .await;
        machines.follow("Back up without a majority").await;
        for file in ["of-etcdctl", "backup"] {
            machines
                .run(&format!(
                    "$ conclave snapshot status {file}.db -o json | grep 'keys.:1,.*stale.:true'"
                ))
                .await;
        }
    }
}
