//! The command line of one server, and its probes. Conclave and etcd have the same of both.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    path::PathBuf,
    process::Command,
};

use crate::{TIMEOUT, eventually};

/// The flags that say who a server is and where it listens. Those that are `None` are left out.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each field is the flag of that name")]
pub struct ServerFlags {
    pub name: String,
    pub data_dir: PathBuf,
    pub listen_client_urls: String,
    pub listen_peer_urls: String,
    pub advertise_client_urls: Option<String>,
    pub initial_advertise_peer_urls: Option<String>,
    pub initial_cluster: Option<String>,
}

impl ServerFlags {
    /// A sole member that advertises the URLs at which it listens.
    pub fn new(name: &str, data_dir: PathBuf, client_url: &str, peer_url: &str) -> Self {
        Self {
            name: name.to_owned(),
            data_dir,
            listen_client_urls: client_url.to_owned(),
            listen_peer_urls: peer_url.to_owned(),
            advertise_client_urls: Some(client_url.to_owned()),
            initial_advertise_peer_urls: Some(peer_url.to_owned()),
            initial_cluster: Some(format!("{name}={peer_url}")),
        }
    }

    /// Appends the flags to a command.
    pub fn add_to(&self, command: &mut Command) {
        command
            .args(["--name", &self.name])
            .arg("--data-dir")
            .arg(&self.data_dir)
            .args(["--listen-client-urls", &self.listen_client_urls])
            .args(["--listen-peer-urls", &self.listen_peer_urls]);
        for (flag, value) in [
            ("--advertise-client-urls", &self.advertise_client_urls),
            (
                "--initial-advertise-peer-urls",
                &self.initial_advertise_peer_urls,
            ),
            ("--initial-cluster", &self.initial_cluster),
        ] {
            if let Some(value) = value {
                command.args([flag, value]);
            }
        }
    }
}

/// Sends an HTTP GET and returns the body if the status is 200.
pub fn http_get(port: u16, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
        .ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    head.starts_with("HTTP/1.0 200").then(|| body.to_owned())
}

/// Waits until the server at `port` is a voter and ready to serve.
pub async fn ready(port: u16) {
    let probe = || tokio::task::spawn_blocking(move || http_get(port, "/readyz"));
    eventually("a server that is ready", || async {
        probe().await.expect("the probe ends")
    })
    .await;
}
