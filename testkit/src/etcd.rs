//! Runs the `etcd` that is on the `PATH`.

use std::{
    env,
    process::{Command, Stdio},
};

use crate::{Child, Scratch, ServerFlags, free_ports, lacks};

/// An etcd cluster with members named n0, n1, ... They are killed when this is dropped.
#[derive(Debug)]
pub struct Etcd {
    endpoints: Vec<String>,
    _members: Vec<Child>,
    _directory: Scratch,
}

impl Etcd {
    /// Starts one member and does not wait for it. Skips the test if etcd is not installed.
    pub fn single(name: &str) -> Option<Self> {
        (!lacks("etcd")).then(|| Self::start(name, 1))
    }

    /// The major, minor and patch version of the installed etcd.
    pub fn version() -> Option<[u32; 3]> {
        let printed = Command::new("etcd").arg("--version").output().ok()?.stdout;
        let printed = String::from_utf8_lossy(&printed);
        let version = printed.lines().next()?.strip_prefix("etcd Version: ")?;
        let numbers = version.split(['.', '-']).map_while(|it| it.parse().ok());
        Vec::from_iter(numbers).try_into().ok()
    }

    /// Starts a cluster and does not wait for it.
    pub fn start(name: &str, size: usize) -> Self {
        Self::start_changed(name, size, |command| command)
    }

    /// Like [`Etcd::start`], with a change to the command of each member.
    pub fn start_changed(name: &str, size: usize, change: impl Fn(Command) -> Command) -> Self {
        let directory = Scratch::new(name);
        let addresses = || -> Vec<String> {
            let ports = free_ports(size).into_iter();
            ports.map(|port| format!("127.0.0.1:{port}")).collect()
        };
        let (endpoints, peers) = (addresses(), addresses());
        let cluster = Vec::from_iter((0..size).map(|n| format!("n{n}=http://{}", peers[n])));
        let start = |n: usize| {
            let [client, peer] = [&endpoints, &peers].map(|it| format!("http://{}", it[n]));
            let name = format!("n{n}");
            let data_dir = directory.join(format!("{name}.etcd"));
            let flags = ServerFlags {
                initial_cluster: Some(cluster.join(",")),
                ..ServerFlags::new(&name, data_dir, &client, &peer)
            };
            let mut command = Command::new("etcd");
            command
                .env_clear()
                .env("PATH", env::var_os("PATH").unwrap_or_default());
            flags.add_to(command.args(["--log-level", "error"]));
            let log = directory.join(format!("{name}.log"));
            Child::spawn_with_log(change(command).stdin(Stdio::null()), &log).expect("etcd starts")
        };
        Self {
            _members: (0..size).map(start).collect(),
            endpoints,
            _directory: directory,
        }
    }

    /// The client addresses, as `HOST:PORT`.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }
}
