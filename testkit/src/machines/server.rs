//! Conclave as a service on a machine.
//!
//! Many faults come from a server that restarts with other settings than it had before. So the
//! settings are variables that a test can change between starts, as an operator would change
//! `/etc/default/conclave`. They begin as in the manual's first cluster, where the server `a` is
//! listed as `a=http://a.example:2380`. Nothing restarts a server that has exited.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use super::{Api, Machine, Network, namespaces::text, process::Process};
use crate::{ELECTION_TIMEOUT_MS, io_threads};

/// A server on its own machine. It is killed when this is dropped.
#[derive(Debug)]
pub struct Server {
    /// Declared before the machine, which is needed to kill it.
    process: Option<Process>,
    /// Its name on the list.
    pub name: String,
    /// The machine that it runs on.
    pub machine: Machine,
    /// The variables of its next start, without the prefix `CONCLAVE_`.
    pub settings: BTreeMap<&'static str, String>,
    program: PathBuf,
    /// Where the output of the last start begins in the log file.
    log_offset: usize,
}

impl Server {
    /// Installs `program` on a new machine, with these names on its list. Does not start it.
    pub fn install(network: &Network, program: &Path, name: &str, listed: &[&str]) -> Self {
        let machine = network.add_machine(name);
        let address = machine.address;
        let clients = format!("http://{address}:2379,http://127.0.0.1:2379");
        let position = listed.iter().position(|other| *other == name);
        let settings = BTreeMap::from([
            ("NAME", name.to_owned()),
            ("LISTEN_CLIENT_URLS", clients),
            (
                "ADVERTISE_CLIENT_URLS",
                format!("http://{name}.example:2379"),
            ),
            ("LISTEN_PEER_URLS", format!("http://{address}:2380")),
            ("MEMBERS", list_of(listed)),
            ("TRUSTED_NETWORK", "all".to_owned()),
            ("ELECTION_TIMEOUT", ELECTION_TIMEOUT_MS.to_string()),
            ("IO_THREADS", io_threads(position.unwrap_or(0))),
        ]);
        Self {
            process: None,
            name: name.to_owned(),
            machine,
            settings,
            program: program.to_owned(),
            log_offset: 0,
        }
    }

    /// Installs a server for each name. All have the same list, and the right records.
    pub fn install_all(network: &Network, program: &Path, names: &[&str]) -> Vec<Self> {
        let install = |name: &&str| Self::install(network, program, name, names);
        let mut servers = Vec::from_iter(names.iter().map(install));
        publish(&mut servers);
        servers
    }

    /// Starts the server, unless it is running.
    pub fn start(&mut self) {
        self.start_with(&self.settings.clone());
    }

    /// Like [`Server::start`], with other settings for this once. Without any, it runs as a package
    /// does before it is configured.
    pub fn start_with(&mut self, settings: &BTreeMap<&'static str, String>) {
        if self.is_running() {
            return;
        }
        let data_dir = self.machine.disks.data_dir();
        let settings = settings.iter().map(|(name, value)| (*name, &**value));
        let settings = settings.chain([("DATA_DIR", text(&data_dir))]);
        let variables = settings.map(|(name, value)| (format!("CONCLAVE_{name}"), value));
        self.log_offset = self.whole_log().len();
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_file());
        self.process = Some(Process::start(
            self.machine.namespaces,
            &[text(&self.program), "serve"],
            variables,
            log.expect("a log file"),
        ));
    }

    /// Stops the server with SIGTERM, if it is running.
    pub fn stop(&mut self) {
        self.end("TERM");
    }

    /// Kills the server, if it is running.
    pub fn kill(&mut self) {
        self.end("KILL");
    }

    fn end(&mut self, signal: &str) {
        let has_ended = self.process.take().is_none_or(|mut it| it.end(signal));
        assert!(has_ended, "{} has survived SIG{signal}", self.name);
    }

    /// Whether it was started, and has not exited.
    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(Process::is_running)
    }

    /// Whether it has logged since its last start that it waits.
    pub fn has_waited(&self) -> bool {
        self.log().contains("waiting:")
    }

    /// Its output since its last start.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&self.whole_log()[self.log_offset..]).into_owned()
    }

    fn whole_log(&self) -> Vec<u8> {
        fs::read(self.log_file()).unwrap_or_default()
    }

    fn log_file(&self) -> PathBuf {
        self.machine.home().join("log")
    }

    /// A client that connects to the machine's address.
    pub fn api(&self) -> Api {
        Api {
            namespaces: self.machine.namespaces,
            address: self.machine.address,
        }
    }

    /// A client on the machine itself, which also reaches a server with the default settings.
    pub fn local_api(&self) -> Api {
        Api {
            address: Ipv4Addr::LOCALHOST,
            ..self.api()
        }
    }

    /// Runs the CLI on the machine. Returns its output, or its error message.
    pub fn cli(&self, arguments: &[&str]) -> Result<String, String> {
        let line = [&[text(&self.program)], arguments].concat();
        self.machine.namespaces.run(&line)
    }

    /// Replaces the data of a stopped server with a snapshot, as a cluster of its own.
    pub fn restore_alone(&self, snapshot: &Path) {
        self.machine.disks.move_data_away();
        let data_dir = self.machine.disks.data_dir();
        let (file, data_dir) = (text(snapshot), text(&data_dir));
        // The wait before grants would hide a second cluster that grants.
        let at_once = "--former-holders-stopped";
        let restored = self.cli(&["snapshot", "restore", file, "--data-dir", data_dir, at_once]);
        restored.expect("a restore");
    }

    /// Tells the cluster of a running server that this member is at its listed address.
    pub fn update_address(&self) -> Result<String, String> {
        let url = peer_url(&self.name);
        self.cli(&["member", "update", &self.name, "--peer-urls", &url])
    }
}

/// The setting `MEMBERS` for servers with these names.
pub fn list_of(names: &[&str]) -> String {
    let entry = |name: &&str| format!("{name}={}", peer_url(name));
    Vec::from_iter(names.iter().map(entry)).join(",")
}

fn peer_url(name: &str) -> String {
    format!("http://{name}.example:2380")
}

/// Gives the machines of these servers the right records for all of them.
pub fn publish(servers: &mut [Server]) {
    let record = |it: &Server| (it.name.clone(), it.machine.address);
    for (name, address) in Vec::from_iter(servers.iter().map(record)) {
        for server in &mut *servers {
            server.machine.hosts.set(&name, address);
        }
    }
}
