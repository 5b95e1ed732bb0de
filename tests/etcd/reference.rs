//! Runs the reference server: Debian's etcd, or a newer version.

use std::process::{Command, Stdio};

use conclave_proto::etcd::etcdserverpb::{RangeRequest, kv_client::KvClient};
use conclave_testkit::eventually;
use tonic::transport::{Channel, Endpoint};

/// The versions for which the known differences are valid.
const VERSIONS: [&str; 3] = ["3.4.", "3.5.", "3.7."];

/// Returns whether etcd is installed. Prints a skip notice if not.
pub fn installed() -> bool {
    version().is_some()
}

/// Returns the installed etcd version. Prints a skip notice if it is missing or unsupported.
pub fn version() -> Option<&'static str> {
    let [server, client] = [("etcd", "--version"), ("etcdctl", "version")].map(|(program, ask)| {
        let reported = Command::new(program)
            .env("ETCDCTL_API", "3")
            .arg(ask)
            .stdin(Stdio::null())
            .output();
        reported.map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
    });
    let known = VERSIONS.into_iter().find(|version| {
        let is_it = |reported: &String| reported.contains(&format!("ersion: {version}"));
        server.as_ref().is_ok_and(is_it) && client.as_ref().is_ok_and(is_it)
    });
    if known.is_none() {
        conclave_testkit::skip(
            "etcd and etcdctl, both 3.4, 3.5 or 3.7 (Debian: etcd-server, etcd-client)",
        );
    }
    known
}

/// Connects to a server and waits until it serves reads.
pub async fn serving(endpoint: &str) -> Channel {
    let channel = Endpoint::from_shared(format!("http://{endpoint}"))
        .unwrap()
        .tcp_nodelay(true)
        .connect_lazy();
    serves(&channel).await;
    channel
}

/// Waits until a server serves reads.
pub async fn serves(channel: &Channel) {
    eventually("a server that serves", || async {
        let range = RangeRequest {
            key: "a".into(),
            ..RangeRequest::default()
        };
        KvClient::new(channel.clone()).range(range).await.ok()
    })
    .await;
}
