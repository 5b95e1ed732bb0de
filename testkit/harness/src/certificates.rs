//! Test certificates, and clusters that require them.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use crate::{Cluster, Directory, Process, conclave};

/// Runs `conclave certs` in `directory`.
pub async fn certs(directory: &Path, arguments: &[&str]) -> PathBuf {
    let files = directory.join("certs");
    let mut command = conclave();
    command.arg("certs").arg(&files).args(arguments);
    let made = Process::start(directory, &mut command).ended().await;
    assert_eq!(made.code, 0, "{made:?}");
    files
}

/// Returns the TLS flags for the port with this flag prefix. etcd accepts the same flags.
pub fn with_certificates(files: &Path, prefix: &str) -> Vec<String> {
    let names = match prefix {
        "peer-" => ["peer/member.pem", "peer/member-key.pem", "peer/ca.pem"],
        _ => ["server.pem", "server-key.pem", "ca.pem"],
    };
    ["cert-file", "key-file", "trusted-ca-file"]
        .into_iter()
        .zip(names)
        .flat_map(|(flag, file)| {
            let file = files.join(file).display().to_string();
            [format!("--{prefix}{flag}"), file]
        })
        .collect()
}

/// Switches a server's command line to TLS, as an operator would.
pub fn with_tls(command: &Command, files: &Path) -> Command {
    let mut secure = with_arguments(command, |arg| arg.replace("http://", "https://"));
    secure
        .args(with_certificates(files, ""))
        .args(with_certificates(files, "peer-"));
    secure
}

/// Copies `command`, applying `change` to each argument.
pub fn with_arguments(command: &Command, change: impl FnMut(&str) -> String) -> Command {
    let mut changed = Command::new(command.get_program());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => changed.env(name, value),
            None => changed.env_remove(name),
        };
    }
    let line = command.get_args().map(|arg| arg.to_str().unwrap());
    changed.args(line.map(change));
    changed
}

/// Starts a cluster that requires client and peer certificates.
pub async fn secure(name: &str, size: usize) -> (Cluster, PathBuf) {
    secure_with(name, size, &[]).await
}

/// Like `secure`, with extra flags.
pub async fn secure_with(name: &str, size: usize, flags: &'static [&str]) -> (Cluster, PathBuf) {
    let directory = Directory::new(name);
    let files = certs(directory.path(), &["--hosts", "127.0.0.1"]).await;
    let of_servers = files.clone();
    let environment = move |_, command: &mut Command| {
        *command = with_tls(command, &of_servers);
        command.args(flags);
    };
    let mut cluster = Cluster::start_in(directory, size, Box::new(environment));
    cluster.use_tls(&files);
    (cluster, files)
}
